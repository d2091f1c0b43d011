//! Tracks the minimum RTT over ten seconds, and schedules ProbeRTT (section 5.3.4.3).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::time::Time;

/// The time between two runs of ProbeRTT (`ProbeRTTInterval`).
const PROBE_RTT_INTERVAL: Duration = Duration::from_secs(5);
/// The minimum time between two runs of ProbeRTT, in round trips. ProbeRTT takes two round trips at
/// half the rate, so this limits its cost to 5% of the throughput. The draft has no such limit, and
/// loses a sixth of the throughput at an RTT of one second.
const PROBE_RTT_ROUNDS: u32 = 20;
/// How long a minimum RTT stays valid, in ProbeRTT intervals (`MinRTTFilterLen`). With two
/// intervals, the result of one ProbeRTT is still valid during the next.
const MIN_RTT_FILTER_LEN: u32 = 2;

/// An RTT within `min_rtt / EMPTY_QUEUE_DIVISOR` of the minimum shows an empty queue.
const EMPTY_QUEUE_DIVISOR: u32 = 32;

/// An RTT sample and its timestamp.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Stamped {
    rtt: Duration,
    at: Time,
}

/// The two minimum RTT filters.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct MinRtt {
    /// The minimum RTT over two ProbeRTT intervals, normally ten seconds.
    min: Option<Stamped>,
    /// The minimum RTT over one ProbeRTT interval (`probe_rtt_min_delay`, `probe_rtt_min_stamp`).
    recent: Option<Stamped>,
    /// Whether `recent` had expired at the last ACK.
    probe_rtt_expired: bool,
}

impl MinRtt {
    /// Returns the minimum RTT, or `None` before the first sample.
    pub(super) fn min_rtt(&self) -> Option<Duration> {
        self.min.map(|min| min.rtt)
    }

    /// Returns whether ProbeRTT is due, because no lower RTT has been seen for a whole interval.
    pub(super) fn probe_rtt_expired(&self) -> bool {
        self.probe_rtt_expired
    }

    /// Updates both filters for an ACK and its RTT sample, if any.
    pub(super) fn update(&mut self, now: Time, rtt: Option<Duration>) {
        let interval = self.interval();
        let is_old = |stamped: Stamped, age: Duration| now > stamped.at + age;
        self.probe_rtt_expired = self.recent.is_some_and(|recent| is_old(recent, interval));
        if let Some(rtt) = rtt {
            let is_lower = self.recent.is_none_or(|recent| rtt < recent.rtt);
            if is_lower || self.probe_rtt_expired {
                self.recent = Some(Stamped { rtt, at: now });
            }
        }
        let Some(recent) = self.recent else { return };
        let memory = interval.saturating_mul(MIN_RTT_FILTER_LEN);
        let is_superseded = |min: Stamped| recent.rtt < min.rtt || is_old(min, memory);
        if self.min.is_none_or(is_superseded) {
            self.min = Some(recent);
        }
    }

    /// Renews the minimum if ProbeRTT is due but `rtt` shows that the queue is already empty. The
    /// draft enters ProbeRTT regardless. The minimum is never raised here, because it would creep
    /// upward with a slowly growing queue.
    pub(super) fn confirm(&mut self, now: Time, rtt: Duration) {
        let (interval, is_empty) = (self.interval(), |min| {
            rtt <= min + min / EMPTY_QUEUE_DIVISOR
        });
        let is_due = (self.recent).is_some_and(|recent| now > recent.at + interval);
        if let Some(least) = self.min_rtt().filter(|&min| is_due && is_empty(min)) {
            self.set(now, least.min(rtt));
        }
    }

    /// Replaces the minimum, and postpones ProbeRTT by a whole interval.
    pub(super) fn set(&mut self, at: Time, rtt: Duration) {
        self.min = Some(Stamped { rtt, at });
        self.recent = self.min;
    }

    /// Keeps the minimum RTT from expiring while ProbeRTT is still draining the queue, because
    /// every sample until then includes queuing delay. The draft lets the minimum expire, so its
    /// estimate keeps rising after the bandwidth drops at a bottleneck with a deep queue.
    ///
    /// Test: `a16_adapts_to_bandwidth_drop_behind_deep_queue`.
    pub(super) fn keep(&mut self, now: Time) {
        let memory = self.interval().saturating_mul(MIN_RTT_FILTER_LEN);
        if let Some(min) = &mut self.min {
            min.at = min.at.max(now - memory);
        }
    }

    fn interval(&self) -> Duration {
        let min_rtt = self.min_rtt().unwrap_or_default();
        PROBE_RTT_INTERVAL.max(min_rtt.saturating_mul(PROBE_RTT_ROUNDS))
    }

    /// Schedules the next ProbeRTT one interval from `now`.
    pub(super) fn schedule(&mut self, now: Time) {
        if let Some(recent) = &mut self.recent {
            recent.at = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> Option<Duration> {
        Some(Duration::from_millis(millis))
    }

    #[test]
    fn first_ack_does_not_trigger_probe_rtt() {
        let mut filter = MinRtt::default();
        filter.update(Time::from_millis(3_600_000), ms(40));
        assert!(!filter.probe_rtt_expired());
        assert_eq!(filter.min_rtt(), ms(40));
    }

    #[test]
    fn probe_rtt_interval_is_at_least_twenty_rtts() {
        let mut filter = MinRtt::default();
        filter.update(Time::ZERO, ms(1_000));
        filter.update(Time::from_millis(20_000), ms(1_100));
        assert!(!filter.probe_rtt_expired());
        filter.update(Time::from_millis(20_001), ms(1_100));
        assert!(filter.probe_rtt_expired());
        assert_eq!(filter.min_rtt(), ms(1_000));
    }

    #[test]
    fn probe_rtt_is_skipped_when_queue_is_empty() {
        let mut filter = MinRtt::default();
        filter.update(Time::ZERO, ms(64));
        for (millis, rtt, is_expired) in [
            (5_001, 66, false),
            (10_002, 66, false),
            (10_003, 70, false),
            (15_003, 67, true),
        ] {
            let (now, rtt) = (Time::from_millis(millis), Duration::from_millis(rtt));
            filter.confirm(now, rtt);
            filter.update(now, Some(rtt));
            assert_eq!(filter.probe_rtt_expired(), is_expired, "{millis}");
            assert_eq!(
                filter.min_rtt(),
                ms(64),
                "the minimum does not creep upward"
            );
        }
    }

    #[test]
    fn probe_rtt_is_due_before_min_rtt_expires() {
        let mut filter = MinRtt::default();
        filter.update(Time::ZERO, ms(40));
        filter.update(Time::from_millis(5_000), ms(50));
        assert!(!filter.probe_rtt_expired());
        filter.update(Time::from_millis(5_001), ms(50));
        assert!(filter.probe_rtt_expired());
        assert_eq!(filter.min_rtt(), ms(40));
        filter.update(Time::from_millis(10_001), ms(55));
        assert_eq!(filter.min_rtt(), ms(50));
        filter.update(Time::from_millis(10_002), ms(30));
        assert_eq!(filter.min_rtt(), ms(30), "a lower one counts at once");
    }
}
