//! A random linear code over a sliding window (`docs/spec/WIRE.md`, "The sliding code").
//!
//! The stream is a table with rows of 16 bytes. A symbol is a weighted sum of the rows of its
//! window, in which bytes outside the window count as zero. Windows overlap, so the symbols that
//! follow a later message also help to restore an earlier one.

mod decoder;
mod field;

use std::ops::Range;

use super::format::{self, HEADER_BYTES, MARK, SLIDING};
use crate::wire::{Offset, len_u64, range_len};
pub use decoder::SlidingDecoder;
use field::{ROW_BYTES, Row};

/// The longest window.
const WINDOW_BYTES_MAX: usize = 4_096;
/// The most bytes of symbols in one packet. The time to compute them grows with their number.
const SYMBOL_BYTES_MAX: usize = 512;

/// The contents of a repair packet with the sliding code.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SlidingRepair {
    window: Range<Offset>,
    /// Gives packets with the same window different weights.
    key: u16,
    symbols: Vec<Row>,
}

impl SlidingRepair {
    /// Encodes the symbols that restore a gap of `gap` bytes anywhere in `data`, which begins at
    /// stream offset `start`. Returns `None` if either is empty or too long.
    pub fn encode(start: Offset, data: &[u8], gap: usize, key: u16) -> Option<Self> {
        let mut repair = Self::zeroed(start, data.len(), gap, key)?;
        repair.symbols = repair.sums(data);
        Some(repair)
    }

    /// Parses the `offset` field and payload of a marked DGRAM.
    pub fn parse(id: u64, payload: &[u8]) -> Option<Self> {
        let ([len, code, key], data) = format::split(payload)?;
        if code != SLIDING || data.len() % ROW_BYTES != 0 {
            return None;
        }
        let mut repair = Self::zeroed(Offset::new(id & !MARK), len.into(), data.len(), key)?;
        repair.symbols.as_flattened_mut().copy_from_slice(data);
        Some(repair)
    }

    fn zeroed(start: Offset, len: usize, gap: usize, key: u16) -> Option<Self> {
        let is_valid =
            (1..=WINDOW_BYTES_MAX).contains(&len) && (1..=SYMBOL_BYTES_MAX).contains(&gap);
        is_valid.then(|| SlidingRepair {
            window: start..start.plus_len(len),
            key,
            symbols: vec![Row::default(); gap.div_ceil(ROW_BYTES)],
        })
    }

    /// Returns the longest gap whose symbols fit in a payload of `room` bytes.
    pub(super) fn gap_max(room: usize) -> usize {
        (room.saturating_sub(HEADER_BYTES) / ROW_BYTES * ROW_BYTES).min(SYMBOL_BYTES_MAX)
    }

    /// Returns the payload of the packet.
    pub fn payload(&self) -> Vec<u8> {
        let len = u16::try_from(range_len(&self.window)).expect("a window is short");
        format::join([len, SLIDING, self.key], self.symbols.as_flattened())
    }

    /// Returns the range of the stream that the symbols cover.
    pub fn window(&self) -> Range<Offset> {
        self.window.clone()
    }

    /// Returns the symbols for a window that holds `data`.
    fn sums(&self, data: &[u8]) -> Vec<Row> {
        let skipped = column_of(self.window.start);
        let mut rows = vec![Row::default(); (skipped + data.len()).div_ceil(ROW_BYTES)];
        rows.as_flattened_mut()[skipped..][..data.len()].copy_from_slice(data);
        let mut weights = vec![[0; 8]; rows.len().div_ceil(8)];
        Vec::from_iter((0..self.symbols.len()).map(|symbol| {
            for (group, eight) in weights.iter_mut().enumerate() {
                *eight = self.weights(symbol, group);
            }
            field::weighted_sum(&rows, weights.as_flattened())
        }))
    }

    /// Returns the weight of the stream's byte `at` in a symbol.
    fn weight(&self, symbol: usize, at: Offset) -> u8 {
        if !self.window.contains(&at) {
            return 0;
        }
        let row = (column_of(self.window.start) + at.len_since(self.window.start)) / ROW_BYTES;
        self.weights(symbol, row / 8)[row % 8]
    }

    /// Returns the weights of a group of eight rows in a symbol.
    fn weights(&self, symbol: usize, group: usize) -> [u8; 8] {
        let index = u64::from(self.key) << 16 | len_u64(symbol << 8 | group);
        let mix = |it: u64| (it ^ it >> 32).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let hash = mix(mix(mix(self.window.end.get() << 32 | index)));
        (hash ^ hash >> 32).to_be_bytes()
    }
}

fn column_of(at: Offset) -> usize {
    usize::from(at.get().to_le_bytes()[0]) % ROW_BYTES
}

#[cfg(test)]
mod tests;
