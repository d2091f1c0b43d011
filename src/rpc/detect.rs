//! Failure detectors, pings and heartbeats.
//!
//! A peer that sends nothing may be dead, paused or unreachable. These types decide when to suspect
//! such a peer, promptly and with few false alarms.
//!
//! * [`Deadline`] uses a fixed timeout.
//! * [`PhiAccrual`] adapts to past heartbeat intervals (Hayashibara 2004).
//! * [`Pinger`] pings a peer that is otherwise silent.
//! * [`Heartbeats`] tracks many nodes and detects restarts.
//! * [`Monitor`] drives [`Heartbeats`] on a thread, and `detect::tokio::Monitor` in a task. Each
//!   [`Beat`] is a datagram, so packet loss on the byte stream cannot delay it, and neither can a
//!   slow reader. Congestion control does apply to it.
//!
//! All but the monitors are sans-I/O. Any packet counts as a sign of life, and [`PauseGuard`]
//! discounts time during which this process was paused.

mod beat;
mod detector;
mod guard;
mod heartbeats;
mod monitor;
mod monitor_core;
mod node;
mod phi;
mod pinger;
pub mod tokio;

pub use beat::{BEAT_BYTES, Beat};
pub use detector::{Deadline, Detector, Liveness};
pub use guard::PauseGuard;
pub use heartbeats::{Heartbeats, HeartbeatsConfig, PeerEvent};
pub use monitor::Monitor;
pub use node::{Evidence, Verdict};
pub use phi::{PhiAccrual, PhiConfig};
pub use pinger::{PingEvent, Pinger};

#[cfg(test)]
mod tests;
