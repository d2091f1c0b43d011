//! Tracks a shard's deadlines, and ends the event loop's sleep in time for them.

mod deadlines;

use std::io;
use std::time::Duration;

use aqueduct_proto::endpoint::Handle;
use aqueduct_proto::time::Time;

use self::deadlines::Deadlines;
use super::sys::{Registry, TimerFd, clock};

pub(super) use deadlines::slot_index;

/// A shard's deadlines, and the time at which its event loop will wake.
#[derive(Debug)]
pub(crate) struct Timers {
    deadlines: Deadlines,
    /// The deadline of the shard's own housekeeping.
    housekeeping: Option<Time>,
    /// The end of the loop's current sleep, or `Time::ZERO` while it is awake.
    asleep_until: Time,
    timer: TimerFd,
}

impl Timers {
    pub(crate) fn new(registry: &Registry) -> io::Result<Self> {
        Ok(Timers {
            deadlines: Deadlines::default(),
            housekeeping: None,
            asleep_until: Time::ZERO,
            timer: TimerFd::new(registry)?,
        })
    }

    /// Sets a connection's deadline. Returns true if the caller must wake the loop.
    #[inline]
    pub(crate) fn set(&mut self, handle: Handle, at: Option<Time>) -> bool {
        self.deadlines.set(handle, at);
        at.is_some_and(|at| self.shorten_sleep(at))
    }

    /// Sets the housekeeping deadline. Returns true if the caller must wake the loop.
    pub(super) fn set_housekeeping(&mut self, at: Option<Time>) -> bool {
        self.housekeeping = at;
        at.is_some_and(|at| self.shorten_sleep(at))
    }

    /// Removes the deadline of a closed connection.
    pub(super) fn remove(&mut self, handle: Handle) {
        self.deadlines.remove(handle);
    }

    /// Removes and returns the next connection whose deadline has expired.
    pub(crate) fn pop_due(&mut self, now: Time) -> Option<Handle> {
        self.deadlines.pop_due(now)
    }

    /// Records that the loop is about to sleep, and returns its next deadline, if any.
    pub(crate) fn sleep(&mut self) -> Option<Time> {
        let next = match (self.deadlines.earliest(), self.housekeeping) {
            (Some(deadline), Some(housekeeping)) => Some(deadline.min(housekeeping)),
            (deadline, housekeeping) => deadline.or(housekeeping),
        };
        self.asleep_until = next.unwrap_or(Time::MAX);
        next
    }

    /// Arms the timer for the end of the sleep, or for `limit` if that is earlier. If the timer
    /// cannot be armed, returns the timeout that the poll must use instead.
    pub(crate) fn arm(&mut self, now: Time, limit: Option<Time>) -> Option<Duration> {
        let until = self.asleep_until.min(limit.unwrap_or(Time::MAX));
        // Record the armed time. Otherwise a new deadline after `limit` would set the timer again,
        // which could discard an expiry that the loop has not yet seen.
        self.asleep_until = until;
        (until != Time::MAX && !self.timer.set(now, until)).then(|| until - now)
    }

    /// Records that the loop is awake. It checks all deadlines before it sleeps again.
    pub(crate) fn awake(&mut self) {
        self.asleep_until = Time::ZERO;
    }

    pub(crate) fn is_housekeeping_due(&self, now: Time) -> bool {
        self.housekeeping.is_some_and(|at| at <= now)
    }

    /// Returns false if neither a connection's deadline nor housekeeping is due.
    pub(crate) fn is_any_due(&self, now: Time) -> bool {
        self.is_housekeeping_due(now) || self.deadlines.earliest().is_some_and(|at| at <= now)
    }

    /// Shortens the loop's sleep to end by `at`. Returns true if that requires waking it.
    #[inline]
    fn shorten_sleep(&mut self, at: Time) -> bool {
        if at >= self.asleep_until {
            return false;
        }
        self.asleep_until = at;
        !self.timer.set(clock::now(), at)
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use mio::{Events, Poll};

    use super::*;

    #[test]
    fn setting_distant_deadline_does_not_cancel_expired_timer_event() {
        let (mut poll, mut events) = (Poll::new().unwrap(), Events::with_capacity(4));
        let mut timers = Timers::new(poll.registry()).unwrap();
        let (now, hour) = (clock::now(), Duration::from_secs(3_600));
        let limit = now + Duration::from_micros(100);
        assert_eq!((timers.sleep(), timers.arm(now, Some(limit))), (None, None));
        while clock::now() <= limit {}
        assert!(!timers.set_housekeeping(Some(now + hour)));
        poll.poll(&mut events, Some(hour / 360)).unwrap();
        assert!(!events.is_empty());
    }
}
