//! [`Sleep`]: an async timer built on timerfd, which works without tokio's time driver.

use std::io;
use std::os::fd::OwnedFd;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use aqueduct_proto::time::Time;
use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::runtime::Handle;

use crate::runtime::sys::clock;

/// The shortest timer duration, because a duration of zero would disarm the timer.
const DURATION_MIN: Duration = Duration::from_nanos(1);

/// A reusable timer.
#[derive(Debug, Default)]
pub(crate) struct Sleep {
    timer: Option<(Time, AsyncFd<OwnedFd>)>,
}

impl Sleep {
    /// Returns `Ready` once `until` has passed. Outside a runtime, no wakeup is scheduled for that
    /// time.
    pub(crate) fn poll(&mut self, until: Time, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if until <= clock::now() {
            self.timer = None;
            return Poll::Ready(Ok(()));
        }
        if Handle::try_current().is_err() {
            return Poll::Pending;
        }
        if self.timer.as_ref().is_none_or(|(at, _)| *at != until) {
            self.timer = Some((until, timer_at(until)?));
        }
        let Some((_, timer)) = &self.timer else {
            return Poll::Pending;
        };
        // The timer fires only once and never early, so readiness means that the time has come.
        ready!(timer.poll_read_ready(cx))?.retain_ready();
        self.timer = None;
        Poll::Ready(Ok(()))
    }
}

#[expect(
    deprecated,
    reason = "the replacement is unsafe, and an owned descriptor already meets its contract"
)]
fn timer_at(until: Time) -> io::Result<AsyncFd<OwnedFd>> {
    let flags = TimerFlags::TFD_NONBLOCK | TimerFlags::TFD_CLOEXEC;
    let timer = TimerFd::new(ClockId::CLOCK_MONOTONIC, flags)?;
    let after = TimeSpec::from_duration((until - clock::now()).max(DURATION_MIN));
    timer.set(Expiration::OneShot(after), TimerSetTimeFlags::empty())?;
    AsyncFd::with_interest(timer.into(), Interest::READABLE)
}
