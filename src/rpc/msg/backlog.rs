//! Keeps the handlers useful when the wait for one reaches the callers' timeout.
//!
//! Skipping expired calls is not enough, because the next call is then about to expire, and so every
//! response comes too late. A call that misses its deadline after a long wait therefore sets a
//! *margin*, and calls with less time left are refused until the queue has emptied. A burst in which
//! no call misses its deadline is served whole, and the order of calls never changes.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The margin is at least the timeout of the call that missed, divided by this. That leaves time for
/// the round trip, which the caller's timeout includes.
const TIMEOUT_DIVISOR: u32 = 8;

/// The state of a server's queue. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Backlog(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    waiting: usize,
    margin: Duration,
}

/// Counts a job as waiting until it is dropped.
pub(super) struct Queued(Backlog);

/// How a call's timeout was divided when it reached a handler.
#[derive(Clone, Copy)]
pub(super) struct Timing {
    pub(super) waited: Duration,
    pub(super) left: Duration,
}

impl Timing {
    /// Whether the queue took most of the timeout. Other calls neither set the margin nor are refused.
    fn is_delayed(self) -> bool {
        self.waited > self.left
    }
}

impl Backlog {
    pub(super) fn enter(&self) -> Queued {
        self.lock().waiting += 1;
        Queued(self.clone())
    }

    /// Returns whether a call should leave its handler to one that has more time left.
    pub(super) fn is_too_late(&self, timing: Timing) -> bool {
        timing.is_delayed() && timing.left < self.lock().margin
    }

    /// Records that a call has ended after this time in its handler.
    pub(super) fn on_end(&self, timing: Timing, ran: Duration) {
        if !timing.is_delayed() || ran < timing.left {
            return;
        }
        let mut state = self.lock();
        if state.waiting > 0 {
            // A handler that stops at the deadline would have needed longer, so double its time.
            let timeout = timing.waited + timing.left;
            let margin = (ran * 2).clamp(timeout / TIMEOUT_DIVISOR, timeout / 2);
            state.margin = state.margin.max(margin);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Queued {
    pub(super) fn leave(self) -> Backlog {
        self.0.clone()
    }
}

impl Drop for Queued {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.waiting -= 1;
        if state.waiting == 0 {
            state.margin = Duration::ZERO;
        }
    }
}
