//! Runs a limited number of handlers, with a bounded queue that is fair to all connections.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::FutureExt;

use super::spawn::SpawnWorker;
use crate::msg::scheduler::Scheduler;

/// A unit of work for a worker.
pub(super) trait Job: Send + 'static {
    fn run(self) -> impl Future<Output = ()> + Send;
}

/// Limits the number of jobs that run concurrently.
pub(super) struct Workers<J> {
    state: Mutex<State<J>>,
    spawn: SpawnWorker,
}

struct State<J> {
    scheduler: Scheduler<J>,
    has_stopped: bool,
}

impl<J: Job> Workers<J> {
    pub(super) fn new(running_max: usize, waiting_max: usize, spawn: SpawnWorker) -> Arc<Self> {
        let state = State {
            scheduler: Scheduler::new(running_max, waiting_max),
            has_stopped: false,
        };
        Arc::new(Workers {
            state: Mutex::new(state),
            spawn,
        })
    }

    /// Queues a connection's job to run in the current runtime. If the queue overflows, returns the
    /// rejected job, which is either `job` or a queued job of another connection.
    pub(super) fn run(self: &Arc<Self>, connection: u64, job: J) -> Option<J> {
        let mut state = self.lock();
        if state.has_stopped {
            return Some(job);
        }
        state.scheduler.push(connection, job);
        let ready = state.begin();
        let refused = state.scheduler.trim();
        drop(state);
        self.spawn(ready);
        refused
    }

    /// Spawns a worker for each job. The lock must not be held, because a runtime that is shutting
    /// down drops the worker at once, and releasing its slot takes the lock.
    fn spawn(self: &Arc<Self>, ready: Vec<(u64, J)>) {
        for (connection, job) in ready {
            let permit = Permit {
                workers: self.clone(),
                connection: Some(connection),
            };
            (self.spawn)(Box::pin(permit.work(job)));
        }
    }

    /// Drops the queued jobs. Running jobs finish normally.
    pub(super) fn stop(&self) {
        let mut state = self.lock();
        state.has_stopped = true;
        let jobs = state.scheduler.clear();
        drop(state);
        drop(jobs);
    }
}

impl<J> State<J> {
    /// Assigns slots to queued jobs, and returns those jobs.
    fn begin(&mut self) -> Vec<(u64, J)> {
        std::iter::from_fn(|| self.scheduler.begin()).collect()
    }
}

impl<J> Workers<J> {
    fn lock(&self) -> MutexGuard<'_, State<J>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A handler slot, with the connection whose job holds it. Dropping it frees the slot.
struct Permit<J> {
    workers: Arc<Workers<J>>,
    connection: Option<u64>,
}

impl<J: Job> Permit<J> {
    async fn work(mut self, first: J) {
        let mut job = Some(first);
        while let Some(current) = job {
            // A panic ends only the job. The panic hook has already reported it.
            let _ = AssertUnwindSafe(current.run()).catch_unwind().await;
            job = self.next();
        }
    }

    /// Returns the next job for this worker. If there is none, frees the handler slot before
    /// unlocking. Otherwise a job queued in between could wait for the slot with no worker to start
    /// it.
    fn next(&mut self) -> Option<J> {
        let mut state = self.workers.lock();
        state.scheduler.end(self.connection.take()?);
        let (connection, job) = state.scheduler.begin()?;
        self.connection = Some(connection);
        let others = state.begin();
        drop(state);
        self.workers.spawn(others);
        Some(job)
    }
}

impl<J> Drop for Permit<J> {
    fn drop(&mut self) {
        if let Some(connection) = self.connection {
            self.workers.lock().scheduler.end(connection);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::BoxFuture;
    use std::sync::mpsc;

    impl<F: FnOnce() + Send + 'static> Job for F {
        async fn run(self) {
            self();
        }
    }

    /// The jobs of these tests block instead of waiting, so one poll completes a worker.
    fn on_thread(worker: BoxFuture<'static, ()>) {
        std::thread::spawn(|| worker.now_or_never().expect("no job waits"));
    }

    #[test]
    fn jobs_beyond_the_queue_limit_are_rejected() {
        let workers = Workers::new(3, 3, Box::new(on_thread));
        let (release, released) = mpsc::channel::<()>();
        let released = Arc::new(Mutex::new(released));
        let (sender, began) = mpsc::channel();
        let job = || {
            let (sender, released) = (sender.clone(), released.clone());
            move || {
                sender.send(()).expect("the test holds the receiver");
                // Block until the test drops the sender.
                let _ = released.lock().map(|released| released.recv());
            }
        };
        for connection in [1, 1, 2] {
            assert!(workers.run(connection, job()).is_none());
            began.recv().expect("a thread for each");
        }
        let taken = (0..10).filter(|_| workers.run(3, job()).is_none()).count();
        assert_eq!(taken, 3);
        drop(release);
        for _ in 0..3 {
            began.recv().expect("queued jobs must run");
        }
    }

    #[test]
    fn worker_survives_a_panicking_job() {
        let workers = Workers::new(1, 10, Box::new(on_thread));
        let (sender, receiver) = mpsc::channel();
        for number in 0..5 {
            let sender = sender.clone();
            let job = move || {
                sender.send(number).expect("the test holds the receiver");
                panic!("this job is meant to panic");
            };
            assert!(workers.run(1, job).is_none());
        }
        drop(sender);
        assert_eq!(receiver.iter().collect::<Vec<_>>(), [0, 1, 2, 3, 4]);
    }
}
