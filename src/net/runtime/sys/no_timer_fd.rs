//! In the place of `alarm.rs` where timers are no descriptors: each sleep has its own timeout.

use std::io;

use aqueduct_proto::time::Time;

use super::platform::Registry;

/// A timer that cannot be set.
#[derive(Debug)]
pub(super) struct Alarm;

impl Alarm {
    pub(super) fn new(_registry: &Registry) -> io::Result<Self> {
        Ok(Alarm)
    }

    pub(super) fn set(&mut self, _now: Time, _until: Time) -> bool {
        false
    }
}
