//! Produces the repair packets of one block.

use reed_solomon_simd::rate::{DefaultRateEncoder, RateEncoder};

use super::Engine;
use super::format::{Block, HEADER_BYTES, SYMBOL_BYTES};
use super::redundancy::repair_packets;
use crate::limits::{REPAIR_BLOCK_BYTES_MAX, REPAIR_SYMBOLS_MAX};
use crate::wire::Offset;

/// The repair data of one block that is still to be sent.
#[derive(Debug)]
pub struct Encoder {
    block: Block,
    /// The block itself, or its recovery symbols.
    data: Vec<u8>,
    /// How many copies of the block, or recovery symbols, have been sent so far, out of `total`.
    sent: u16,
    total: u16,
}

impl Encoder {
    /// Encodes the block `data`, which begins at stream offset `start`. `room` is the payload size
    /// of a packet in bytes, and `loss` is the path's loss rate. Returns `None` if the block needs
    /// no protection or is too large.
    pub fn new(start: Offset, mut data: Vec<u8>, room: usize, loss: f64) -> Option<Self> {
        if data.is_empty() || data.len() > REPAIR_BLOCK_BYTES_MAX {
            return None;
        }
        let len = u16::try_from(data.len()).ok()?;
        let mut block = Block {
            start,
            len,
            symbols: 0,
        };
        let packets = u16::try_from(data.len().div_ceil(room)).ok()?;
        let mut total = Some(repair_packets(packets, loss)).filter(|it| *it > 0)?;
        if HEADER_BYTES + data.len() > room {
            // Packet and symbol boundaries need not align, so a lost packet can cost one extra
            // symbol.
            let symbols = usize::from(total) * (room.div_ceil(SYMBOL_BYTES) + 1);
            total = u16::try_from(symbols.min(REPAIR_SYMBOLS_MAX)).ok()?;
            block.symbols = total;
            data.resize(block.source_symbols() * SYMBOL_BYTES, 0);
            data = recovery_symbols(block, &data).ok()?;
        }
        Some(Encoder {
            block,
            data,
            sent: 0,
            total,
        })
    }

    /// Returns the block.
    #[cfg(fuzzing)]
    pub fn block(&self) -> Block {
        self.block
    }

    /// Returns the size of the next payload, or `None` if everything was sent or nothing fits in
    /// `room` bytes.
    pub fn next_len(&self, room: usize) -> Option<usize> {
        let (left, room) = (
            usize::from(self.total - self.sent),
            room.checked_sub(HEADER_BYTES)?,
        );
        let len = match self.block.symbols {
            0 => left.min(1) * self.data.len(),
            _ => left.min(room / SYMBOL_BYTES) * SYMBOL_BYTES,
        };
        (1..=room).contains(&len).then_some(HEADER_BYTES + len)
    }

    /// Takes the next payload of at most `room` bytes, and returns its repair header and its data.
    pub fn take(&mut self, room: usize) -> Option<([u8; HEADER_BYTES], &[u8])> {
        let len = self.next_len(room)? - HEADER_BYTES;
        let (first, count) = match self.block.symbols {
            0 => (0, 1),
            _ => (self.sent, u16::try_from(len / SYMBOL_BYTES).ok()?),
        };
        self.sent += count;
        let data = &self.data[usize::from(first) * SYMBOL_BYTES..][..len];
        Some((self.block.header(first), data))
    }
}

fn recovery_symbols(block: Block, source: &[u8]) -> Result<Vec<u8>, reed_solomon_simd::Error> {
    let (sources, symbols) = (block.source_symbols(), usize::from(block.symbols));
    let mut encoder = DefaultRateEncoder::new(sources, symbols, SYMBOL_BYTES, Engine::new(), None)?;
    for symbol in source.chunks(SYMBOL_BYTES) {
        encoder.add_original_shard(symbol)?;
    }
    Ok(Vec::from_iter(encoder.encode()?.recovery_iter()).concat())
}
