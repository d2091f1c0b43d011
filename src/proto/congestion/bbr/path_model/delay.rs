//! Tells jitter from queuing delay, using the mean RTT of each round trip.
//!
//! The minimum RTT is the luckiest sample. A link that varies its delay but preserves order makes
//! each packet wait for the slowest one before it, so the usual RTT can be three times as long.
//! BBR would see a standing queue there, and keep too little in flight.
//!
//! A queue drains from time to time, and jitter does not. So the lowest recent mean is the RTT
//! without a queue. A queue also moves the mean by more than consecutive samples differ, and jitter
//! does not. That shows whether the bottleneck has a buffer, and how full it is.
//!
//! Test: `jitter_and_bursts_keep_goodput_on_every_seed`.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::congestion::HOST_DELAY;
use crate::congestion::bbr::Rs;
use crate::congestion::bbr::arithmetic::bytes_in;
use crate::congestion::bbr::probe_bw::is_queued;
use crate::time::Time;

/// A mean covers whole round trips, and at least this many RTT samples.
const SAMPLES_MIN: u32 = 6;
/// Means are remembered for one or two periods. A period is long enough to include a bandwidth
/// probe and a ProbeRTT.
const PERIOD: Duration = Duration::from_secs(6);
const PERIOD_MEANS: u32 = 24;
/// The largest jitter, as a multiple of the minimum RTT.
const JITTER_MAX: u32 = 2;
/// A shallow buffer counts only if it holds this many of the flow's own datagrams. Less than that
/// can fill and overflow between two RTT samples, as when many flows share it.
const BUFFER_DATAGRAMS_MIN: u64 = 3;

/// The RTT statistics of recent round trips.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Delay {
    sum: Duration,
    samples: u32,
    latest: Option<Duration>,
    /// The smoothed RTT at the previous ACK.
    srtt: Option<Duration>,
    /// The smoothed difference between consecutive samples.
    step: Duration,
    /// The extremes of the current period and of the previous one.
    periods: [Option<Extremes>; 2],
    latest_mean: Option<Duration>,
    period_start: Time,
    period_means: u32,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Extremes {
    lowest_mean: Duration,
    /// The lowest mean plus its uncertainty.
    floor: Duration,
    /// The highest mean minus its uncertainty.
    ceiling: Duration,
}

/// The range of RTTs over which the bottleneck's queue has filled and drained.
#[derive(Clone, Copy, Debug)]
pub(super) struct Buffer {
    pub(super) floor: Duration,
    pub(super) ceiling: Duration,
}

/// Returns whether the smoothed RTT exceeds the connection's minimum by over 1.5 times that minimum.
/// Less may still be jitter around a short queue.
pub(super) fn is_deep(srtt: Duration, min_rtt: Duration) -> bool {
    srtt.saturating_sub(min_rtt).saturating_sub(min_rtt / 2) > min_rtt
}

impl Delay {
    /// Records an ACK, which may be the first of a round trip.
    pub(super) fn on_ack(&mut self, rs: &Rs, round_start: bool) {
        if round_start && self.samples >= SAMPLES_MIN {
            self.end_mean(rs.now);
        }
        let Some(rtt) = self.without_ack_delay(rs) else {
            return;
        };
        let step = rtt.abs_diff(self.latest.replace(rtt).unwrap_or(rtt));
        // Until the first mean, the average is not yet weighted toward recent samples.
        let weight = match self.periods[0] {
            Some(_) => 16,
            None => self.samples.clamp(1, 16),
        };
        self.step = (self.step - self.step / weight).saturating_add(step / weight);
        self.sum = self.sum.saturating_add(rtt);
        self.samples = self.samples.saturating_add(1);
    }

    /// Returns the ACK's RTT sample without the time for which the peer delayed the ACK. Only the
    /// smoothed RTT excludes that time, and it moves an eighth of the way to each sample.
    fn without_ack_delay(&mut self, rs: &Rs) -> Option<Duration> {
        let before = self.srtt.replace(rs.srtt).unwrap_or(rs.srtt);
        let sample = (rs.srtt.saturating_mul(8)).saturating_sub(before.saturating_mul(7));
        Some(rs.rtt?.min(sample))
    }

    fn end_mean(&mut self, now: Time) {
        let samples = std::mem::take(&mut self.samples);
        let mean = std::mem::take(&mut self.sum) / samples;
        // Three standard errors, and half a step because jitter grows with the sending rate.
        let margin = self.step.mul_f64(0.5 + 3.0 / f64::from(samples).sqrt());
        self.period_means = self.period_means.saturating_add(1);
        let is_over = now - self.period_start > PERIOD && self.period_means > PERIOD_MEANS;
        if is_over || self.periods[0].is_none() {
            (self.period_start, self.period_means) = (now, 0);
            self.periods = [None, self.periods[0]];
        }
        let new = Extremes {
            lowest_mean: mean,
            floor: mean.saturating_add(margin),
            ceiling: mean.saturating_sub(margin),
        };
        self.latest_mean = Some(mean);
        self.periods[0] = Some(self.periods[0].into_iter().fold(new, Extremes::widen));
    }

    fn extremes(&self) -> Option<Extremes> {
        self.periods.into_iter().flatten().reduce(Extremes::widen)
    }

    /// Returns the RTT without a queue, which is `min_rtt` plus the jitter.
    pub(super) fn base_rtt(&self, min_rtt: Duration) -> Duration {
        let lowest = match self.extremes() {
            Some(extremes) => extremes.lowest_mean,
            None => self.sum / self.samples.max(1),
        };
        // The lowest mean comes from a low sending rate, at which fewer packets wait for each other.
        let least = lowest.saturating_sub(min_rtt);
        // So little delay may also be the queue of a shallow buffer.
        if least < HOST_DELAY {
            return min_rtt;
        }
        let jitter = least.saturating_add(least / 4);
        min_rtt.saturating_add(jitter.min(min_rtt.saturating_mul(JITTER_MAX)))
    }

    /// Returns whether the latest mean shows a queue, beyond the jitter.
    pub(super) fn has_queue(&self, min_rtt: Duration) -> bool {
        (self.latest_mean).is_some_and(|it| is_queued(it, self.base_rtt(min_rtt)))
    }

    /// Returns the range of the bottleneck's queue, or `None` if the RTT shows no queue that fills
    /// and drains. `bw` is the flow's bandwidth.
    pub(super) fn buffer(&self, min_rtt: Duration, bw: u64, mtu: u64) -> Option<Buffer> {
        let Extremes { floor, ceiling, .. } = self.extremes()?;
        let range = ceiling.saturating_sub(floor);
        let jitter = self.base_rtt(min_rtt) - min_rtt;
        let is_visible = range > (min_rtt / 16).max(HOST_DELAY) + jitter / 10;
        let is_deep = range >= min_rtt / 2 || bytes_in(bw, range) >= BUFFER_DATAGRAMS_MIN * mtu;
        (is_visible && is_deep).then_some(Buffer { floor, ceiling })
    }
}

impl Extremes {
    fn widen(self, other: Extremes) -> Extremes {
        Extremes {
            lowest_mean: self.lowest_mean.min(other.lowest_mean),
            floor: self.floor.min(other.floor),
            ceiling: self.ceiling.max(other.ceiling),
        }
    }
}
