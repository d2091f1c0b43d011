//! Helpers shared by NewReno and CUBIC: round counting, window usage, the pacing rate and restart
//! after idle.

use std::time::Duration;

use crate::time::Nanos;

use serde::{Deserialize, Serialize};

use super::{AckSample, Congested, Sent, initial_window};

/// Detects round trips. A round ends when a packet sent after its start is acknowledged.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Rounds {
    /// Total bytes delivered when the current round began.
    begun_at: u64,
}

impl Rounds {
    /// Returns whether this ACK starts a new round. The previous round ends at the same ACK, so
    /// every ACK belongs to a round.
    pub(super) fn begins(&mut self, sample: &AckSample) -> bool {
        let begins = sample
            .rate
            .is_some_and(|rate| rate.prior_delivered >= self.begun_at);
        if begins {
            self.begun_at = sample.delivered;
        }
        begins
    }
}

/// The peak bytes in flight in the current and the previous round. A full window is recorded as
/// `u64::MAX`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Flight {
    current: u64,
    previous: u64,
}

impl Flight {
    /// Records a sent packet. A window with less than a datagram free counts as full.
    pub(super) fn on_sent(&mut self, sent: &Sent, cwnd: u64, mtu: u16) {
        let inflight = sent.inflight.saturating_add(sent.size);
        let is_full = inflight.saturating_add(u64::from(mtu)) > cwnd;
        let used = if is_full { u64::MAX } else { inflight };
        self.current = self.current.max(used);
    }

    /// Starts measuring the peak bytes in flight for a new round trip.
    pub(super) fn on_round(&mut self, sample: &AckSample) {
        self.previous = self.current;
        self.current = sample.inflight;
    }

    /// Returns how many bytes of `cwnd` were in use. A window reduction is calculated from this
    /// value.
    ///
    /// The unused part was never validated against the path (RFC 9438 s4.6, RFC 7661 s4.4.1). Usage
    /// is the peak bytes in flight over the last two rounds. The value in `event` alone would be
    /// too low, because the ACK that reveals a loss has just removed packets from flight.
    pub(super) fn used(&self, cwnd: u64, event: &Congested) -> u64 {
        let most = self.current.max(self.previous).max(event.inflight);
        most.min(cwnd)
    }
}

/// Returns the pacing rate in bytes per second: two windows per RTT if `doubles` is set, as in slow
/// start, and otherwise 1.25 windows. This spreads the window over the RTT without limiting
/// throughput (RFC 9002 s7.7).
#[inline]
pub(super) fn pacing_rate(cwnd: u64, doubles: bool, srtt: Duration) -> u64 {
    let gain: u64 = if doubles {
        2_000_000_000
    } else {
        1_250_000_000
    };
    // 128-bit division is much slower, and is needed only for windows above 8 GB.
    if let Some(bytes) = cwnd.checked_mul(gain) {
        return bytes / Nanos::of(srtt).0.max(1);
    }
    let bytes = u128::from(cwnd) * u128::from(gain);
    let rate = bytes / srtt.as_nanos().max(1);
    u64::try_from(rate).unwrap_or(u64::MAX)
}

/// Returns the window after a long idle period: the bytes delivered in the last round trip or the
/// initial window, whichever is larger, but at most `cwnd` (RFC 7661 s4.4.3).
pub(super) fn after_idle(cwnd: u64, delivered: u64, mtu: u16) -> u64 {
    cwnd.min(delivered.max(initial_window(mtu)))
}

/// Returns `ssthresh` after a long idle period, which lets slow start regain at least three
/// quarters of the old window (RFC 7661 s4.4.3).
pub(super) fn ssthresh_after_idle(cwnd: u64, ssthresh: u64) -> u64 {
    ssthresh.max(cwnd / 4 * 3)
}
