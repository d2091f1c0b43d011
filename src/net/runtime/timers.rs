//! Tracks a shard's deadlines, and ends the event loop's sleep in time for them.

mod deadlines;

use std::io;
use std::time::Duration;

use aqueduct_proto::config::BusyPoll;
use aqueduct_proto::endpoint::Handle;
use aqueduct_proto::time::Time;

use self::deadlines::Deadlines;
use super::sys::{Registry, TimerFd, clock};

pub(super) use deadlines::slot_index;

/// For how long after a call has blocked the background thread may busy-poll between its events. It
/// spans a secure handshake. A shard whose streams are all async or read directly thus never does.
const BUSY_POLL_FOR: Duration = Duration::from_millis(10);

/// A shard's deadlines, and the time at which its event loop will wake.
#[derive(Debug)]
pub(crate) struct Timers {
    deadlines: Deadlines,
    /// The deadline of the shard's own housekeeping.
    housekeeping: Option<Time>,
    /// The end of the loop's current sleep, or `Time::ZERO` while it is awake.
    asleep_until: Time,
    timer: TimerFd,
    /// The mode of the last call that has blocked on the loop, and until when it applies.
    busy_poll: (BusyPoll, Time),
}

impl Timers {
    pub(crate) fn new(registry: &Registry) -> io::Result<Self> {
        Ok(Timers {
            deadlines: Deadlines::default(),
            housekeeping: None,
            asleep_until: Time::ZERO,
            timer: TimerFd::new(registry)?,
            busy_poll: (BusyPoll::Off, Time::ZERO),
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

    /// Returns how the background thread busy-polls before it sleeps.
    pub(crate) fn busy_poll(&self, now: Time) -> BusyPoll {
        match self.busy_poll {
            (mode, until) if now < until => mode,
            _ => BusyPoll::Off,
        }
    }

    /// Records that a thread waits for the loop, in a call with this mode.
    pub(crate) fn on_blocked(&mut self, mode: BusyPoll, now: Time) {
        self.busy_poll = (mode, now + BUSY_POLL_FOR);
    }

    /// Returns the next deadline of a connection or of housekeeping.
    pub(crate) fn earliest(&self) -> Option<Time> {
        let deadlines = [self.deadlines.earliest(), self.housekeeping];
        deadlines.into_iter().flatten().min()
    }

    /// Records that the loop is about to sleep, and arms the timer for its next deadline. If that
    /// fails, returns the timeout that the poll must use instead.
    pub(crate) fn sleep(&mut self, now: Time) -> Option<Duration> {
        let until = self.earliest().unwrap_or(Time::MAX);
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
        self.earliest().is_some_and(|at| at <= now)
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
    fn loop_busy_polls_only_shortly_after_a_call_has_blocked() {
        let mut timers = Timers::new(Poll::new().unwrap().registry()).unwrap();
        let now = Time::from_millis(1);
        assert_eq!(timers.busy_poll(now), BusyPoll::Off);
        for mode in [BusyPoll::Adaptive, BusyPoll::Off] {
            timers.on_blocked(mode, now);
            assert_eq!(timers.busy_poll(now + BUSY_POLL_FOR / 2), mode);
            assert_eq!(timers.busy_poll(now + BUSY_POLL_FOR), BusyPoll::Off);
        }
    }

    #[test]
    fn setting_distant_deadline_does_not_cancel_expired_timer_event() {
        let (mut poll, mut events) = (Poll::new().unwrap(), Events::with_capacity(4));
        let mut timers = Timers::new(poll.registry()).unwrap();
        let (now, hour) = (clock::now(), Duration::from_secs(3_600));
        let limit = now + Duration::from_micros(100);
        timers.set_housekeeping(Some(limit));
        assert_eq!(timers.sleep(now), None);
        while clock::now() <= limit {}
        assert!(!timers.set_housekeeping(Some(now + hour)));
        poll.poll(&mut events, Some(hour / 360)).unwrap();
        assert!(!events.is_empty());
    }
}
