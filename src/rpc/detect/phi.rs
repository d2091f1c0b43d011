//! The phi accrual failure detector (Hayashibara et al., 2004).
//!
//! Heartbeat intervals are assumed to be normally distributed. `phi` is `-log10(p)`, where `p` is
//! the probability that a live peer would be silent for as long as this peer has been. A `phi` of 8
//! means a probability of one in a hundred million.

use std::collections::VecDeque;
use std::time::Duration;

use aqueduct_proto::time::Time;

use super::detector::{Detector, Liveness, liveness_at, next_transition};

/// The upper bound on [`PhiConfig::window`].
const WINDOW_MAX: usize = 10_000;
/// The limit on the difference between the time without a heartbeat and the mean interval, in
/// standard deviations. Larger differences are clamped. It also bounds the search in
/// [`deviations_of`].
const DEVIATIONS_MAX: f64 = 64.0;

/// Settings for a [`PhiAccrual`] detector.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct PhiConfig {
    /// The `phi` at which the peer is considered dead. The default of 8 corresponds to one false
    /// alarm in 100 million heartbeats, assuming normally distributed intervals.
    pub threshold: f64,
    /// The suspicion level (`phi`) at which the peer becomes suspect.
    pub suspect: f64,
    /// The number of intervals in the sample window, from 1 to 10,000.
    pub window: usize,
    /// A lower bound on the standard deviation. Without it, very regular heartbeats would make a
    /// small delay cause a false alarm.
    pub min_std: Duration,
    /// Extra silence to tolerate, for lost heartbeats and pauses.
    pub pause: Duration,
    /// The interval to assume before the first sample.
    pub first_interval: Duration,
}

impl Default for PhiConfig {
    /// Returns settings for a heartbeat interval of 100 ms on a path without loss.
    fn default() -> Self {
        PhiConfig {
            threshold: 8.0,
            suspect: 3.0,
            window: 200,
            min_std: Duration::from_millis(50),
            pause: Duration::ZERO,
            first_interval: Duration::from_millis(100),
        }
    }
}

impl PhiConfig {
    /// Returns settings that tolerate six consecutive lost heartbeats at this interval.
    pub fn for_interval(interval: Duration) -> Self {
        PhiConfig {
            min_std: interval / 2,
            pause: interval * 3,
            first_interval: interval,
            ..PhiConfig::default()
        }
    }

    /// Returns settings that tolerate at least as much silence as those for this interval.
    pub(super) fn at_least(self, interval: Duration) -> Self {
        let least = PhiConfig::for_interval(interval);
        PhiConfig {
            min_std: self.min_std.max(least.min_std),
            pause: self.pause.max(least.pause),
            first_interval: self.first_interval.max(least.first_interval),
            ..self
        }
    }
}

/// A detector whose suspicion grows with silence, and faster if past heartbeats were regular.
///
/// ```
/// # mod aqueduct { pub use aqueduct_proto as protocol; pub use {aqueduct_proto::*, aqueduct_rpc::*}; }
/// use aqueduct::detect::{Detector, Liveness, PhiAccrual, PhiConfig};
/// use aqueduct::protocol::time::Time;
///
/// let mut peer = PhiAccrual::new(PhiConfig::default());
/// for beat in 1..=50 {
///     peer.heard(Time::from_millis(100 * beat));
/// }
/// assert_eq!(peer.liveness(Time::from_millis(5_150)), Liveness::Alive);
/// assert!(peer.level(Time::from_millis(5_300)) > 3.0);
/// assert!(matches!(peer.liveness(Time::from_millis(5_500)), Liveness::Dead { .. }));
/// ```
#[derive(Clone, Debug)]
pub struct PhiAccrual {
    config: PhiConfig,
    /// The most recent heartbeat intervals, in nanoseconds.
    intervals: VecDeque<u64>,
    sum: u128,
    sum_of_squares: u128,
    /// The time of the latest heartbeat.
    beat_at: Option<Time>,
    /// The time of the latest sign of life.
    heard_at: Option<Time>,
    /// The current interval includes an outage or a pause of this process. As a sample, it would
    /// delay the detection of the next outage.
    skips_sample: bool,
}

impl PhiAccrual {
    /// Creates a detector with no samples.
    pub fn new(config: PhiConfig) -> Self {
        PhiAccrual {
            config,
            intervals: VecDeque::new(),
            sum: 0,
            sum_of_squares: 0,
            beat_at: None,
            heard_at: None,
            skips_sample: false,
        }
    }

    /// Returns the mean heartbeat interval.
    pub fn mean(&self) -> Duration {
        let Ok(count @ 1..) = u128::try_from(self.intervals.len()) else {
            return self.config.first_interval;
        };
        nanoseconds(self.sum / count)
    }

    /// Returns the standard deviation of the intervals, or the configured minimum if that is
    /// larger.
    pub fn std(&self) -> Duration {
        let Ok(count @ 1..) = u128::try_from(self.intervals.len()) else {
            return self.config.min_std.max(self.config.first_interval / 4);
        };
        let mean = self.sum / count;
        let variance = (self.sum_of_squares / count).saturating_sub(mean * mean);
        nanoseconds(variance.isqrt()).max(self.config.min_std)
    }

    /// Returns how long the peer must be silent for the suspicion level to reach `phi`.
    pub fn silence_of(&self, phi: f64) -> Duration {
        let deviations = deviations_of(phi);
        let spread = self.std().as_secs_f64() * deviations;
        let usual = self.mean() + self.config.pause;
        if spread < 0.0 {
            usual.saturating_sub(Duration::try_from_secs_f64(-spread).unwrap_or(Duration::MAX))
        } else {
            usual.saturating_add(Duration::try_from_secs_f64(spread).unwrap_or(Duration::MAX))
        }
    }

    /// Keeps the current interval out of the samples if heartbeats have stopped for so long that only
    /// other traffic has kept the peer alive.
    pub(super) fn skip_stall(&mut self, now: Time) {
        let limit = self.silence_of(self.config.threshold);
        self.skips_sample |= self.beat_at.is_some_and(|at| now - at >= limit);
    }

    fn add_sample(&mut self, interval: Duration) {
        let interval = u64::try_from(interval.as_nanos()).unwrap_or(u64::MAX);
        let wide = u128::from(interval);
        self.intervals.push_back(interval);
        self.sum += wide;
        self.sum_of_squares = self.sum_of_squares.saturating_add(wide * wide);
        while self.intervals.len() > self.config.window.clamp(1, WINDOW_MAX) {
            let oldest = u128::from(self.intervals.pop_front().unwrap_or(0));
            self.sum -= oldest;
            self.sum_of_squares = self.sum_of_squares.saturating_sub(oldest * oldest);
        }
    }

    /// Returns the times at which the peer becomes suspect and dead if nothing is received.
    fn transitions(&self, heard_at: Time) -> (Time, Time) {
        let at = |phi| heard_at + self.silence_of(phi);
        (at(self.config.suspect), at(self.config.threshold))
    }
}

impl Detector for PhiAccrual {
    fn heard(&mut self, now: Time) {
        self.evidence(now);
        let skip = std::mem::take(&mut self.skips_sample);
        if let Some(before) = self.beat_at.filter(|_| !skip) {
            self.add_sample(now - before);
        }
        self.beat_at = Some(now);
    }

    fn evidence(&mut self, at: Time) {
        self.skips_sample |= self.level(at) >= self.config.threshold;
        self.heard_at = self.heard_at.max(Some(at));
    }

    fn forgive(&mut self, now: Time, paused: Duration) {
        self.skips_sample = true;
        self.heard_at = self.heard_at.map(|at| (at + paused).min(now));
    }

    /// Returns the suspicion level `phi`: `-log10` of the probability that a live peer would be
    /// silent for this long.
    fn level(&self, now: Time) -> f64 {
        let Some(heard_at) = self.heard_at else {
            return 0.0;
        };
        let usual = self.mean() + self.config.pause;
        let beyond = (now - heard_at).as_secs_f64() - usual.as_secs_f64();
        phi_of(beyond / self.std().as_secs_f64().max(f64::MIN_POSITIVE))
    }

    fn liveness(&self, now: Time) -> Liveness {
        let Some(heard_at) = self.heard_at else {
            return Liveness::Unknown;
        };
        let (suspect, dead) = self.transitions(heard_at);
        liveness_at(now, suspect, dead, self.level(now))
    }

    fn next_check(&self, now: Time) -> Option<Time> {
        let (suspect, dead) = self.transitions(self.heard_at?);
        next_transition(now, suspect, dead)
    }
}

fn nanoseconds(nanos: u128) -> Duration {
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

/// Returns `phi` for the tail of the normal distribution beyond `deviations`, using the logistic
/// approximation.
fn phi_of(deviations: f64) -> f64 {
    let deviations = deviations.clamp(-DEVIATIONS_MAX, DEVIATIONS_MAX);
    let exponent = deviations * (1.5976 + 0.070_566 * deviations * deviations);
    // Compute ln(1 + e^x) without overflow, then convert it to base 10.
    let digits = exponent.max(0.0) + (-exponent.abs()).exp().ln_1p();
    digits / std::f64::consts::LN_10
}

/// Inverts the monotonic function [`phi_of`] by bisection.
fn deviations_of(phi: f64) -> f64 {
    let (mut low, mut high) = (-DEVIATIONS_MAX, DEVIATIONS_MAX);
    for _ in 0..64 {
        let middle = f64::midpoint(low, high);
        if phi_of(middle) < phi {
            low = middle;
        } else {
            high = middle;
        }
    }
    high
}
