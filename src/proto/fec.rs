//! Protocol internals: forward error correction of stream data (`docs/spec/WIRE.md`, "Repair
//! packets").
//!
//! A *block* is a range of the stream. A block that fits in one packet is protected by sending
//! copies of it. A longer block is split into symbols for a Reed-Solomon code. Symbols are much
//! smaller than packets, so the code does not depend on how the block was divided into packets.

mod decoder;
mod encoder;
mod format;
mod redundancy;

pub use decoder::Decoder;
pub use encoder::Encoder;
pub use format::{Block, Repair};
pub(crate) use redundancy::repair_packets;

/// The Reed-Solomon engine without SIMD. The SIMD engines are about twice as fast, but must first
/// fill 8 MB of tables, which takes 17 ms.
type Engine = reed_solomon_simd::engine::Naive;

#[cfg(test)]
mod tests;
