//! The thread pool that runs handlers. It grows on demand up to a limit, and has a bounded queue
//! that is fair to all connections.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use super::scheduler::Scheduler;

/// How long a thread may be idle before it exits.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// A unit of work for the pool.
pub(super) trait Job: Send + 'static {
    fn run(self);
}

/// A pool of threads.
pub(super) struct Workers<J> {
    shared: Arc<Shared<J>>,
}

struct Shared<J> {
    threads_max: usize,
    state: Mutex<State<J>>,
    work: Condvar,
}

struct State<J> {
    scheduler: Scheduler<J>,
    /// The jobs that hold a handler slot and wait for a thread to pick them up.
    ready: VecDeque<(u64, J)>,
    threads: usize,
    idle: usize,
    has_stopped: bool,
}

impl<J: Job> Workers<J> {
    pub(super) fn new(threads_max: usize, waiting_max: usize) -> Self {
        let threads_max = threads_max.max(1);
        let state = State {
            scheduler: Scheduler::new(threads_max, waiting_max),
            ready: VecDeque::new(),
            threads: 0,
            idle: 0,
            has_stopped: false,
        };
        let shared = Shared {
            threads_max,
            state: Mutex::new(state),
            work: Condvar::new(),
        };
        Workers {
            shared: Arc::new(shared),
        }
    }

    /// Queues a connection's job. If the queue overflows, returns the rejected job, which is either
    /// `job` or a queued job of another connection.
    pub(super) fn run(&self, connection: u64, job: J) -> Option<J> {
        let mut state = self.shared.lock();
        if state.has_stopped {
            return Some(job);
        }
        state.scheduler.push(connection, job);
        self.shared.begin(&mut state, 0);
        if state.threads == 0 {
            // No thread could be spawned.
            let (connection, job) = state.ready.pop_back()?;
            state.scheduler.end(connection);
            return Some(job);
        }
        state.scheduler.trim()
    }

    /// Drops the queued jobs. Running jobs finish normally.
    pub(super) fn stop(&self) {
        let mut state = self.shared.lock();
        state.has_stopped = true;
        let jobs = (std::mem::take(&mut state.ready), state.scheduler.clear());
        drop(state);
        drop(jobs);
        self.shared.work.notify_all();
    }
}

impl<J: Job> Shared<J> {
    fn lock(&self) -> MutexGuard<'_, State<J>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Assigns handler slots to queued jobs, and wakes or spawns threads for them. `free` is the
    /// number of threads that need no wakeup, because they are about to check the queue anyway.
    fn begin(self: &Arc<Self>, state: &mut State<J>, free: usize) {
        while let Some(next) = state.scheduler.begin() {
            state.ready.push_back(next);
            if state.ready.len() <= free {
                continue;
            }
            if state.ready.len() > state.idle + free && state.threads < self.threads_max {
                let (shared, name) = (self.clone(), "aqueduct-msg-worker".to_owned());
                let thread = thread::Builder::new().name(name);
                // If spawning fails, an existing thread runs the job later.
                let started = thread.spawn(move || shared.work()).is_ok();
                state.threads += usize::from(started);
            }
            self.work.notify_one();
        }
    }

    fn work(self: &Arc<Self>) {
        let mut state = self.lock();
        loop {
            if let Some((connection, job)) = state.ready.pop_front() {
                drop(state);
                // A panic ends only the job. The panic hook has already reported it.
                let _ = catch_unwind(AssertUnwindSafe(|| job.run()));
                state = self.lock();
                state.scheduler.end(connection);
                self.begin(&mut state, 1);
                continue;
            }
            if state.has_stopped {
                break;
            }
            state.idle += 1;
            let idle = |state: &mut State<J>| state.ready.is_empty() && !state.has_stopped;
            let waited = self.work.wait_timeout_while(state, IDLE_TIMEOUT, idle);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
            state.idle -= 1;
            if state.ready.is_empty() {
                break;
            }
        }
        state.threads -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    impl<F: FnOnce() + Send + 'static> Job for F {
        fn run(self) {
            self();
        }
    }

    #[test]
    fn jobs_beyond_the_queue_limit_are_rejected() {
        let workers = Workers::new(3, 3);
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
        let workers = Workers::new(1, 10);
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
