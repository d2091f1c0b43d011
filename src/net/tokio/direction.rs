//! The waker slot and cached readiness of one direction of a stream.

use std::sync::atomic::{AtomicBool, Ordering};

use aqueduct_proto::connection::Connection;
use portable_atomic::AtomicU64;

use crate::runtime::WakerSlot;

/// The state of the read or the write direction of an async stream.
pub(crate) struct Direction {
    pub(crate) slot: WakerSlot,
    /// Whether the last operation completed. As in tokio, the direction stays ready until an
    /// operation would block.
    pub(crate) may_try: AtomicBool,
    /// The stream's progress (bytes arrived, or the write limit) when `try_io` last returned
    /// `WouldBlock`. The direction is not ready again until that value changes.
    pub(crate) blocked_at: AtomicU64,
}

impl Direction {
    pub(crate) fn new(may_try: bool) -> Self {
        Direction {
            slot: WakerSlot::default(),
            may_try: AtomicBool::new(may_try),
            blocked_at: AtomicU64::new(u64::MAX),
        }
    }

    pub(crate) fn set_ready(&self, is_ready: bool) {
        self.may_try.store(is_ready, Ordering::Relaxed);
    }

    pub(crate) fn may_try(&self) -> bool {
        self.may_try.load(Ordering::Relaxed)
    }

    pub(crate) fn clear_ready_at(&self, progress: u64) {
        self.blocked_at.store(progress, Ordering::Relaxed);
        self.set_ready(false);
    }

    /// Whether the stream has progressed since `try_io` last returned `WouldBlock`.
    pub(crate) fn has_progressed(&self, progress: u64) -> bool {
        progress != self.blocked_at.load(Ordering::Relaxed)
    }

    pub(crate) fn may_read(&self, connection: &Connection) -> bool {
        let has_more = || self.has_progressed(connection.arrived());
        self.may_try() || connection.is_read_ended() || connection.is_readable() && has_more()
    }

    pub(crate) fn may_write(&self, connection: &Connection) -> bool {
        let has_more = || self.has_progressed(connection.write_limit());
        self.may_try() || connection.is_ended() || connection.is_writable() && has_more()
    }
}
