//! Collects the cells of the newest block, and restores its gaps.
//!
//! Invariant: it holds only cells that have arrived, and returns no byte unless the whole block then
//! has the sender's checksum.

use std::collections::BTreeMap;
use std::ops::Range;

use super::solve::solve;
use super::{Block, ELIMINATED_MAX, PEELING_PERCENT, SYMBOL_BYTES, SparseRepair};
use crate::stream::Assembler;
use crate::wire::{Offset, range_len};

/// After a failed attempt, the next one waits until the cells have grown by one part in this many.
const RETRY_PARTS: usize = 16;
/// An upper bound on what each packet costs besides its cells.
const PACKET_OVERHEAD_BYTES: usize = 96;
/// The bytes of the stream are read in pieces of this size.
const PIECE_BYTES: usize = 16 << 10;

/// The cells that have arrived for one block.
#[derive(Debug, Default)]
pub struct SparseDecoder {
    block: Option<Block>,
    /// The cells of each packet, by the index of the first. They do not overlap.
    packets: BTreeMap<usize, Box<[u8]>>,
    cells: usize,
    /// The number of cells at the last attempt to decode.
    tried_with: usize,
}

impl SparseDecoder {
    /// Stores the cells of a packet. The packets of one block are sent close together, so only the
    /// newest block is kept.
    pub fn add(&mut self, repair: &SparseRepair<'_>) {
        if self.range().end < repair.range().end {
            *self = SparseDecoder::default();
        }
        let cells = repair.cells();
        let before = self.packets.range(..cells.end).next_back();
        let overlaps = before.is_some_and(|(at, it)| at + it.len() / SYMBOL_BYTES > cells.start);
        if *self.block.get_or_insert(repair.block) == repair.block && !overlaps {
            self.packets.insert(cells.start, repair.data.into());
            self.cells += cells.len();
        }
    }

    /// Returns the range of the block, which is empty without one.
    pub fn range(&self) -> Range<Offset> {
        self.block.map(|it| it.range()).unwrap_or_default()
    }

    /// Returns whether there are enough new cells for [`Self::decode`] to be worth its time.
    pub fn is_ready(&self, stream: &Assembler) -> bool {
        let Some(block) = self.block else {
            return false;
        };
        let last = self.packets.last_key_value();
        let wait = match last.is_some_and(|(at, it)| at + it.len() / SYMBOL_BYTES == block.cells) {
            true => 0,
            false => self.tried_with / RETRY_PARTS,
        };
        let most = (self.cells * 100 / PEELING_PERCENT).max(self.cells.min(ELIMINATED_MAX));
        self.cells > self.tried_with + wait && missing(&block, stream).nth(most).is_none()
    }

    /// Returns the start and the bytes of each gap in the block, if the cells determine them all.
    pub fn decode(&mut self, stream: &Assembler) -> Option<Vec<(Offset, Vec<u8>)>> {
        let block = self.block.filter(|_| self.is_ready(stream))?;
        self.tried_with = self.cells;
        let mut cells = vec![[0; SYMBOL_BYTES]; block.cells];
        let mut is_valid = vec![false; block.cells];
        for (first, data) in &self.packets {
            let range = *first..first + data.len() / SYMBOL_BYTES;
            (cells[range.clone()].as_flattened_mut()).copy_from_slice(data);
            is_valid[range].fill(true);
        }
        let gaps = Vec::from_iter(stream.not_held(block.range()));
        let checksums = Vec::from_iter(between(block.range(), &gaps).map(|held| {
            let mut hasher = crc32fast::Hasher::new();
            for_each_piece(stream, held, |at, piece| {
                block.add_bytes(&mut cells, at.len_since(block.start), piece);
                hasher.update(piece);
            });
            hasher
        }));
        let unknown = Vec::from_iter(missing(&block, stream));
        let values = solve(&block, &mut cells, &is_valid, &unknown)?;
        let restored = Vec::from_iter(gaps.iter().map(|gap| {
            let at = gap.start.len_since(block.start);
            let position = unknown.partition_point(|it| *it < at / SYMBOL_BYTES);
            let bytes = &values[position..].as_flattened()[at % SYMBOL_BYTES..][..range_len(gap)];
            (gap.start, bytes.to_vec())
        }));
        let mut hasher = crc32fast::Hasher::new();
        for (index, held) in checksums.iter().enumerate() {
            hasher.combine(held);
            hasher.update(restored.get(index).map_or(&[], |it| &it.1));
        }
        *self = SparseDecoder::default();
        (hasher.finalize() == block.checksum).then_some(restored)
    }

    /// Returns the bytes of memory held.
    pub fn memory(&self) -> usize {
        self.cells * SYMBOL_BYTES + self.packets.len() * PACKET_OVERHEAD_BYTES
    }
}

/// Returns the symbols of which `stream` lacks any byte, in order.
fn missing(block: &Block, stream: &Assembler) -> impl Iterator<Item = usize> {
    let (start, mut next) = (block.start, 0);
    stream.not_held(block.range()).flat_map(move |gap| {
        let end = gap.end.len_since(start).div_ceil(SYMBOL_BYTES);
        (gap.start.len_since(start) / SYMBOL_BYTES).max(std::mem::replace(&mut next, end))..end
    })
}

/// Returns the part of `range` before each gap, and the part after the last one.
fn between(range: Range<Offset>, gaps: &[Range<Offset>]) -> impl Iterator<Item = Range<Offset>> {
    let starts = std::iter::once(range.start).chain(gaps.iter().map(|it| it.end));
    let ends = gaps.iter().map(|it| it.start).chain([range.end]);
    starts.zip(ends).map(|(start, end)| start..end)
}

fn for_each_piece(stream: &Assembler, range: Range<Offset>, mut take: impl FnMut(Offset, &[u8])) {
    let mut buffer = vec![0; range_len(&range).min(PIECE_BYTES)];
    for at in (range.start.get()..range.end.get()).step_by(PIECE_BYTES) {
        let at = Offset::new(at);
        let piece = &mut buffer[..range.end.len_since(at).min(PIECE_BYTES)];
        stream.copy_held(at, piece);
        take(at, piece);
    }
}
