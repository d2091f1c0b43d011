//! Replaces `timer_fd.rs` on platforms without timerfd. Each poll then uses its own timeout.

use std::io;

use aqueduct_proto::time::Time;

use super::Registry;

/// A timer that cannot be set.
#[derive(Debug)]
pub(crate) struct TimerFd;

impl TimerFd {
    pub(crate) fn new(_registry: &Registry) -> io::Result<Self> {
        Ok(TimerFd)
    }

    pub(crate) fn set(&mut self, _now: Time, _until: Time) -> bool {
        false
    }
}
