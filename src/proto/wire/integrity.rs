//! The packet checksum: CRC-32 (IEEE) over the whole datagram, with the checksum field as zero.
//!
//! It detects corruption, not forgery. UDP's own 16-bit checksum is not enough, because it misses
//! one corrupted datagram in 65,536 and may be disabled.

#![deny(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::arithmetic_side_effects,
    clippy::as_conversions
)]

use super::layout::{BASE_LEN, at};
use super::reader::Reader;

/// Computes the checksum for bytes 4..8 of `datagram`, ignoring their current value.
///
/// # Panics
/// If the datagram is shorter than a header.
pub fn checksum(datagram: &[u8]) -> u32 {
    assert!(
        datagram.len() >= BASE_LEN,
        "a datagram has at least a header"
    );
    split(datagram).map_or(0, |(_, computed)| computed)
}

/// Computes the checksum of a datagram whose checksum field is still zero. The field need not be
/// skipped, so one pass is enough.
#[inline]
pub(super) fn checksum_of_new(datagram: &[u8]) -> u32 {
    crc32fast::hash(datagram)
}

/// Returns whether the checksum is correct. Returns false for a datagram shorter than a header.
#[inline]
pub fn is_intact(datagram: &[u8]) -> bool {
    datagram.len() >= BASE_LEN
        && split(datagram).is_some_and(|(carried, computed)| carried == computed)
}

/// Returns the checksum stored in the datagram, and the one computed from its contents.
#[inline(always)]
fn split(datagram: &[u8]) -> Option<(u32, u32)> {
    let mut reader = Reader(datagram);
    let first: [u8; at::CHECKSUM] = *reader.take()?;
    let carried = reader.u32()?;
    let mut hasher = crc32fast::Hasher::new_with_initial(checksum_of_start(first));
    hasher.update(reader.take_rest());
    Some((carried, hasher.finalize()))
}

/// Computes the CRC of a datagram's `first` bytes and a zero checksum field. A separate call of the
/// hasher for these eight bytes would take about 50 instructions more.
#[inline]
fn checksum_of_start(first: [u8; at::CHECKSUM]) -> u32 {
    // CRC-32 inverts its first four bytes and its result.
    let terms =
        (START_TABLES.iter().zip(first)).filter_map(|(it, byte)| it.get(usize::from(!byte)));
    terms.fold(u32::MAX, |sum, term| sum ^ term)
}

/// The CRC's remainder of eight bytes that are zero except for one, by its position and value.
#[allow(
    clippy::indexing_slicing,
    clippy::as_conversions,
    reason = "the compiler evaluates this"
)]
static START_TABLES: [[u32; 256]; at::CHECKSUM] = {
    const POLYNOMIAL: u32 = 0xedb8_8320;
    let mut tables = [[0; 256]; at::CHECKSUM];
    let mut entry = 0_u32;
    while entry < 4 * 256 {
        let (position, value) = (entry / 256, entry % 256);
        let (mut remainder, mut bit) = (value, 8 * position);
        while bit < 64 {
            remainder = (remainder >> 1) ^ ((remainder & 1) * POLYNOMIAL);
            bit += 1;
        }
        tables[position as usize][value as usize] = remainder;
        entry += 1;
    }
    tables
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_is_the_crc_of_the_datagram_with_a_zero_field() {
        for (position, value) in (0..8).flat_map(|at| (0..=255).map(move |value| (at, value))) {
            let mut datagram = *b"a datagram that is longer than a header";
            datagram[position] = value;
            let computed = checksum(&datagram);
            datagram[at::CHECKSUM..at::DCID].fill(0);
            let expected = crc32fast::hash(&datagram);
            assert_eq!(computed, expected, "byte {position} is {value}");
        }
    }
}
