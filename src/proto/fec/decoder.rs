//! Collects the recovery symbols of one block, and reconstructs its missing bytes.

use reed_solomon_simd::rate::{DefaultRateDecoder, RateDecoder};

use super::Engine;
use super::format::{Block, Repair, SYMBOL_BYTES, Symbol};
use crate::stream::Assembler;

/// The recovery symbols received for one block.
#[derive(Debug)]
pub struct Decoder {
    block: Block,
    symbols: Vec<Option<Symbol>>,
}

impl Decoder {
    /// Creates a decoder without symbols.
    pub fn new(block: Block) -> Self {
        let symbols = vec![None; block.symbols.into()];
        Decoder { block, symbols }
    }

    /// Returns the block.
    pub fn block(&self) -> Block {
        self.block
    }

    /// Stores the symbols of a packet, unless they belong to another block.
    pub fn add(&mut self, repair: &Repair<'_>) {
        if repair.block == self.block {
            let slots = self.symbols.iter_mut().skip(repair.first);
            for (slot, symbol) in slots.zip(repair.data.chunks(SYMBOL_BYTES)) {
                *slot = symbol.try_into().ok();
            }
        }
    }

    /// Returns whether enough recovery symbols have arrived to reconstruct the parts of the block
    /// that are missing from `stream`.
    pub fn is_ready(&self, stream: &Assembler) -> bool {
        let missing = self.held(stream).filter(|is_held| !is_held).count();
        missing <= self.symbols.iter().flatten().count()
    }

    /// Returns all bytes of the block, or `None` if too few symbols have arrived to decode it.
    pub fn decode(&self, stream: &Assembler) -> Option<Vec<u8>> {
        let (sources, len) = (self.block.source_symbols(), usize::from(self.block.len));
        let mut decoder = DefaultRateDecoder::new(
            sources,
            self.symbols.len(),
            SYMBOL_BYTES,
            Engine::new(),
            None,
        )
        .ok()?;
        let mut bytes = vec![0; sources * SYMBOL_BYTES];
        let symbols = bytes.chunks_mut(SYMBOL_BYTES).zip(self.held(stream));
        for (index, (symbol, _)) in symbols.enumerate().filter(|(_, (_, is_held))| *is_held) {
            let at = index * SYMBOL_BYTES;
            let unpadded = &mut symbol[..SYMBOL_BYTES.min(len - at)];
            stream.copy_held(self.block.start.plus_len(at), unpadded);
            decoder.add_original_shard(index, symbol).ok()?;
        }
        for (index, symbol) in self.symbols.iter().enumerate() {
            if let Some(symbol) = symbol {
                decoder.add_recovery_shard(index, symbol).ok()?;
            }
        }
        for (index, symbol) in decoder.decode().ok()?.restored_original_iter() {
            bytes[index * SYMBOL_BYTES..][..SYMBOL_BYTES].copy_from_slice(symbol);
        }
        bytes.truncate(len);
        Some(bytes)
    }

    /// Returns the bytes of memory held.
    pub fn memory(&self) -> usize {
        size_of_val(self.symbols.as_slice())
    }

    /// Returns for each source symbol whether `stream` has all of it.
    fn held(&self, stream: &Assembler) -> impl Iterator<Item = bool> {
        let block = self.block;
        (0..block.source_symbols()).map(move |index| {
            let start = block.start.plus_len(index * SYMBOL_BYTES);
            stream.holds(start..start.plus_len(SYMBOL_BYTES).min(block.end()))
        })
    }
}
