//! Forward error correction of stream data (`docs/spec/WIRE.md`, "Repair packets").
//!
//! A *block* is a range of the stream. A block that fits in one packet is protected by sending
//! copies of it, and a longer one by the code of `sparse.rs`. Small messages share the repair
//! packets of `sliding.rs`. `schedule.rs` decides what to send, and `budget.rs` whether it fits.
//!
//! Repair does not wait until the controller has evidence of random loss. Messages rarely give such
//! evidence, so their tail latency would rise.
//!
//! # Known weaknesses
//!
//! * A block covers at most the last 32 MiB of a burst. Among small messages, a receiver restores
//!   at most 1,280 missing bytes at once.
//! * Large messages that overflow a very short queue look like random loss. Repair then adds about
//!   a fifth to the bytes, and saves no time.
//! * If messages use more than half of a lossy link, repair builds a queue for a few round trips
//!   before it stops. It tries again less and less often.
//! * A series of very short connections underestimates the loss, and so gets fewer copies.

mod budget;
mod format;
mod redundancy;
mod restorer;
mod schedule;
pub(crate) mod sliding;
pub(crate) mod sparse;

use std::time::Duration;

pub(crate) use budget::{Budget, Load};
pub(crate) use redundancy::{repair_packets, repairable};
pub(crate) use restorer::{Incoming, Restorer};
pub(crate) use schedule::{Due, Flight, Schedule};
pub(crate) use sliding::{SlidingDecoder, SlidingRepair};

/// The minimum RTT for FEC. Below it, a retransmission is about as fast, and loss is usually caused
/// by congestion.
pub(crate) const RTT_MIN: Duration = Duration::from_millis(5);

/// Returns whether a DGRAM with this `offset` field is a repair packet.
pub(crate) fn is_repair(id: u64) -> bool {
    id & format::MARK != 0
}
