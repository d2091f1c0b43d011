//! The transmit queue of a rate-limited link.

use std::collections::VecDeque;
use std::time::Duration;

use aqueduct_proto::time::Time;

const BIT_NANOS_IN_A_BYTE: u128 = 8_000_000_000;

/// A queue represented by the time at which it empties. This is enough because a datagram's
/// departure time is fixed when it is enqueued.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// When the last queued bit is transmitted.
    busy_until: Time,
    /// For data queued before a rate change: when its transmission ends, and the old rate in bits
    /// per second.
    earlier: VecDeque<(Time, u64)>,
}

impl Backlog {
    /// Records a rate change. `old` is the previous rate, at which the data that is already queued
    /// is still sent.
    pub(super) fn on_change(&mut self, old: u64) {
        if self
            .earlier
            .back()
            .is_none_or(|(until, _)| *until < self.busy_until)
        {
            self.earlier.push_back((self.busy_until, old));
        }
    }

    /// Returns the number of queued bytes, rounded up. `rate` is the current rate.
    pub(super) fn bytes(&mut self, now: Time, rate: u64) -> u128 {
        while self.earlier.front().is_some_and(|(until, _)| *until <= now) {
            self.earlier.pop_front();
        }
        let mut from = now;
        let mut bit_nanos = 0;
        for (until, rate) in self
            .earlier
            .iter()
            .copied()
            .chain([(self.busy_until, rate)])
        {
            bit_nanos += (until - from).as_nanos() * u128::from(rate);
            from = from.max(until);
        }
        bit_nanos.div_ceil(BIT_NANOS_IN_A_BYTE)
    }

    /// Enqueues a datagram that takes `time` to transmit, and returns when its transmission ends.
    pub(super) fn enqueue(&mut self, now: Time, time: Duration) -> Time {
        self.busy_until = self.busy_until.max(now) + time;
        self.busy_until
    }
}
