//! Holds back the ACK timer while a transfer keeps arriving (docs/spec/WIRE.md, "Steady
//! transfers").
//!
//! On a slow link, packets are further apart than the usual ACK delay, so the timer would
//! acknowledge every one. A sender with more data asks for the ACKs that it needs instead.

use serde::{Deserialize, Serialize};

use crate::recovery::STEADY_ACK_DELAY;
use crate::time::{Nanos, Time};

/// The rhythm of the incoming data.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Steady {
    /// The longest recent time between two packets of a transfer.
    gap: Nanos,
    /// The latest time for the pending ACK.
    limit: Time,
    /// Whether the last packet announced more data.
    pub(super) is_flowing: bool,
}

impl Steady {
    /// Records a packet that announces more data, `gap` after its predecessor if that has arrived.
    /// With `is_first`, all earlier ones have been acknowledged.
    pub(super) fn on_packet(&mut self, now: Time, gap: Option<Nanos>, is_first: bool) {
        if let (true, Some(gap)) = (std::mem::replace(&mut self.is_flowing, true), gap) {
            self.gap = gap.min(STEADY_ACK_DELAY).max(self.gap - self.gap / 16);
        }
        if is_first {
            self.limit = now.plus(STEADY_ACK_DELAY);
        }
    }

    /// Returns how long the data may pause before it counts as stopped.
    pub(super) fn pause_max(&self) -> Nanos {
        self.gap + self.gap / 4
    }

    /// Returns when to acknowledge if no further packet arrives.
    pub(super) fn deadline(&self, now: Time, usual_delay: Nanos) -> Time {
        now.plus(self.pause_max().max(usual_delay)).min(self.limit)
    }
}
