//! [`Backlog`]: what waits before a link with a rate.

use std::collections::VecDeque;
use std::time::Duration;

use aqueduct_proto::time::Time;

const BIT_NANOS_IN_A_BYTE: u128 = 8_000_000_000;

/// What waits, as the time that it takes: when a datagram leaves is certain as soon as it is there.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// When the last bit leaves.
    busy_until: Time,
    /// What came before the rate changed: until when it leaves, and at how many bits a second.
    earlier: VecDeque<(Time, u64)>,
}

impl Backlog {
    /// The rate is another from now on; what waits still leaves at `old`.
    pub(super) fn on_change(&mut self, old: u64) {
        if self
            .earlier
            .back()
            .is_none_or(|(until, _)| *until < self.busy_until)
        {
            self.earlier.push_back((self.busy_until, old));
        }
    }

    /// Bytes that wait, begun ones included; `rate` is the present one.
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

    /// A datagram takes its place behind all others, and `time` to be sent; when its last bit leaves.
    pub(super) fn take(&mut self, now: Time, time: Duration) -> Time {
        self.busy_until = self.busy_until.max(now) + time;
        self.busy_until
    }
}
