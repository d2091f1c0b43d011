//! [`Sleep`]: an async timer for systems without timerfd. It waits on a thread, because tokio's
//! time driver may be disabled.

use std::io;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::task::{Context, Poll, Waker};

use aqueduct_proto::time::Time;

use crate::runtime::sys::{clock, spawn};

/// A reusable timer.
#[derive(Debug, Default)]
pub(crate) struct Sleep {
    /// What the thread waits for. Dropping the sender ends it.
    timer: Option<(Time, Waker, Sender<()>)>,
}

impl Sleep {
    /// Returns `Ready` once `until` has passed.
    pub(crate) fn poll(&mut self, until: Time, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if until <= clock::now() {
            self.timer = None;
            return Poll::Ready(Ok(()));
        }
        let timer = self.timer.as_ref();
        if timer.is_none_or(|(at, waker, _)| *at != until || !waker.will_wake(cx.waker())) {
            let ((sender, cancelled), waker) = (mpsc::channel(), cx.waker().clone());
            spawn("aqueduct-timer".into(), move || {
                if cancelled.recv_timeout(until - clock::now()) == Err(RecvTimeoutError::Timeout) {
                    waker.wake();
                }
            })?;
            self.timer = Some((until, cx.waker().clone(), sender));
        }
        Poll::Pending
    }
}
