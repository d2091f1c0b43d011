//! The first two round trips of Startup treble the window, where the draft doubles it.
//!
//! A flight that left nearly at once, has waited nowhere and has lost nothing is a small part of what the path holds. That
//! spares a wide path about one round trip. On a narrow one the first flight queues, which ends it.
//!
//! Invariant: the window trebles for no more than [`ALLOWANCE`] acknowledged bytes, once for each path.

use serde::{Deserialize, Serialize};

use super::probe_bw::is_queued;
use crate::congestion::{AckSample, Setup};
use crate::limits::BURST_SEGMENTS;

/// Bytes of the first two flights.
const ALLOWANCE: u64 = 64_000;

/// What is left of the head start.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct HeadStart {
    left: u64,
}

impl HeadStart {
    pub(super) const OVER: Self = HeadStart { left: 0 };

    /// Who asks for short bursts knows of a small buffer on the way, which overflows before it shows as a queue.
    pub(super) fn new(setup: Setup) -> Self {
        if setup.max_burst_segments < BURST_SEGMENTS {
            return HeadStart::OVER;
        }
        HeadStart { left: ALLOWANCE }
    }

    /// By what the connection knows, and not the controller: the round trip of the handshake, and losses before `Auto` had chosen.
    pub(super) fn on_ack(&mut self, sample: &AckSample) {
        let rtt = sample.rtt.unwrap_or(sample.srtt);
        // What leaves the window unused asks for no haste, and so its acknowledgement is late without any queue.
        let has_queued = || sample.cwnd_limited && is_queued(rtt, sample.min_rtt);
        if self.lasts() && (sample.lost > 0 || has_queued()) {
            *self = HeadStart::OVER;
        }
    }

    /// Whether the window still trebles.
    pub(super) fn lasts(&self) -> bool {
        self.left > 0
    }

    /// Bytes by which the window grows for these.
    pub(super) fn growth(&mut self, newly_acked: u64) -> u64 {
        let more = newly_acked.min(self.left);
        self.left -= more;
        newly_acked.saturating_add(more)
    }
}
