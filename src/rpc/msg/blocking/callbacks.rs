//! Runs the callbacks of `call_then` in order, where a slow one cannot delay any connection.

use std::collections::VecDeque;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::runtime::Runtime;
use super::threads::Work;

/// A queue of callbacks, which occupies a worker thread only while it has work. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Callbacks(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    queue: VecDeque<Work>,
    has_worker: bool,
}

impl Callbacks {
    /// Runs `callback` on a worker thread of `runtime`, after the earlier ones.
    pub(super) fn push(&self, runtime: &Runtime, callback: Work) {
        let mut state = self.lock();
        state.queue.push_back(callback);
        let had_worker = std::mem::replace(&mut state.has_worker, true);
        drop(state);
        if !had_worker {
            let callbacks = self.clone();
            runtime.run_on_worker(Box::new(move || callbacks.run()));
        }
    }

    fn run(&self) {
        while let Some(callback) = self.next() {
            // A panic ends only its callback. The panic hook has already reported it.
            let _ = catch_unwind(AssertUnwindSafe(callback));
        }
    }

    /// Returns the next callback. If there is none, the caller is no longer the queue's worker.
    fn next(&self) -> Option<Work> {
        let mut state = self.lock();
        let next = state.queue.pop_front();
        state.has_worker = next.is_some();
        next
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Callbacks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Callbacks").finish_non_exhaustive()
    }
}
