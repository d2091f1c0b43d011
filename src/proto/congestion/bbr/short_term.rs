//! The short-term bounds on the rate and the bytes in flight (section 5.5.10.3). Each round with
//! loss lowers them, and they are reset before the next probe.

use serde::{Deserialize, Serialize};

use super::Rs;
use super::arithmetic::{UNBOUNDED, percent};

/// One round trip with loss lowers a short-term bound to no less than this percentage of its value
/// (`Beta`).
pub(super) const BETA: u64 = 70;

/// The short-term bounds, and the latest delivery samples on which they are based.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ShortTerm {
    /// The bound on the rate, in bytes per second.
    pub(super) bw_shortterm: u64,
    /// The bound on the bytes in flight.
    pub(super) inflight_shortterm: u64,
    /// The highest delivery rate in the current round trip of loss counting.
    bw_latest: u64,
    /// The most bytes delivered in any one rate sample of the current round trip of loss counting.
    inflight_latest: u64,
}

impl ShortTerm {
    /// Creates the state with no bounds set.
    pub(super) fn new() -> Self {
        ShortTerm {
            bw_shortterm: UNBOUNDED,
            inflight_shortterm: UNBOUNDED,
            bw_latest: 0,
            inflight_latest: 0,
        }
    }

    /// Adds an ACK's rate sample to the current round trip's maxima, `bw_latest` and
    /// `inflight_latest`.
    pub(super) fn on_ack(&mut self, rs: &Rs) {
        self.bw_latest = self.bw_latest.max(rs.delivery_rate());
        self.inflight_latest = self.inflight_latest.max(rs.delivered);
    }

    /// Restarts `bw_latest` and `inflight_latest` from the sample of the ACK that ended a round
    /// trip of loss counting. That ACK also begins the next round trip.
    pub(super) fn on_round_end(&mut self, rs: &Rs) {
        self.bw_latest = rs.delivery_rate();
        self.inflight_latest = rs.delivered;
    }

    /// Clears the current round trip's maxima, `bw_latest` and `inflight_latest`
    /// (`ResetCongestionSignals`).
    pub(super) fn reset_latest(&mut self) {
        self.bw_latest = 0;
        self.inflight_latest = 0;
    }

    /// Removes both bounds (`ResetShortTermModel`).
    pub(super) fn reset(&mut self) {
        self.bw_shortterm = UNBOUNDED;
        self.inflight_shortterm = UNBOUNDED;
    }

    /// Lowers the bounds after a round with loss, toward what the round delivered. Bounds that are
    /// not set start from `max_bw` and `cwnd`.
    pub(super) fn adapt(&mut self, max_bw: u64, cwnd: u64) {
        if self.bw_shortterm == UNBOUNDED {
            self.bw_shortterm = max_bw;
        }
        if self.inflight_shortterm == UNBOUNDED {
            self.inflight_shortterm = cwnd;
        }
        self.bw_shortterm = self.bw_latest.max(percent(self.bw_shortterm, BETA));
        self.inflight_shortterm = self
            .inflight_latest
            .max(percent(self.inflight_shortterm, BETA));
    }

    /// Returns the highest delivery rate in the current round trip of loss counting, or 0 before
    /// the first sample.
    pub(super) fn bw_latest(&self) -> u64 {
        self.bw_latest
    }

    /// Returns the most bytes delivered in any one rate sample of the current round trip of loss
    /// counting.
    pub(super) fn inflight_latest(&self) -> u64 {
        self.inflight_latest
    }
}
