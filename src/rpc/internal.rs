//! What only aqueduct's own crates and fuzzers use. It has no stable API.

mod nodes;

pub use crate::msg::backoff::Backoff;
pub use crate::msg::codec::decode_accepted;
pub use crate::msg::codec::fingerprint::Fingerprint;
pub use crate::msg::ext::EXT_BYTES_MAX;
pub use crate::msg::frame::{Frame, HEAD_BYTES, Kind, Parser};
pub use crate::msg::frame_error::FrameError;
pub use crate::msg::tokio::window::{CallSlot, CallWindow, connection_class, size_class};
pub use crate::task_clock::TaskClock;
pub use nodes::{adopt_listener, has_queued_body, reserve_for_nodes};
