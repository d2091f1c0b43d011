//! A code for blocks of any length (`docs/spec/WIRE.md`, "The sparse code").
//!
//! The block is cut into symbols, and each is added by XOR into five pseudo-random *cells*. The
//! repair packets carry the cells. Symbols are much smaller than packets, so the code does not depend
//! on how the block was divided into packets. Its time grows linearly with the block.
//!
//! A short block has so few repair packets that the loss of one would take much of a symbol's five
//! cells. Each of its symbols is therefore in half of all cells.

mod decoder;
mod solve;

use std::ops::Range;

use super::format::{self, MARK, SPARSE};
use crate::limits::REPAIR_BLOCK_BYTES_MAX;
use crate::wire::{Offset, len_u64};
pub use decoder::SparseDecoder;

pub(super) const SYMBOL_BYTES: usize = 64;
/// The number of cells that contain each symbol. With fewer, all of them are lost too often.
const DEGREE: usize = 5;
/// A block is short if it has at most this many bytes and this many cells.
const SHORT_BYTES_MAX: usize = 64 << 10;
const SHORT_CELLS_MAX: usize = 512;
/// The most cells of one block.
pub(super) const CELLS_MAX: usize = 0xFFFF;
/// Up to this many missing symbols need hardly more cells than that. The time for them is cubic.
pub(super) const ELIMINATED_MAX: usize = 512;
/// More missing symbols need this many cells each, in percent. The threshold is 142.5.
pub(super) const PEELING_PERCENT: usize = 150;
/// The common header, the length of the block and its checksum.
const HEADER_BYTES: usize = format::HEADER_BYTES + 8;

type Symbol = [u8; SYMBOL_BYTES];

/// What all repair packets of one block have in common.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Block {
    start: Offset,
    len: usize,
    cells: usize,
    checksum: u32,
}

impl Block {
    fn is_valid(&self) -> bool {
        (1..=REPAIR_BLOCK_BYTES_MAX).contains(&self.len)
            && (DEGREE..=CELLS_MAX).contains(&self.cells)
    }

    fn range(&self) -> Range<Offset> {
        self.start..self.start.plus_len(self.len)
    }

    /// Calls `visit` with each cell that contains a symbol.
    #[inline]
    fn visit_cells(&self, symbol: usize, mut visit: impl FnMut(usize)) {
        let mix = |it: u64| (it ^ it >> 32).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let mut hash = mix(mix(len_u64(symbol) + 1));
        let mut draw = || {
            hash = mix(hash);
            usize::try_from(hash >> 32).expect("it has 32 bits")
        };
        if self.len <= SHORT_BYTES_MAX && self.cells <= SHORT_CELLS_MAX {
            for from in (0..self.cells).step_by(32) {
                let mut bits = draw() & (0xFFFF_FFFF >> (from + 32).saturating_sub(self.cells));
                // A test of each bit would be mispredicted half of the time.
                while bits != 0 {
                    visit(from + usize::try_from(bits.trailing_zeros()).expect("it is below 32"));
                    bits &= bits - 1;
                }
            }
            return;
        }
        // There is one in each fifth of the cells, so a run of lost packets does not take them all.
        for part in 0..DEGREE {
            let [from, to] = [part, part + 1].map(|it| it * self.cells / DEGREE);
            visit(from + (((draw() >> 16) * (to - from)) >> 16));
        }
    }

    /// Adds `data`, which begins at byte `at` of the block, into the cells.
    fn add_bytes(&self, cells: &mut [Symbol], at: usize, data: &[u8]) {
        let (mut symbol, column) = (at / SYMBOL_BYTES, at % SYMBOL_BYTES);
        let (head, rest) = data.split_at(data.len().min(SYMBOL_BYTES - column));
        let mut add = |column: usize, part: &[u8]| {
            let mut padded = [0; SYMBOL_BYTES];
            padded[column..][..part.len()].copy_from_slice(part);
            self.visit_cells(symbol, |it| xor(&mut cells[it], &padded));
            symbol += 1;
        };
        add(column, head);
        let (whole, tail) = rest.as_chunks::<SYMBOL_BYTES>();
        whole.iter().for_each(|it| add(0, it));
        add(0, tail);
    }
}

/// The contents of a valid repair packet with the sparse code.
#[derive(Clone, Copy, Debug)]
pub struct SparseRepair<'d> {
    block: Block,
    /// The index of the first cell in `data`.
    first: usize,
    data: &'d [u8],
}

impl<'d> SparseRepair<'d> {
    /// Returns the payloads, of at most `room` bytes each, that protect a block with `cells` cells.
    /// The block is the concatenation of `data`. Returns `None` if it breaks a limit of the format.
    pub fn encode(data: &[&[u8]], cells: usize, room: usize) -> Option<Vec<Vec<u8>>> {
        let mut block = Block {
            start: Offset::ZERO,
            len: data.iter().map(|it| it.len()).sum(),
            cells,
            checksum: 0,
        };
        let per_packet = room.checked_sub(HEADER_BYTES)? / SYMBOL_BYTES;
        if !block.is_valid() || per_packet == 0 {
            return None;
        }
        let (mut sums, mut at) = (vec![[0; SYMBOL_BYTES]; cells], 0);
        let mut hasher = crc32fast::Hasher::new();
        for part in data {
            block.add_bytes(&mut sums, at, part);
            hasher.update(part);
            at += part.len();
        }
        block.checksum = hasher.finalize();
        let fields = [u32::try_from(block.len).ok()?, block.checksum].map(u32::to_be_bytes);
        let payload = |(first, part): (usize, &[Symbol])| {
            let header = [cells.try_into().ok()?, SPARSE, first.try_into().ok()?];
            let rest = [fields.as_flattened(), part.as_flattened()].concat();
            Some(format::join(header, &rest))
        };
        let packets = (0..).step_by(per_packet).zip(sums.chunks(per_packet));
        packets.map(payload).collect()
    }

    /// Parses the `offset` field and payload of a marked DGRAM.
    pub fn parse(id: u64, payload: &'d [u8]) -> Option<Self> {
        let ([cells, SPARSE, first], rest) = format::split(payload)? else {
            return None;
        };
        let (len, rest) = rest.split_first_chunk()?;
        let (checksum, data) = rest.split_first_chunk()?;
        let block = Block {
            start: Offset::new(id & !MARK),
            len: u32::from_be_bytes(*len).try_into().ok()?,
            cells: cells.into(),
            checksum: u32::from_be_bytes(*checksum),
        };
        let repair = SparseRepair {
            block,
            first: first.into(),
            data,
        };
        let is_whole = !data.is_empty() && data.len() % SYMBOL_BYTES == 0;
        (block.is_valid() && is_whole && repair.cells().end <= block.cells).then_some(repair)
    }

    /// Returns the range of the stream that the packet protects.
    pub fn range(&self) -> Range<Offset> {
        self.block.range()
    }

    fn cells(&self) -> Range<usize> {
        self.first..self.first + self.data.len() / SYMBOL_BYTES
    }
}

#[inline]
fn xor<const N: usize>(sum: &mut [u8; N], other: &[u8; N]) {
    sum.iter_mut().zip(other).for_each(|(to, it)| *to ^= it);
}

#[cfg(test)]
mod tests;
