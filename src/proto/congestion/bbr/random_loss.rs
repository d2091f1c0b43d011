//! Measures the random loss of a path, which occurs at any sending rate.
//!
//! A queue overflows only when it is full. So if the RTT shows that the queue fills and drains, the
//! losses in rounds with a short queue must be random. Without that evidence, no loss counts as
//! random, even if it persists when this flow slows down. Congestion loss also persists when many
//! flows share a policer, a very shallow buffer or a standing queue.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Rs;
use super::arithmetic::part;
use super::probe_bw::is_queued;
use crate::time::Time;

/// The minimum length of one measurement period. The lowest and highest of the per-round-trip RTT
/// peaks are remembered for one or two periods. Each period is long enough to include a bandwidth
/// probe.
const PERIOD: Duration = Duration::from_secs(4);
const PERIOD_ROUNDS: u32 = 16;
/// The estimate of random loss needs at least this many packets, and remembers up to eight times as
/// many.
const PACKETS_MIN: u64 = 128;
/// The upper limit on the estimated rate of random loss, in thousandths.
const RANDOM_MAX: u64 = 150;
/// The upper limit on the estimated rate of random loss if the queue never drains, in thousandths.
/// It is lower than `RANDOM_MAX` because active queue management (AQM) may then be dropping the
/// packets.
const QUEUED_MAX: u64 = 30;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct RandomLoss {
    round: Round,
    /// The lowest and highest of the per-round-trip RTT peaks, for the current measurement period
    /// and the previous one.
    ranges: [Option<(Duration, Duration)>; 2],
    period_start: Option<Time>,
    period_rounds: u32,
    /// Bytes lost in the round trips with a short queue. `all` is the bytes lost or acknowledged in
    /// those round trips.
    lost: u64,
    all: u64,
    per_mille: u64,
    was_low: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Round {
    lost: u64,
    acked: u64,
    /// The highest smoothed RTT.
    peak: Duration,
}

impl RandomLoss {
    pub(super) fn on_lost(&mut self, bytes: u64) {
        self.round.lost = self.round.lost.saturating_add(bytes);
    }

    pub(super) fn on_ack(&mut self, rs: &Rs) {
        self.round.acked = self.round.acked.saturating_add(rs.newly_acked);
        self.round.peak = self.round.peak.max(rs.srtt);
    }

    pub(super) fn end_round(&mut self, now: Time, min_rtt: Duration, mtu: u64) {
        let Round { lost, acked, peak } = std::mem::take(&mut self.round);
        let (floor, ceiling) = self.widen_range(now, peak);
        let has_buffer = is_queued(min_rtt + (ceiling - floor), min_rtt);
        self.was_low = has_buffer && peak - floor <= (ceiling - floor) / 2;
        if self.was_low {
            self.lost = self.lost.saturating_add(lost);
            self.all = self.all.saturating_add(lost).saturating_add(acked);
            if self.all > 8 * PACKETS_MIN * mtu {
                (self.lost, self.all) = (self.lost / 2, self.all / 2);
            }
        } else if !has_buffer {
            (self.lost, self.all) = (0, 0);
        }
        let limit = if is_queued(floor, min_rtt) {
            QUEUED_MAX
        } else {
            RANDOM_MAX
        };
        self.per_mille = match self.all >= PACKETS_MIN * mtu {
            true => part(self.lost, 1_000, self.all).min(limit),
            false => 0,
        };
    }

    /// Records the highest RTT of one round trip (`peak`), and returns the lowest and highest such
    /// peak of the recent round trips.
    fn widen_range(&mut self, now: Time, peak: Duration) -> (Duration, Duration) {
        self.period_rounds = self.period_rounds.saturating_add(1);
        if now - *self.period_start.get_or_insert(now) > PERIOD
            && self.period_rounds > PERIOD_ROUNDS
        {
            (self.period_start, self.period_rounds) = (Some(now), 0);
            self.ranges = [None, self.ranges[0]];
        }
        let widen = |a: (Duration, Duration), b: (Duration, Duration)| (a.0.min(b.0), a.1.max(b.1));
        let current = self.ranges[0].into_iter().fold((peak, peak), widen);
        self.ranges[0] = Some(current);
        self.ranges[1].into_iter().fold(current, widen)
    }

    /// Returns the estimated rate of random loss in thousandths, or 0 without evidence that any
    /// loss is random.
    pub(super) fn per_mille(&self) -> u64 {
        self.per_mille
    }

    /// Returns whether the bottleneck queue was too short to overflow in the last round trip.
    pub(super) fn was_low(&self) -> bool {
        self.was_low
    }
}
