//! Links whose capacity or delay follows a recording, which repeats when it ends.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use aqueduct_proto::time::Time;

/// The bytes that may leave the queue at each recorded time.
const SLOT_BYTES: u64 = 1_500;

/// The times at which a link may transmit, in ascending order. The last is the period.
#[derive(Clone, Debug)]
pub(crate) struct Capacity(Arc<[Duration]>);

impl Capacity {
    pub(super) fn new(times: Arc<[Duration]>) -> Self {
        let has_period = times.last().is_some_and(|it| !it.is_zero());
        assert!(
            has_period && times.is_sorted(),
            "recorded times must ascend, and end after zero"
        );
        Capacity(times)
    }

    fn period(&self) -> Duration {
        self.0[self.0.len() - 1]
    }

    /// Returns the time of a slot. Slots are numbered across repetitions.
    fn time_of(&self, slot: usize) -> Time {
        let repetitions = u32::try_from(slot / self.0.len()).unwrap_or(u32::MAX);
        Time::ZERO + self.period() * repetitions + self.0[slot % self.0.len()]
    }

    /// Returns the first slot after `now`.
    fn slot_after(&self, now: Time) -> usize {
        let (now, period) = (u128::from(now.as_nanos()), self.period().as_nanos());
        let repetitions = usize::try_from(now / period).expect("a simulation of usual length");
        repetitions * self.0.len() + self.0.partition_point(|it| it.as_nanos() <= now % period)
    }
}

/// The transmit queue of a link with a recorded capacity.
#[derive(Debug, Default)]
pub(super) struct SlotQueue {
    /// The departure time and size of each queued datagram.
    queued: VecDeque<(Time, u64)>,
    bytes: u64,
    /// The slot of the last datagram, and how many of its bytes are taken.
    last: (usize, u64),
}

impl SlotQueue {
    /// Returns the number of queued bytes.
    pub(super) fn bytes(&mut self, now: Time) -> u64 {
        while let Some((_, len)) = self.queued.front().filter(|(at, _)| *at <= now) {
            self.bytes -= len;
            self.queued.pop_front();
        }
        self.bytes
    }

    /// Enqueues a datagram, and returns when its last byte leaves.
    pub(super) fn enqueue(&mut self, now: Time, capacity: &Capacity, len: u64) -> Time {
        let (mut slot, mut taken) = match self.bytes(now) {
            0 => (capacity.slot_after(now), len),
            _ => (self.last.0, self.last.1 + len),
        };
        while taken > SLOT_BYTES {
            (slot, taken) = (slot + 1, taken - SLOT_BYTES);
        }
        let at = capacity.time_of(slot).max(now);
        self.last = (slot, taken);
        self.bytes += len;
        self.queued.push_back((at, len));
        at
    }
}

/// A delay for each interval of time.
#[derive(Clone, Debug)]
pub(crate) struct Delays {
    interval: Duration,
    delays: Arc<[Duration]>,
}

impl Delays {
    pub(super) fn new(interval: Duration, delays: Arc<[Duration]>) -> Self {
        assert!(
            !interval.is_zero() && !delays.is_empty(),
            "a recording needs an interval and at least one delay"
        );
        Delays { interval, delays }
    }

    pub(super) fn at(&self, now: Time) -> Duration {
        let index = u128::from(now.as_nanos()) / self.interval.as_nanos();
        self.delays[usize::try_from(index).unwrap_or(usize::MAX) % self.delays.len()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn datagrams_share_slots_and_the_recording_repeats() {
        let capacity = Capacity::new([2, 2, 10].map(Duration::from_millis).into());
        let mut queue = SlotQueue::default();
        let departures = [1_000; 6].map(|len| queue.enqueue(Time::ZERO, &capacity, len));
        assert_eq!(departures, [2, 2, 2, 10, 12, 12].map(Time::from_millis));
        assert_eq!(queue.bytes(Time::from_millis(10)), 2_000);
        // Unused slots are not saved up.
        let later = queue.enqueue(Time::from_millis(103), &capacity, 1);
        assert_eq!(later, Time::from_millis(110));
    }

    #[test]
    fn delays_repeat() {
        let ms = Duration::from_millis;
        let delays = Delays::new(ms(10), [ms(5), ms(70)].into());
        let seen = [0, 9, 10, 20].map(|at| delays.at(Time::from_millis(at)));
        assert_eq!(seen, [5, 5, 70, 5].map(ms));
    }
}
