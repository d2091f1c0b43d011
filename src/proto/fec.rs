//! Forward error correction of stream data (`docs/spec/WIRE.md`, "Repair
//! packets").
//!
//! A *block* is a range of the stream. A block that fits in one packet is protected by sending
//! copies of it. A longer block is split into symbols for a Reed-Solomon code. Symbols are much
//! smaller than packets, so the code does not depend on how the block was divided into packets.
//! Small messages use the code of `sliding.rs` instead, if the peer has it.

mod decoder;
mod encoder;
mod format;
mod redundancy;
mod restorer;
mod schedule;
pub(crate) mod sliding;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use decoder::Decoder;
pub use encoder::Encoder;
pub use format::Repair;
pub(crate) use redundancy::repair_packets;
pub(crate) use restorer::{Incoming, Restorer};
pub(crate) use schedule::{Due, Flight, Schedule};
pub(crate) use sliding::{SlidingDecoder, SlidingRepair};

/// The minimum RTT for FEC. Below it, a retransmission is about as fast, and loss is usually caused
/// by congestion.
pub(crate) const RTT_MIN: Duration = Duration::from_millis(5);

/// The codes that both sides have.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Codes {
    /// Copies and Reed-Solomon.
    Block,
    /// The sliding code too. Repair packets then carry ACKs, and their own ACKs may wait.
    Sliding,
}

/// The Reed-Solomon engine without SIMD. The SIMD engines are about twice as fast, but must first
/// fill 8 MB of tables, which takes 17 ms.
type Engine = reed_solomon_simd::engine::Naive;

#[cfg(test)]
mod tests;
