//! Removes the delay of the ACKs from the RTT, so that a flow yields only to a queue that its data
//! meets.
//!
//! The peer reports its clock at the arrival of the acknowledged packet. The clocks have an unknown
//! offset, so only the changes of the way back are known, and this module adds them up.
//!
//! Invariant: the sum stays between zero and the RTT's excess over its minimum. That cancels the
//! drift of ordinary clocks whenever either queue is empty.
//!
//! A clock that is far too slow, or has stopped, would keep the sum at that upper limit and so hide
//! every queue. But it soon claims that the way back takes longer than the whole round trip. While
//! it does, all delay counts as that of the data.
//!
//! All delay also counts if the peer sends no timestamps. Timestamps that are forged to follow the
//! queue are not detected. A clock that is slow by up to 0.1% passes for a delay of the ACKs. While
//! a queue never empties, that can hide up to 60 ms more of it each minute.
//!
//! Test: `download_does_not_yield_to_the_queue_of_an_upload`.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::time::Time;
use crate::wire::Clock;

/// A clock that loses more than one part in this many is false.
const FALSE_DRIFT: u32 = 1_000;
/// After this long without a timestamp, the peer's clock may have stopped because its host slept.
const PAUSE: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct ReverseQueue {
    /// The previous ACK's time on the way back, plus the offset of the clocks.
    way_back: Option<i32>,
    /// When the last ACK with a timestamp arrived.
    stamped_at: Time,
    /// The sum without its upper limit, less the drift that is tolerated.
    claimed: Duration,
    /// The delay of the last ACK.
    latest: Duration,
    /// The same, with the smoothing of the RTT.
    smoothed: Duration,
}

impl ReverseQueue {
    /// Estimates how long this ACK was queued on the return path, and returns `rtt` less that time.
    /// `arrival` is the peer's clock in the ACK.
    pub(super) fn correct(
        &mut self,
        now: Time,
        arrival: Option<Clock>,
        rtt: Duration,
        min_rtt: Duration,
    ) -> Duration {
        let way_back = arrival.map(|it| Clock::at(now).micros_since(it));
        let before = way_back.and_then(|it| self.way_back.replace(it));
        let change = way_back
            .zip(before)
            .map_or(0, |(new, old)| new.wrapping_sub(old));
        let size = Duration::from_micros(change.unsigned_abs().into());
        let add = |sum: Duration| match change < 0 {
            true => sum.saturating_sub(size),
            false => sum.saturating_add(size),
        };
        let elapsed = way_back.map_or(Duration::ZERO, |_| {
            now - std::mem::replace(&mut self.stamped_at, now)
        });
        let sum = add(self.latest).min(rtt.saturating_sub(min_rtt));
        self.claimed = match elapsed > PAUSE {
            true => sum,
            false => add(self.claimed).saturating_sub(elapsed / FALSE_DRIFT),
        };
        self.latest = match self.claimed > rtt {
            true => Duration::ZERO,
            false => sum,
        };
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
        let arrival = Some(Clock::at(Time::from_micros(clock(at + out))));
        let rtt = MIN_RTT + Duration::from_millis(out + back);
        (queue.correct(Time::from_millis(at) + rtt, arrival, rtt, MIN_RTT) - MIN_RTT).as_millis()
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
    fn stopped_clock_hides_no_queue() {
        let mut queue = ReverseQueue::default();
        for at in 0..1_000 {
            assert!(seen(&mut queue, at, [30, 0], |_| 5) == 30 || at < 80);
        }
    }

    #[test]
    fn clock_that_stopped_during_a_pause_is_still_used() {
        let mut queue = ReverseQueue::default();
        seen(&mut queue, 0, [0, 0], |it| it * 1_000);
        queue.correct(Time::from_millis(59_900), None, MIN_RTT, MIN_RTT);
        let after_sleep = |it| (it - 59_000) * 1_000;
        seen(&mut queue, 60_000, [0, 0], after_sleep);
        assert_eq!(seen(&mut queue, 60_100, [10, 200], after_sleep), 10);
    }

    #[test]
    fn peer_without_timestamps_leaves_the_rtt_unchanged() {
        let rtt = MIN_RTT * 3;
        assert_eq!(
            ReverseQueue::default().correct(Time::ZERO, None, rtt, MIN_RTT),
            rtt
        );
    }
}
