//! [`Gate`]: handlers as tasks, up to a bound, fair to all connections, with a bounded queue before them.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::FutureExt;

use crate::msg::fair::Fair;

/// What a task does.
pub(super) trait Job: Send + 'static {
    fn run(self) -> impl Future<Output = ()> + Send;
}

/// Lets so many jobs run at once.
pub(super) struct Gate<J> {
    state: Mutex<State<J>>,
}

struct State<J> {
    fair: Fair<J>,
    has_stopped: bool,
}

impl<J: Job> Gate<J> {
    pub(super) fn new(running_max: usize, waiting_max: usize) -> Arc<Self> {
        let state = State {
            fair: Fair::new(running_max, waiting_max),
            has_stopped: false,
        };
        Arc::new(Gate {
            state: Mutex::new(state),
        })
    }

    /// Runs a job of a connection in this runtime as soon as there is a place for it. Gives back one for which there is none: this,
    /// or another's that waited.
    pub(super) fn run(self: &Arc<Self>, of: u64, job: J) -> Option<J> {
        let mut state = self.lock();
        if state.has_stopped {
            return Some(job);
        }
        state.fair.push(of, job);
        let begun = state.begin();
        let refused = state.fair.trim();
        drop(state);
        self.spawn(begun);
        refused
    }

    /// Not under the lock: a runtime that shuts down drops the task at once, and with it its place.
    fn spawn(self: &Arc<Self>, begun: Vec<(u64, J)>) {
        for (of, job) in begun {
            let gate = self.clone();
            tokio::spawn(Place { gate, of: Some(of) }.work(job));
        }
    }

    /// What waits is dropped; what runs ends by itself.
    pub(super) fn stop(&self) {
        let mut state = self.lock();
        state.has_stopped = true;
        let jobs = state.fair.clear();
        drop(state);
        drop(jobs);
    }
}

impl<J> State<J> {
    /// Gives places to jobs.
    fn begin(&mut self) -> Vec<(u64, J)> {
        std::iter::from_fn(|| self.fair.begin()).collect()
    }
}

impl<J> Gate<J> {
    fn lock(&self) -> MutexGuard<'_, State<J>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One of the places, and whose job has it; it is free again when it is dropped.
struct Place<J> {
    gate: Arc<Gate<J>>,
    of: Option<u64>,
}

impl<J: Job> Place<J> {
    async fn work(mut self, first: J) {
        let mut job = Some(first);
        while let Some(current) = job {
            // A panic ends the job and nothing else; the hook has told of it.
            let _ = AssertUnwindSafe(Box::pin(current.run()))
                .catch_unwind()
                .await;
            job = self.next();
        }
    }

    /// The next job that may run; if there is none, the place is given up in the same moment, so that nobody begins to wait for it.
    fn next(&mut self) -> Option<J> {
        let mut state = self.gate.lock();
        state.fair.end(self.of.take()?);
        let (of, job) = state.fair.begin()?;
        self.of = Some(of);
        let others = state.begin();
        drop(state);
        self.gate.spawn(others);
        Some(job)
    }
}

impl<J> Drop for Place<J> {
    fn drop(&mut self) {
        if let Some(of) = self.of {
            self.gate.lock().fair.end(of);
        }
    }
}
