//! Removes the delay of the ACKs from the RTT, so that a flow yields only to a queue that its data
//! meets.
//!
//! The peer reports its clock at the arrival of the acknowledged packet. The clocks have an unknown
//! offset, so only the changes of the way back are known, and this module adds them up.
//!
//! Invariant: the sum stays between zero and the RTT's excess over its minimum. That cancels the
//! drift of the clocks whenever either queue is empty. It also bounds a false report, which can do
//! no more than assign real delay to the wrong direction.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::time::Time;
use crate::wire::Clock;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct ReverseQueue {
    /// The peer's clock in the ACK that is being handled.
    pub(super) arrival: Option<Clock>,
    /// The previous ACK's time on the way back, plus the offset of the clocks.
    way_back: Option<i32>,
    latest: Duration,
    /// The same, with the smoothing of the RTT.
    smoothed: Duration,
}

impl ReverseQueue {
    /// Measures the delay of an ACK, and returns its `rtt` without that.
    pub(super) fn correct(&mut self, now: Time, rtt: Duration, min_rtt: Duration) -> Duration {
        let way_back = self.arrival.map(|it| Clock::at(now).micros_since(it));
        let before = way_back.and_then(|it| self.way_back.replace(it));
        let change = way_back
            .zip(before)
            .map_or(0, |(new, old)| new.wrapping_sub(old));
        let size = Duration::from_micros(change.unsigned_abs().into());
        let sum = match change < 0 {
            true => self.latest.saturating_sub(size),
            false => self.latest.saturating_add(size),
        };
        self.latest = sum.min(rtt.saturating_sub(min_rtt));
        self.smoothed = self.smoothed - self.smoothed / 8 + self.latest / 8;
        rtt - self.latest
    }

    /// Returns the usual delay of an ACK, which the window must cover.
    pub(super) fn delay(&self) -> Duration {
        self.smoothed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIN_RTT: Duration = Duration::from_millis(40);

    /// Sends a packet through two queues, and returns the first as the sender sees it. All times are
    /// in milliseconds, and `clock` turns them into the peer's microseconds.
    fn seen(
        queue: &mut ReverseQueue,
        at: u64,
        [out, back]: [u64; 2],
        clock: impl Fn(u64) -> u64,
    ) -> u128 {
        queue.arrival = Some(Clock::at(Time::from_micros(clock(at + out))));
        let rtt = MIN_RTT + Duration::from_millis(out + back);
        (queue.correct(Time::from_millis(at) + rtt, rtt, MIN_RTT) - MIN_RTT).as_millis()
    }

    /// The clocks wrap around in these two hours. Each queue is empty once in ten seconds.
    #[test]
    fn queues_are_told_apart_although_the_clocks_drift() {
        for rate in [999, 1_000, 1_001] {
            let mut queue = ReverseQueue::default();
            for second in 0..7_200 {
                let queues = [second % 10 * 30, second % 7 * 50];
                let out = seen(&mut queue, second * 1_000, queues, |it| {
                    77_000_000 + it * rate
                });
                assert!(out.abs_diff(queues[0].into()) <= 10, "{out} of {queues:?}");
            }
        }
    }

    #[test]
    fn false_timestamps_cannot_invent_delay() {
        let mut queue = ReverseQueue::default();
        for at in 0..1_000 {
            assert!(seen(&mut queue, at, [30, 0], |it| it * it * 0x9e37_79b9) <= 30);
            assert!(queue.delay() <= Duration::from_millis(30));
        }
    }

    #[test]
    fn peer_without_timestamps_leaves_the_rtt_unchanged() {
        let rtt = MIN_RTT * 3;
        assert_eq!(
            ReverseQueue::default().correct(Time::ZERO, rtt, MIN_RTT),
            rtt
        );
    }
}
