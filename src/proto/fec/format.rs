//! The contents of a repair packet.

#![deny(clippy::indexing_slicing, clippy::arithmetic_side_effects)]

use crate::limits::{REPAIR_BLOCK_BYTES_MAX, REPAIR_SYMBOLS_MAX};
use crate::wire::Offset;

pub(super) const SYMBOL_BYTES: usize = 64;
pub(super) const HEADER_BYTES: usize = 6;
/// The bit in the `offset` field of a DGRAM that marks it as a repair packet.
pub(super) const MARK: u64 = 1 << 63;

pub(super) type Symbol = [u8; SYMBOL_BYTES];

/// A range of the stream that is protected as a unit, and its number of recovery symbols.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Block {
    pub(super) start: Offset,
    pub(super) len: u16,
    /// The number of recovery symbols, or 0 if repair packets carry the block itself.
    pub(super) symbols: u16,
}

impl Block {
    /// Returns the offset of the first byte.
    pub fn start(self) -> Offset {
        self.start
    }

    /// Returns the offset after the last byte.
    pub fn end(self) -> Offset {
        self.start.plus(self.len.into())
    }

    /// Returns the value of the `offset` field in this block's repair packets.
    #[cfg(fuzzing)]
    pub fn id(self) -> u64 {
        self.start.get() | MARK
    }

    pub(super) fn source_symbols(self) -> usize {
        usize::from(self.len).div_ceil(SYMBOL_BYTES)
    }

    /// Returns the payload that carries `data` uncoded.
    pub(super) fn copy_payload(data: &[u8]) -> Option<Vec<u8>> {
        let header = [u16::try_from(data.len()).ok()?, 0, 0].map(u16::to_be_bytes);
        Some([header.as_flattened(), data].concat())
    }

    pub(super) fn header(self, first: u16) -> [u8; HEADER_BYTES] {
        let [[a, b], [c, d], [e, f]] = [self.len, self.symbols, first].map(u16::to_be_bytes);
        [a, b, c, d, e, f]
    }
}

/// A valid repair packet.
#[derive(Clone, Copy, Debug)]
pub struct Repair<'d> {
    pub(super) block: Block,
    /// The index of the first symbol in `data`.
    pub(super) first: usize,
    pub(super) data: &'d [u8],
}

impl<'d> Repair<'d> {
    /// Returns whether a DGRAM with this `offset` field is a repair packet.
    pub fn is_marked(id: u64) -> bool {
        id & MARK != 0
    }

    /// Parses the `offset` field and payload of a marked DGRAM.
    pub fn parse(id: u64, payload: &'d [u8]) -> Option<Self> {
        let (&[a, b, c, d, e, f], data) = payload.split_first_chunk::<HEADER_BYTES>()?;
        let [len, symbols, first] = [[a, b], [c, d], [e, f]].map(u16::from_be_bytes);
        let start = Offset::new(id & !MARK);
        let (block, first) = (
            Block {
                start,
                len,
                symbols,
            },
            usize::from(first),
        );
        let fits = match usize::from(symbols) {
            0 => first == 0 && data.len() == usize::from(len),
            symbols @ ..=REPAIR_SYMBOLS_MAX => {
                data.len() % SYMBOL_BYTES == 0
                    && first.saturating_add(data.len() / SYMBOL_BYTES) <= symbols
            }
            _ => false,
        };
        let is_valid = fits && (1..=REPAIR_BLOCK_BYTES_MAX).contains(&usize::from(len));
        is_valid.then_some(Repair { block, first, data })
    }

    /// Returns the block that this packet protects.
    pub fn block(&self) -> Block {
        self.block
    }

    /// Returns the block's bytes, if the packet carries them uncoded.
    pub fn copy(&self) -> Option<&'d [u8]> {
        (self.block.symbols == 0).then_some(self.data)
    }
}
