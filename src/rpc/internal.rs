//! What only aqueduct's own crates and fuzzers use. It has no stable API.

#[cfg(feature = "tokio")]
mod nodes;

pub use crate::msg::backoff::Backoff;
pub use crate::msg::codec::decode_accepted;
pub use crate::msg::codec::fingerprint::Fingerprint;
pub use crate::msg::ext::EXT_BYTES_MAX;
pub use crate::msg::frame::{Frame, HEAD_BYTES, Kind, Parser};
pub use crate::msg::frame_error::FrameError;
#[cfg(feature = "tokio")]
pub use {
    self::nodes::{has_queued_body, reserve_for_nodes},
    crate::discovery::names::Names,
    crate::msg::tokio::window::{CallSlot, CallWindow, connection_class, size_class},
    crate::task_clock::TaskClock,
};
