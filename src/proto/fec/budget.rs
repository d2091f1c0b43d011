//! Decides whether repair fits on the path beside the application's data.
//!
//! A queue that does not empty from one message to the next shows that the path is full, and the
//! delivery rate then gives its bandwidth-delay product (BDP). From there on, repair may only fill
//! the bytes in flight up to a limit below that BDP. After a wait, the limit rises, and it ends once it
//! has clearly passed the BDP without a queue. If it meets the queue again, the next wait is longer.
//! A limit on bytes bounds the queue even where it is too high, whereas one on the rate would let the
//! queue grow.
//!
//! The queue that one long message builds by itself sets no limit, because its repair delays no data.

use std::time::Duration;

use crate::congestion::{float, whole};
use crate::time::Time;

/// The fewest RTT samples from which a queue is inferred.
const SAMPLES_MIN: u32 = 6;
/// A queue is at least the minimum RTT divided by this, plus twice the jitter.
const QUEUE_PARTS: u32 = 8;
/// The first and the last limit, as multiples of the BDP.
const LIMIT_FIRST: f64 = 0.5;
const LIMIT_LAST: f64 = 3.0;
/// The limit rises by one BDP in this many round trips.
const RISE_RTTS: f64 = 16.0;
/// The first and the longest wait in round trips, and the factor from one to the next.
const WAIT_RTTS_MIN: f64 = 8.0;
const WAIT_RTTS_MAX: f64 = 512.0;
const WAIT_FACTOR: f64 = 4.0;
/// The pause before a message counts as at most this many round trips.
const PAUSE_RTTS_MAX: f64 = 2.0;

/// The state of the path when the sender has sent all its data.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub(crate) now: Time,
    /// Whether the loss calls for repair.
    pub(crate) wants_repair: bool,
    /// The total bytes delivered.
    pub(crate) delivered: u64,
    pub(crate) min_rtt: Duration,
}

/// What the RTT has shown about the capacity that the data leaves.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    period: Option<Period>,
    /// When the latest message was sent.
    message_at: Time,
    latest: Option<Duration>,
    /// The smoothed difference between consecutive RTTs, which jitter raises and a queue does not.
    jitter: Duration,
    limit: Option<Limit>,
}

#[derive(Debug)]
struct Limit {
    /// The BDP in bytes, when the path was last full.
    bdp: f64,
    /// The round trips since then in which repair was wanted.
    age: f64,
    /// The age at which the limit begins to rise.
    wait: f64,
}

impl Limit {
    fn multiple(&self) -> f64 {
        LIMIT_FIRST + (self.age - self.wait).max(0.0) / RISE_RTTS
    }
}

/// The time since the end of an earlier message.
#[derive(Debug)]
struct Period {
    start: Time,
    delivered: u64,
    samples: u32,
    lowest_rtt: Duration,
}

impl Budget {
    /// Records an RTT sample without its ACK delay.
    pub(crate) fn on_rtt(&mut self, rtt: Duration) {
        let step = rtt.abs_diff(self.latest.replace(rtt).unwrap_or(rtt));
        self.jitter = self.jitter - self.jitter / 8 + step / 8;
        if let Some(period) = &mut self.period {
            period.samples = period.samples.saturating_add(1);
            period.lowest_rtt = period.lowest_rtt.min(rtt);
        }
    }

    /// Records that the last byte of a message has been sent.
    pub(crate) fn on_message(&mut self, load: Load) {
        let before = std::mem::replace(&mut self.message_at, load.now);
        let rtts_since = |at: Time| (load.now - at).div_duration_f64(load.min_rtt);
        if let Some(limit) = self.limit.as_mut().filter(|_| load.wants_repair) {
            limit.age += rtts_since(before).min(PAUSE_RTTS_MAX);
        }
        self.limit.take_if(|it| it.multiple() > LIMIT_LAST);
        let is_short = |it: &Period| it.samples < SAMPLES_MIN || rtts_since(it.start) < 1.0;
        if self.period.as_ref().is_some_and(is_short) {
            return;
        }
        let ended = self.period.replace(Period {
            start: load.now,
            delivered: load.delivered,
            samples: 0,
            lowest_rtt: Duration::MAX,
        });
        let empty = load.min_rtt + load.min_rtt / QUEUE_PARTS + 2 * self.jitter;
        if let Some(period) = ended.filter(|it| it.lowest_rtt > empty) {
            let delivered = float(load.delivered.saturating_sub(period.delivered));
            self.on_full(delivered / rtts_since(period.start));
        }
    }

    fn on_full(&mut self, bdp: f64) {
        let wait = match &self.limit {
            Some(it) if it.age > it.wait => (WAIT_FACTOR * it.wait).min(WAIT_RTTS_MAX),
            // The queue has not yet drained, or others have built it.
            Some(it) => it.wait,
            None => WAIT_RTTS_MIN,
        };
        let age = 0.0;
        self.limit = Some(Limit { bdp, age, wait });
    }

    /// Returns the most bytes in flight with which a repair packet may be sent.
    pub(crate) fn limit(&self) -> u64 {
        (self.limit.as_ref()).map_or(u64::MAX, |it| whole(it.multiple() * it.bdp))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RTT: Duration = Duration::from_millis(100);

    /// Sends ten messages of 100 bytes in each round trip, and returns the limit after each round trip.
    fn limits(rtts: u32, queue: impl Fn(u32, u64) -> Duration) -> Vec<u64> {
        let (mut budget, mut limits) = (Budget::default(), Vec::new());
        for index in 0..=10 * rtts {
            budget.on_rtt(RTT + queue(index, budget.limit()));
            budget.on_message(Load {
                now: Time::ZERO + RTT / 10 * index,
                wants_repair: true,
                delivered: 100 * u64::from(index),
                min_rtt: RTT,
            });
            limits.extend((index % 10 == 0).then(|| budget.limit()));
        }
        limits
    }

    #[test]
    fn jitter_and_a_queue_that_empties_set_no_limit() {
        let jitter = |index, _| RTT / 5 * (1 + index % 2);
        assert_eq!(limits(50, jitter)[5..].iter().min(), Some(&u64::MAX));
        let sawtooth = |index, _| RTT / 10 * (index % 10);
        assert_eq!(limits(50, sawtooth).iter().min(), Some(&u64::MAX));
    }

    #[test]
    fn limit_holds_while_a_queue_stands_and_ends_after_it() {
        let limits = limits(
            200,
            |index, _| if index < 1_000 { RTT } else { Duration::ZERO },
        );
        assert!(limits[1..105].iter().all(|it| *it == 500), "{limits:?}");
        assert!(
            limits[105..].is_sorted() && limits[150] == u64::MAX,
            "{limits:?}"
        );
    }

    #[test]
    fn full_path_is_tried_less_and_less_often() {
        let queue = |_, limit| if limit > 1_000 { RTT } else { Duration::ZERO };
        let limits = limits(2_000, queue);
        let tries = limits
            .windows(2)
            .enumerate()
            .filter(|(_, it)| it[1] < it[0]);
        let at = Vec::from_iter(tries.map(|it| it.0));
        assert!(at.len() <= 8 && at.last() > Some(&1_400), "{at:?}");
    }
}
