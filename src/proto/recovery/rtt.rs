//! Round-trip time estimation (RFC 6298 s2, RFC 9002 s5).

use std::num::NonZeroU64;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::time::{Nanos, Time};

/// The timer granularity G, which is the floor for the PTO's variance term and the reordering
/// window (RFC 9002 s6.1.2, kGranularity).
///
/// Timestamps have nanosecond resolution, but a thread wakes about 50 us late, and common event
/// loops have millisecond timers. A smaller value would mistake a late wakeup for a lost packet.
pub(crate) const GRANULARITY: Duration = Duration::from_millis(1);

/// The RTT that is assumed before the first sample (RFC 9002 s6.2.2).
pub(crate) const INITIAL_RTT: Duration = Duration::from_millis(333);

/// Samples are raised to at least this, so that dividing by an RTT is safe.
const RTT_MIN: Nanos = Nanos::of(Duration::from_micros(1));

/// A sample restarts the estimate if it is less than half the minimum RTT, and this much below it.
const RESTART_GAP_MIN: Nanos = Nanos::of(Duration::from_millis(100));

/// The minimum RTT expires after between half of this time and all of it, so that a longer route is
/// noticed even without loss. Linux also uses five minutes.
const MIN_RTT_WINDOW: Duration = Duration::from_mins(5);

/// Estimates the smoothed RTT, the RTT variation and the minimum RTT.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RttEstimator {
    /// `None` before the first sample.
    estimate: Option<Estimate>,
    min_filter: WindowedMin,
}

/// A windowed minimum of the RTT samples. The window advances by half its length at a time, so only
/// the minima of the current and the previous half are kept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct WindowedMin {
    /// When the current half of the time window ends, or zero before the first call to `advance`.
    ends: Time,
    current: Option<Rtt>,
    previous: Option<Rtt>,
    /// Whether the next sample replaces both minima.
    is_stale: bool,
}

/// An RTT in nanoseconds. With or without an `Option`, it is half the size of a `Duration`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Rtt(NonZeroU64);

impl Rtt {
    fn new(rtt: Nanos) -> Self {
        Rtt(NonZeroU64::new(rtt.0).unwrap_or(NonZeroU64::MIN))
    }

    fn nanos(self) -> Nanos {
        Nanos(self.0.get())
    }

    fn get(self) -> Duration {
        self.nanos().duration()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Estimate {
    latest: Rtt,
    srtt: Rtt,
    rttvar: Nanos,
    /// The largest recent sample. It decays much more slowly than `rttvar`.
    peak: Nanos,
}

impl RttEstimator {
    /// Returns whether a queue has been adding more than an eighth to the minimum RTT.
    pub(crate) fn has_standing_queue(&self) -> bool {
        // Jitter raises both the mean RTT and its variation, but a standing queue raises only the
        // mean. Subtracting the variation therefore discounts jitter.
        let floor = self
            .spreading()
            .unwrap_or_default()
            .saturating_sub(self.rttvar() * 2);
        self.min_rtt().is_some_and(|min| floor > min + min / 8)
    }

    #[cfg(test)]
    pub(crate) fn sample(&mut self, rtt: Duration, ack_delay: Duration) {
        self.sample_nanos(Nanos::of(rtt), Nanos::of(ack_delay));
    }

    /// Adds an RTT sample, which includes the `ack_delay` that the peer reported.
    ///
    /// The ACK delay is subtracted from the sample, but never so that the result falls below
    /// `min_rtt`. `min_rtt` itself uses the unadjusted samples (RFC 9002 s5.2, s5.3). The caller
    /// must cap the delay at the peer's maximum ACK delay.
    ///
    /// A sample far below the minimum RTT restarts the estimate. All earlier samples then included
    /// a wait, as in a burst of handshakes, and would inflate the timeouts for many round trips.
    #[inline(always)]
    pub(super) fn sample_nanos(&mut self, rtt: Nanos, ack_delay: Nanos) {
        let rtt = rtt.max(RTT_MIN);
        if self.min_nanos() > Some(rtt + rtt.max(RESTART_GAP_MIN)) {
            self.restart();
        }
        let min_rtt = self.min_filter.take(rtt);
        let adjusted = (rtt - ack_delay).max(min_rtt);
        self.estimate = Some(match self.estimate {
            None => Estimate {
                latest: Rtt::new(rtt),
                srtt: Rtt::new(rtt),
                rttvar: rtt / 2,
                peak: rtt,
            },
            Some(old) => old.updated(rtt, adjusted),
        });
    }

    /// Makes the next sample replace the smoothed RTT and its variation.
    pub(super) fn restart(&mut self) {
        self.estimate = None;
    }

    /// Returns the smoothed RTT, or `None` before the first sample.
    pub(crate) fn srtt(&self) -> Option<Duration> {
        self.estimate.map(|estimate| estimate.srtt.get())
    }

    /// Returns the mean deviation of the RTT, or zero before the first sample.
    pub(crate) fn rttvar(&self) -> Duration {
        self.estimate
            .map_or(Duration::ZERO, |it| it.rttvar.duration())
    }

    /// Returns `srtt + max(4 * rttvar, GRANULARITY)`, or `None` before the first sample.
    #[inline]
    pub(super) fn upper_bound(&self) -> Option<Nanos> {
        let Estimate { srtt, rttvar, .. } = self.estimate?;
        Some(srtt.nanos() + (rttvar * 4).max(Nanos::of(GRANULARITY)))
    }

    /// Returns the largest recent sample.
    pub(super) fn peak(&self) -> Option<Nanos> {
        self.estimate.map(|estimate| estimate.peak)
    }

    pub(crate) fn smoothed_nanos(&self) -> Option<Nanos> {
        self.estimate.map(|estimate| estimate.srtt.nanos())
    }

    pub(crate) fn min_nanos(&self) -> Option<Nanos> {
        self.min_filter.smallest()
    }

    pub(crate) fn expected_nanos(&self) -> Nanos {
        let expected = |it: Estimate| it.srtt.max(it.latest).nanos();
        self.estimate.map_or(Nanos::of(INITIAL_RTT), expected)
    }

    /// Returns the latest RTT sample, or `None` before the first.
    pub(crate) fn latest(&self) -> Option<Duration> {
        self.estimate.map(|estimate| estimate.latest.get())
    }

    /// Returns the minimum RTT of the last few minutes, or `None` before the first sample.
    pub(crate) fn min_rtt(&self) -> Option<Duration> {
        self.min_nanos().map(Nanos::duration)
    }

    /// Expires an old minimum RTT. Call it just before adding a sample.
    pub(crate) fn advance(&mut self, now: Time) {
        self.min_filter.advance(now);
    }

    /// Returns the larger of the smoothed and the latest RTT, which is how long an ACK may take
    /// without being late (RFC 9002 s6.1.2). Returns [`INITIAL_RTT`] before the first sample.
    pub(crate) fn expected(&self) -> Duration {
        self.expected_nanos().duration()
    }

    /// Returns the RTT to use for pacing, which is the smaller of the smoothed and the latest RTT,
    /// or `None` before the first sample.
    ///
    /// While a queue drains, the smoothed RTT stays high for several round trips. Pacing by the
    /// smoothed RTT would then delay a small window as much as the queue did.
    pub(crate) fn spreading(&self) -> Option<Duration> {
        self.estimate
            .map(|estimate| estimate.srtt.min(estimate.latest).get())
    }

    /// Makes the next sample the minimum RTT, because the path may have changed (RFC 9002 s5.2).
    /// Until then, the old minimum stays in use.
    pub(crate) fn forget_min_rtt(&mut self) {
        self.min_filter.is_stale = true;
    }
}

impl WindowedMin {
    /// Adds a sample and returns the new minimum.
    fn take(&mut self, rtt: Nanos) -> Nanos {
        if self.is_stale {
            (self.current, self.previous, self.is_stale) = (None, None, false);
        }
        let rtt = Rtt::new(rtt);
        let current = self.current.map_or(rtt, |least| least.min(rtt));
        self.current = Some(current);
        self.previous
            .map_or(current, |least| least.min(current))
            .nanos()
    }

    fn smallest(&self) -> Option<Nanos> {
        let smallest = match (self.current, self.previous) {
            (Some(current), Some(previous)) => Some(current.min(previous)),
            (current, previous) => current.or(previous),
        };
        smallest.map(Rtt::nanos)
    }

    fn advance(&mut self, now: Time) {
        let half = Nanos::of(MIN_RTT_WINDOW) / 2;
        if now >= self.ends {
            if self.ends > Time::ZERO {
                self.previous = self.current.take().filter(|_| now.since(self.ends) < half);
            }
            self.ends = now.plus(half);
        }
    }
}

impl Estimate {
    /// Returns the estimate after a sample (RFC 9002 s5.3), with the gains of 1/8 and 1/4 from RFC
    /// 6298 s2.3.
    fn updated(self, latest: Nanos, adjusted: Nanos) -> Self {
        let srtt = self.srtt.nanos();
        let deviation = Nanos(srtt.0.abs_diff(adjusted.0));
        Estimate {
            latest: Rtt::new(latest),
            srtt: Rtt::new((srtt * 7 + adjusted) / 8),
            rttvar: (self.rttvar * 3 + deviation) / 4,
            peak: latest.max(self.peak - self.peak / 32),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn first_sample_initializes_the_estimate() {
        let mut rtt = RttEstimator::default();
        assert_eq!(rtt.expected(), INITIAL_RTT);
        rtt.sample(ms(100), ms(20));
        assert_eq!(rtt.srtt(), Some(ms(100)));
        assert_eq!(rtt.rttvar(), ms(50));
        assert_eq!(rtt.min_rtt(), Some(ms(100)));
    }

    #[test]
    fn pacing_rtt_is_lower_of_srtt_and_latest() {
        let mut rtt = RttEstimator::default();
        assert_eq!(rtt.spreading(), None);
        rtt.sample(ms(80), ms(0));
        rtt.sample(ms(40), ms(0));
        assert_eq!((rtt.srtt(), rtt.spreading()), (Some(ms(75)), Some(ms(40))));
        rtt.sample(ms(300), ms(0));
        assert_eq!(
            rtt.spreading(),
            rtt.srtt(),
            "one high sample does not slow pacing"
        );
    }

    #[test]
    fn later_samples_are_smoothed_as_in_rfc_9002() {
        let mut rtt = RttEstimator::default();
        // Each row is (sample, delay, srtt, rttvar) in microseconds, following RFC 9002 s5.3.
        let table = [
            (100_000, 0, 100_000, 50_000),
            (180_000, 0, 110_000, 57_500),
            (110_000, 0, 110_000, 43_125),
            (190_000, 40_000, 115_000, 42_343),
            (95_000, 0, 112_500, 36_757),
        ];
        for (sample, delay, srtt, rttvar) in table {
            rtt.sample(Duration::from_micros(sample), Duration::from_micros(delay));
            assert_eq!(rtt.srtt().unwrap().as_micros(), srtt, "srtt after {sample}");
            assert_eq!(rtt.rttvar().as_micros(), rttvar, "rttvar after {sample}");
        }
    }

    #[test]
    fn ack_delay_never_lowers_sample_below_min_rtt() {
        let mut rtt = RttEstimator::default();
        rtt.sample(ms(50), ms(0));
        rtt.sample(ms(60), ms(1_000));
        assert_eq!(rtt.srtt(), Some(ms(50)));
        assert_eq!(rtt.min_rtt(), Some(ms(50)));
    }

    #[test]
    fn zero_rtt_counts_as_one_microsecond() {
        let mut rtt = RttEstimator::default();
        rtt.sample(Duration::ZERO, Duration::ZERO);
        assert_eq!(rtt.srtt(), Some(Duration::from_micros(1)));
        assert_eq!(rtt.expected(), Duration::from_micros(1));
    }

    #[test]
    fn huge_rtt_samples_do_not_overflow() {
        let weeks = Duration::from_secs(8 * 7 * 86_400);
        let mut rtt = RttEstimator::default();
        for _ in 0..100 {
            rtt.sample(weeks, Duration::ZERO);
        }
        assert_eq!(rtt.srtt(), Some(weeks));
        rtt.sample(Duration::from_nanos(u64::MAX), Duration::ZERO);
        assert!(rtt.srtt() > Some(weeks));
    }

    #[test]
    fn min_rtt_expires_within_five_minutes() {
        let secs = |secs: u64| Time::from_millis(secs * 1_000);
        let mut rtt = RttEstimator::default();
        let mut take = |now: u64, millis: u64| {
            rtt.advance(secs(now));
            rtt.sample(ms(millis), Duration::ZERO);
            rtt.min_rtt().unwrap()
        };
        assert_eq!(take(0, 10), ms(10));
        // The RTT rises. The old minimum stays valid for between half of `MIN_RTT_WINDOW` and all
        // of it.
        for now in 1..300 {
            assert_eq!(take(now, 50), ms(10), "after {now} s");
        }
        for now in 300..310 {
            assert_eq!(take(now, 60), ms(50), "after {now} s");
        }
        // After an hour without samples, the next sample becomes the minimum.
        assert_eq!(take(4_000, 80), ms(80));
    }

    #[test]
    fn min_rtt_sampled_before_first_clock_update_is_kept() {
        let mut rtt = RttEstimator::default();
        rtt.sample(ms(10), Duration::ZERO);
        rtt.advance(Time::from_millis(86_400_000));
        rtt.sample(ms(50), Duration::ZERO);
        assert_eq!(rtt.min_rtt(), Some(ms(10)));
    }

    #[test]
    fn recurring_min_rtt_never_expires() {
        let mut rtt = RttEstimator::default();
        for second in 0..10_000_u64 {
            rtt.advance(Time::from_millis(second * 1_000));
            rtt.sample(ms(20 + second % 50), Duration::ZERO);
            assert_eq!(rtt.min_rtt(), Some(ms(20)));
        }
    }

    #[test]
    fn first_sample_after_min_rtt_reset_becomes_the_minimum() {
        let mut rtt = RttEstimator::default();
        rtt.sample(ms(10), ms(0));
        rtt.forget_min_rtt();
        assert_eq!(rtt.min_rtt(), Some(ms(10)), "a long path stays one");
        rtt.sample(ms(90), ms(0));
        assert_eq!(rtt.min_rtt(), Some(ms(90)));
        assert_eq!(rtt.srtt(), Some(ms(20)));
    }
}
