//! The worker threads, which run the application's blocking code.
//!
//! A thread inherits its signal mask, network namespace and priority from the thread that starts it.
//! Work may come from any thread that drives a stream, so only the runtime's thread starts workers.
//! tokio's `spawn_blocking` would start them on the spot.

use std::collections::VecDeque;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use tokio::runtime::Handle;

/// How long a thread may be idle before it exits.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait after the system has refused to start a thread.
const START_RETRY_DELAY: Duration = Duration::from_millis(100);

pub(super) type Work = Box<dyn FnOnce() + Send>;

/// A pool of threads that grows on demand.
pub(super) struct Threads {
    runtime: Handle,
    count_max: usize,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    queue: VecDeque<Work>,
    /// The number of threads, including those that are about to start.
    count: usize,
    idle: usize,
    has_stopped: bool,
}

impl Threads {
    pub(super) fn new(runtime: Handle, count_max: usize) -> Arc<Self> {
        Arc::new(Threads {
            runtime,
            count_max,
            state: Mutex::default(),
            changed: Condvar::new(),
        })
    }

    /// Runs `work` on an idle thread, or on a new one if the limit allows.
    pub(super) fn run(self: &Arc<Self>, work: Work) {
        let mut state = self.lock();
        state.queue.push_back(work);
        let needs_thread = state.queue.len() > state.idle && state.count < self.count_max;
        state.count += usize::from(needs_thread);
        drop(state);
        if needs_thread {
            self.runtime.spawn(self.clone().start_thread());
        } else {
            self.changed.notify_one();
        }
    }

    /// Lets each thread exit as soon as no work is left.
    pub(super) fn stop(&self) {
        self.lock().has_stopped = true;
        self.changed.notify_all();
    }

    /// Starts a thread. If the system refuses, tries again for as long as work is waiting.
    async fn start_thread(self: Arc<Self>) {
        loop {
            let threads = self.clone();
            let builder = thread::Builder::new().name("aqueduct-msg-worker".to_owned());
            if builder.spawn(move || threads.work()).is_ok() {
                return;
            }
            tokio::time::sleep(START_RETRY_DELAY).await;
            let mut state = self.lock();
            if state.queue.is_empty() {
                state.count -= 1;
                return;
            }
        }
    }

    fn work(&self) {
        while let Some(work) = self.next() {
            // A panic ends only this work. The panic hook has already reported it.
            let _ = catch_unwind(AssertUnwindSafe(work));
        }
    }

    /// Waits for work. If none comes, the caller no longer counts as a thread of the pool.
    fn next(&self) -> Option<Work> {
        let mut state = self.lock();
        state.idle += 1;
        let is_idle = |state: &mut State| state.queue.is_empty() && !state.has_stopped;
        let waited = self
            .changed
            .wait_timeout_while(state, IDLE_TIMEOUT, is_idle);
        let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        state.idle -= 1;
        let work = state.queue.pop_front();
        state.count -= usize::from(work.is_none());
        work
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Threads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Threads")
            .field("count", &self.lock().count)
            .finish_non_exhaustive()
    }
}
