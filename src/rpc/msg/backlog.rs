//! Keeps the handlers useful when the wait for one reaches the callers' timeout.
//!
//! Skipping expired calls is not enough, because the next call is then about to expire, and so every
//! response comes too late. Once the queue has made a call miss its deadline, calls that have too
//! little time left for a usual handler are therefore refused, until the queue has emptied. A burst in
//! which no call misses its deadline is served whole, and the order of calls never changes.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Under overload, a call needs at least the missed timeout divided by this. That leaves time for the
/// round trip, which the caller's timeout includes.
const TIMEOUT_DIVISOR: u32 = 8;
/// The usual time of a handler is a mean over this many timeouts of work, so that one call is a small
/// part of it.
const TIMEOUTS_AVERAGED: u32 = 4;

/// The state of a server's queue. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Backlog(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    waiting: usize,
    /// The longest timeout that the queue has made a call miss, or zero without overload.
    missed: Duration,
    handler: HandlerTime,
}

/// The moving mean of the time that a handler takes. Each call weighs as much as it has run, because
/// a few slow calls among many quick ones can take most of the capacity.
#[derive(Default)]
struct HandlerTime {
    usual: Duration,
    weight: Duration,
}

impl HandlerTime {
    fn record(&mut self, ran: Duration, timeout: Duration) {
        let ran = ran.min(timeout);
        if !ran.is_zero() {
            self.weight = (self.weight + ran).min(timeout * TIMEOUTS_AVERAGED);
            let part = ran.div_duration_f64(self.weight);
            self.usual = self.usual.mul_f64(1.0 - part) + ran.mul_f64(part);
        }
    }

    /// Returns the time to allow for a handler. It is twice the mean, because times vary, and a
    /// handler that stops at its deadline would have needed longer.
    fn needed(&self) -> Duration {
        self.usual * 2
    }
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
    fn timeout(self) -> Duration {
        self.waited + self.left
    }

    /// Whether the queue took most of the timeout. Other calls neither show overload nor are refused.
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
        let state = self.lock();
        let (least, most) = (state.missed / TIMEOUT_DIVISOR, state.missed / 2);
        timing.is_delayed() && timing.left < state.handler.needed().clamp(least, most)
    }

    /// Records that a call has ended after this time in its handler.
    pub(super) fn on_end(&self, timing: Timing, ran: Duration) {
        let mut state = self.lock();
        // A call that had time for a usual handler has missed its deadline by its own fault.
        let is_victim = timing.is_delayed() && timing.left <= ran.min(state.handler.needed());
        if is_victim && state.waiting > 0 {
            state.missed = state.missed.max(timing.timeout());
        }
        state.handler.record(ran, timing.timeout());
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
            state.missed = Duration::ZERO;
        }
    }
}
