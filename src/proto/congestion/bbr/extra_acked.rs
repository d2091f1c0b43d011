//! Estimates ACK aggregation: the bytes acknowledged at once beyond what the bandwidth explains
//! (section 5.5.9). Links that batch packets and receivers that delay ACKs need that much more in
//! flight.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::arithmetic::bytes_in;
use crate::time::Time;

/// The number of round trips over which the maximum is taken, once the pipe has been full
/// (`ExtraAckedFilterLen`).
const FILTER_ROUNDS: u64 = 10;
const SLOTS: usize = 10;

/// The estimate of ACK aggregation, in bytes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct ExtraAcked {
    interval_start: Option<Time>,
    /// Bytes acknowledged since `interval_start`.
    delivered: u64,
    /// A ring of `(round, maximum)` pairs for the most recent rounds.
    maxima: [(u64, u64); SLOTS],
    next: usize,
    /// Whether the pipe has been full, which lengthens the filter from one round to ten.
    steady: bool,
}

impl ExtraAcked {
    /// Records an ACK of `newly_acked` bytes at the estimated bandwidth `bw`. The sample is capped
    /// at `cwnd`.
    pub(super) fn update(&mut self, now: Time, bw: u64, newly_acked: u64, cwnd: u64, round: u64) {
        let interval = self
            .interval_start
            .map_or(Duration::ZERO, |start| now - start);
        let mut expected = bytes_in(bw, interval);
        if self.delivered <= expected {
            self.restart(now);
            expected = 0;
        }
        self.delivered = self.delivered.saturating_add(newly_acked);
        let extra = self.delivered.saturating_sub(expected).min(cwnd);
        self.record(extra, round);
    }

    /// Starts a new measurement interval at `now`.
    pub(super) fn restart(&mut self, now: Time) {
        self.interval_start = Some(now);
        self.delivered = 0;
    }

    /// Sets whether the estimate is the maximum over ten round trips instead of one. Ten apply once
    /// the pipe has been full.
    pub(super) fn set_steady(&mut self, steady: bool) {
        self.steady = steady;
    }

    /// Returns the estimated ACK aggregation in bytes, as of the round trip with the number
    /// `round`.
    pub(super) fn extra_acked(&self, round: u64) -> u64 {
        let window = if self.steady { FILTER_ROUNDS } else { 1 };
        let recent = self.maxima.iter().filter(|(at, _)| at + window > round);
        recent.map(|&(_, extra)| extra).max().unwrap_or(0)
    }

    /// Updates the maximum for `round`. A new round overwrites the oldest entry in the ring.
    fn record(&mut self, extra: u64, round: u64) {
        if self.maxima[self.next].0 != round {
            self.next = (self.next + 1) % SLOTS;
            self.maxima[self.next] = (round, 0);
        }
        let largest = &mut self.maxima[self.next].1;
        *largest = extra.max(*largest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: u64 = 1_000_000;

    #[test]
    fn bursty_acks_raise_the_aggregation_estimate() {
        let mut steady = ExtraAcked::default();
        let mut bursty = ExtraAcked::default();
        for tick in 1..=20 {
            let now = Time::from_millis(tick);
            steady.update(now, RATE, 1_000, 100_000, 1);
            if tick % 10 == 0 {
                bursty.update(now, RATE, 10_000, 100_000, 1);
            }
        }
        assert_eq!(steady.extra_acked(1), 1_000, "one acknowledgement's worth");
        assert_eq!(bursty.extra_acked(1), 10_000);
    }

    #[test]
    fn aggregation_filter_spans_ten_rounds_after_startup() {
        let mut extra = ExtraAcked::default();
        extra.update(Time::ZERO, RATE, 50_000, 100_000, 1);
        extra.update(Time::from_millis(100), RATE, 1_000, 100_000, 2);
        assert_eq!(extra.extra_acked(2), 1_000);
        extra.set_steady(true);
        assert_eq!(extra.extra_acked(2), 50_000);
        for round in 3..=10 {
            extra.update(Time::from_millis(100 * round), RATE, 1_000, 100_000, round);
        }
        assert_eq!(extra.extra_acked(10), 50_000);
        assert_eq!(extra.extra_acked(11), 1_000);
    }

    #[test]
    fn aggregation_estimate_is_capped_at_cwnd() {
        let mut extra = ExtraAcked::default();
        extra.update(Time::ZERO, RATE, 500_000, 20_000, 1);
        assert_eq!(extra.extra_acked(1), 20_000);
    }
}
