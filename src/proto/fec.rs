//! Protocol internals: forward error correction of stream data (`docs/WIRE.md`, "Repair packets").
//!
//! A *block* is a range of the stream. One that fits a packet is sent again as it is. A longer one is
//! cut into symbols for a Reed-Solomon code. Symbols are much smaller than packets, so the code does
//! not depend on how the block was divided into packets.

mod decoder;
mod encoder;
mod format;
mod redundancy;

pub use decoder::Decoder;
pub use encoder::Encoder;
pub use format::{Block, Repair};
pub(crate) use redundancy::repair_packets;

/// The SIMD engines are about twice as fast, but first fill 8 MB of tables, which takes 17 ms.
type Engine = reed_solomon_simd::engine::Naive;

#[cfg(test)]
mod tests;
