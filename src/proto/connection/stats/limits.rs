//! Measures how long each limit blocks the sender, to explain why a transfer is not faster.
//!
//! The sender's lifetime is divided into intervals, each with the limit that applied:
//!
//! ```text
//!   opened                                              FIN acknowledged, or closed
//!   |--busy--|--application--|--cwnd--|--window--|--cwnd--|--application--|
//! ```
//!
//! Invariant: every nanosecond of that lifetime belongs to exactly one interval.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::recovery::Limit;
use crate::time::{Nanos, Time};

/// How long each limit has blocked the sender.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(in crate::connection) struct Spent<T = Duration> {
    /// The sender's whole lifetime. The part that the other fields do not cover was spent sending,
    /// or waiting for the socket or for path validation.
    pub total: T,
    /// Time with no data to send.
    pub application: T,
    /// Time blocked by the peer's receive window.
    pub window: T,
    /// Time blocked by the congestion window.
    pub cwnd: T,
    /// Time blocked by the pacer.
    pub pacing: T,
}

/// Accumulates the time that one sender spends under each limit.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Limits {
    /// When the current limit began. It is `None` before the connection opens and after sending
    /// ends.
    since: Option<Time>,
    /// The current limit, or `None` while the sender is not blocked.
    limit: Option<Limit>,
    spent: Spent<Nanos>,
}

impl Limits {
    /// Records that `limit` applies from `now` on. The first call starts the measurement.
    #[inline]
    pub(super) fn record(&mut self, now: Time, limit: Option<Limit>) {
        if self.since.is_some() && self.limit == limit {
            return;
        }
        self.close_interval(now);
        self.since = Some(now);
        self.limit = limit;
    }

    /// Stops the measurement, because the sender has finished.
    pub(super) fn end(&mut self, now: Time) {
        self.close_interval(now);
        self.since = None;
    }

    /// Returns what currently limits the sender.
    pub(super) fn current(&self) -> Option<Limit> {
        self.limit.filter(|_| self.since.is_some())
    }

    /// Returns the totals up to `now`.
    pub(super) fn spent(&self, now: Time) -> Spent {
        let mut ended = *self;
        ended.close_interval(now);
        Spent {
            total: ended.spent.total.duration(),
            application: ended.spent.application.duration(),
            window: ended.spent.window.duration(),
            cwnd: ended.spent.cwnd.duration(),
            pacing: ended.spent.pacing.duration(),
        }
    }

    /// Adds the current interval, which ends at `now`, to the totals.
    #[inline]
    fn close_interval(&mut self, now: Time) {
        let Some(time) = self.since.map(|since| now.since(since)) else {
            return;
        };
        self.spent.total = self.spent.total + time;
        let part = match self.limit {
            Some(Limit::Application) => &mut self.spent.application,
            Some(Limit::Window) => &mut self.spent.window,
            Some(Limit::Cwnd) => &mut self.spent.cwnd,
            Some(Limit::Pacing) => &mut self.spent.pacing,
            None => return,
        };
        *part = *part + time;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Time {
        Time::from_millis(millis)
    }

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn elapsed_time_is_attributed_to_what_limits_the_sender() {
        let mut limits = Limits::default();
        assert_eq!(
            limits.spent(at(500)),
            Spent::default(),
            "the measurement has not started"
        );
        limits.record(at(1_000), None);
        limits.record(at(1_001), Some(Limit::Application));
        limits.record(at(1_011), Some(Limit::Cwnd));
        limits.record(at(1_111), Some(Limit::Application));
        limits.record(at(1_113), Some(Limit::Window));
        limits.record(at(2_113), Some(Limit::Pacing));
        let expected = Spent {
            total: ms(1_120),
            application: ms(12),
            window: ms(1_000),
            cwnd: ms(100),
            pacing: ms(7),
        };
        assert_eq!(limits.spent(at(2_120)), expected);
        limits.end(at(2_120));
        limits.end(at(9_000));
        assert_eq!(
            limits.spent(at(9_000)),
            expected,
            "the measurement has ended"
        );
    }

    #[test]
    fn intervals_sum_to_total_time() {
        let kinds = [
            None,
            Some(Limit::Application),
            Some(Limit::Window),
            Some(Limit::Cwnd),
            Some(Limit::Pacing),
        ];
        let mut limits = Limits::default();
        let (mut now, mut expected) = (Time::from_nanos(77), [0_u64; 5]);
        limits.record(now, None);
        let mut kind = 0;
        for step in 0..10_000_u64 {
            // Switch between the sender's limits irregularly, at intervals of 0 to 12 nanoseconds.
            let nanos = step * step % 13;
            expected[kind] += nanos;
            now += Duration::from_nanos(nanos);
            kind = usize::try_from(step * 7 % 31 % 5).unwrap();
            limits.record(now, kinds[kind]);
        }
        let spent = limits.spent(now);
        let parts = [spent.application, spent.window, spent.cwnd, spent.pacing];
        let parts = parts.map(|part| u64::try_from(part.as_nanos()).unwrap());
        assert_eq!(parts, expected[1..]);
        let total = u64::try_from(spent.total.as_nanos()).unwrap();
        assert_eq!(total, expected.iter().sum::<u64>());
    }
}
