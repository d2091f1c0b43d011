//! Triples the window in the first two round trips of Startup, where the draft doubles it. Only
//! `Congestion::Bbr` does this.
//!
//! If a flight sent almost in one burst sees neither queuing nor loss, it is a small fraction of
//! the BDP. Growing faster then saves about one round trip. On a slow path the first flight queues,
//! which ends the head start.
//!
//! Invariant: the window triples for at most [`ALLOWANCE`] acknowledged bytes, once per path.

use serde::{Deserialize, Serialize};

use super::probe_bw::is_queued;
use crate::congestion::{AckSample, Setup};
use crate::limits::BURST_SEGMENTS;

/// The number of acknowledged bytes for which the window triples per round trip. It is the data
/// sent in the first two round trips.
const ALLOWANCE: u64 = 64_000;

/// Counts how many more acknowledged bytes may grow the window at the tripling rate.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct HeadStart {
    left: u64,
}

impl HeadStart {
    pub(super) const OVER: Self = HeadStart { left: 0 };

    /// Creates the state for tripling the window at the start. Tripling is disabled if a burst
    /// limit is configured. Such a limit implies a small buffer on the path, which would overflow
    /// before its queue shows in the RTT.
    pub(super) fn new(setup: Setup) -> Self {
        if setup.max_burst_segments < BURST_SEGMENTS {
            return HeadStart::OVER;
        }
        HeadStart { left: ALLOWANCE }
    }

    /// Stops tripling the window on loss or queuing. It uses the connection's minimum RTT instead of
    /// BBR's own, because that includes the handshake.
    pub(super) fn on_ack(&mut self, sample: &AckSample) {
        let rtt = sample.rtt.unwrap_or(sample.srtt);
        // A sender that does not fill the window requests no immediate ACK, so the RTT may be long
        // without a queue.
        let has_queued = || sample.cwnd_limited && is_queued(rtt, sample.min_rtt);
        if self.lasts() && (sample.lost > 0 || has_queued()) {
            *self = HeadStart::OVER;
        }
    }

    /// Returns whether the window still triples.
    pub(super) fn lasts(&self) -> bool {
        self.left > 0
    }

    /// Returns the window growth for `newly_acked` bytes, and deducts them from the bytes for which
    /// the window may still triple.
    pub(super) fn growth(&mut self, newly_acked: u64) -> u64 {
        let more = newly_acked.min(self.left);
        self.left -= more;
        newly_acked.saturating_add(more)
    }
}
