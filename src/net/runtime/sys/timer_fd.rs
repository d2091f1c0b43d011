//! A timerfd in a shard's epoll set, so that polling needs no timeout (Linux).
//!
//! With a timeout, the kernel arms a timer at each sleep and cancels it at each wakeup, which costs
//! a virtual machine two VM exits. `epoll_wait` also counts in milliseconds, while the pacer needs
//! microseconds. This timer stays armed across sleeps, and tokio's reactor sees it too.

use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

use aqueduct_proto::time::Time;
use mio::unix::SourceFd;
use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{self, ClockId, Expiration, TimerFlags, TimerSetTimeFlags};

use super::{Interest, Registry, Token};

/// The timer's token. No socket uses it.
const TIMER: Token = Token(usize::MAX);
/// The longest timer duration, because `time_t` may have 32 bits. Later deadlines take several
/// steps.
const DURATION_MAX: Duration = Duration::from_secs(86_400);

/// The timer of one shard.
#[derive(Debug)]
pub(crate) struct TimerFd {
    timer: timerfd::TimerFd,
    /// The expiry time. If it is in the past, the timer has fired or is about to.
    at: Time,
}

impl TimerFd {
    pub(crate) fn new(registry: &Registry) -> io::Result<Self> {
        let flags = TimerFlags::TFD_NONBLOCK | TimerFlags::TFD_CLOEXEC;
        let timer = timerfd::TimerFd::new(ClockId::CLOCK_MONOTONIC, flags)?;
        let fd = timer.as_fd().as_raw_fd();
        registry.register(&mut SourceFd(&fd), TIMER, Interest::READABLE)?;
        Ok(TimerFd {
            timer,
            at: Time::ZERO,
        })
    }

    /// Ensures that an event occurs by `until`. Returns false if none will, as when that time has
    /// passed. `now` must have been read after the last poll for events.
    ///
    /// A timer that is armed for an earlier time is left alone, and fires once needlessly.
    /// Deadlines usually move later, so this saves a system call each time.
    pub(crate) fn set(&mut self, now: Time, until: Time) -> bool {
        if until <= now {
            return false;
        }
        if now < self.at && self.at <= until {
            return true;
        }
        let after = (until - now).min(DURATION_MAX);
        let once = Expiration::OneShot(TimeSpec::from_duration(after));
        let is_set = self.timer.set(once, TimerSetTimeFlags::empty()).is_ok();
        if is_set {
            self.at = now + after;
        }
        is_set
    }
}

#[cfg(test)]
mod tests {
    use mio::{Events, Poll};

    use super::*;
    use crate::runtime::sys::clock;

    #[test]
    fn timer_fires_at_earliest_deadline_and_rearms() {
        let (mut poll, mut events) = (Poll::new().unwrap(), Events::with_capacity(4));
        let mut timer = TimerFd::new(poll.registry()).unwrap();
        for _ in 0..3 {
            let now = clock::now();
            let soon = now + Duration::from_micros(300);
            assert!(!timer.set(now, now), "an expired deadline is not armed");
            assert!(timer.set(now, Time::MAX) && timer.set(now, soon) && timer.set(now, Time::MAX));
            assert_eq!(timer.at, soon);
            poll.poll(&mut events, None).unwrap();
            assert!(clock::now() >= soon);
        }
    }
}
