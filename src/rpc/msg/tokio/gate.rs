//! Runs a limited number of handlers as tasks, with a bounded queue that is fair to all
//! connections.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::FutureExt;

use crate::msg::fair::Fair;

/// A unit of work for a handler task.
pub(super) trait Job: Send + 'static {
    fn run(self) -> impl Future<Output = ()> + Send;
}

/// Limits the number of jobs that run concurrently.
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

    /// Queues a connection's job to run in the current runtime. Returns a rejected job if there is
    /// no capacity, which may be this one or an earlier one of another connection.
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

    /// Spawns a task for each job. The lock must not be held, because a runtime that is shutting
    /// down drops the task at once, and releasing its slot takes the lock.
    fn spawn(self: &Arc<Self>, begun: Vec<(u64, J)>) {
        for (of, job) in begun {
            let gate = self.clone();
            tokio::spawn(Place { gate, of: Some(of) }.work(job));
        }
    }

    /// Drops the queued jobs. Running jobs finish normally.
    pub(super) fn stop(&self) {
        let mut state = self.lock();
        state.has_stopped = true;
        let jobs = state.fair.clear();
        drop(state);
        drop(jobs);
    }
}

impl<J> State<J> {
    /// Assigns slots to queued jobs, and returns those jobs.
    fn begin(&mut self) -> Vec<(u64, J)> {
        std::iter::from_fn(|| self.fair.begin()).collect()
    }
}

impl<J> Gate<J> {
    fn lock(&self) -> MutexGuard<'_, State<J>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A handler slot, with the connection whose job holds it. Dropping it frees the slot.
struct Place<J> {
    gate: Arc<Gate<J>>,
    of: Option<u64>,
}

impl<J: Job> Place<J> {
    async fn work(mut self, first: J) {
        let mut job = Some(first);
        while let Some(current) = job {
            // A panic ends only the job. The panic hook has already reported it.
            let _ = AssertUnwindSafe(Box::pin(current.run()))
                .catch_unwind()
                .await;
            job = self.next();
        }
    }

    /// Returns the next job for this task. If there is none, the slot is freed under the same lock,
    /// so that no job is left waiting for it.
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
