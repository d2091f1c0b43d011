//! Detects a queue from a run of consecutive high RTT samples.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::SAMPLES_MIN;
use crate::congestion::AckSample;
use crate::time::Time;

/// Consecutive high RTT samples indicate a queue only if they span at least `min_rtt /
/// SPAN_DIVISOR`, because a single stall can delay a whole burst of ACKs.
const SPAN_DIVISOR: u32 = 8;

/// A run of consecutive high RTT samples, which is empty by default.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Run {
    began: Time,
    samples: u32,
    shortest: Duration,
}

impl Run {
    /// Adds `rtt` to the run of consecutive high RTT samples if `is_long` is true. Otherwise
    /// empties the run.
    pub(super) fn extend(&mut self, now: Time, rtt: Duration, is_long: bool) {
        if !is_long {
            *self = Run::default();
        } else if self.samples == 0 {
            *self = Run {
                began: now,
                samples: 1,
                shortest: rtt,
            };
        } else {
            self.samples = self.samples.saturating_add(1);
            self.shortest = self.shortest.min(rtt);
        }
    }

    /// Returns the lowest of the consecutive high RTT samples, if they are numerous enough and span
    /// enough time to indicate a queue.
    pub(super) fn least(&self, sample: &AckSample) -> Option<Duration> {
        let is_enough = self.samples >= SAMPLES_MIN;
        let is_long = sample.now - self.began >= sample.min_rtt / SPAN_DIVISOR;
        (is_enough && is_long).then_some(self.shortest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RTT: Duration = Duration::from_millis(40);

    /// Adds `rtts` as RTT samples, with the time `apart` between them. Returns the lowest RTT of
    /// the resulting run of high samples, if that run indicates a queue.
    fn run(apart: Duration, rtts: &[u64]) -> Option<Duration> {
        let (mut run, mut now) = (Run::default(), Time::ZERO);
        for rtt in rtts {
            now += apart;
            let rtt = Duration::from_millis(*rtt);
            run.extend(now, rtt, rtt >= RTT + Duration::from_millis(5));
        }
        run.least(&AckSample {
            now,
            min_rtt: RTT,
            ..AckSample::default()
        })
    }

    #[test]
    fn eight_consecutive_high_rtts_indicate_a_queue() {
        let rtts = [60, 50, 47, 49, 60, 70, 70, 80];
        let millisecond = Duration::from_millis(1);
        assert_eq!(run(millisecond, &rtts), Some(Duration::from_millis(47)));
        assert_eq!(run(millisecond, &rtts[..7]), None);
    }

    #[test]
    fn one_low_rtt_resets_count_of_high_rtts() {
        let rtts = [60, 60, 60, 60, 44, 60, 60, 60, 60];
        assert_eq!(run(Duration::from_millis(2), &rtts), None);
    }

    #[test]
    fn burst_of_delayed_acks_does_not_indicate_a_queue() {
        assert_eq!(run(Duration::from_micros(100), &[60; 40]), None);
        assert_eq!(run(Duration::ZERO, &[60; 4_000]), None);
    }
}
