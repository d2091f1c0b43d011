//! Who waits for something to happen to a connection or a listener.
//!
//! A wake-up of nobody costs nothing: waiters are counted, and the count changes only under the mutex
//! that also guards what they wait for.
//!
//! Where a thousand threads sleep, a wake-up walks past scores of them in the kernel's table, and to its end unless it asks for one
//! thread and finds it. So a [`Wakeup`] is for those alone who were not called yet, and for one where there is one.

#[cfg(all(feature = "tokio", target_os = "linux"))]
pub(super) mod batch;
#[cfg(feature = "_tasks")]
pub(super) mod tasks;

use std::sync::PoisonError;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aqueduct_proto::time::Time;

#[cfg(feature = "_tasks")]
use self::tasks::Tasks;
use super::sys::{AtomicBool, AtomicUsize, Condvar, MutexGuard, clock};

/// Threads and tasks that wait for one kind of event.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    condvar: Condvar,
    count: AtomicUsize,
    /// A thread has begun to wait since the latest call.
    is_uncalled: AtomicBool,
    /// Two threads have waited at once, at some time.
    is_shared: AtomicBool,
    /// Entered under the same mutex that a thread lets go of to wait.
    #[cfg(feature = "_tasks")]
    pub(crate) tasks: Tasks,
}

impl Waiters {
    /// Lets go of the mutex until woken, or until `deadline`; false once that has passed.
    ///
    /// May return without a reason: the caller looks again.
    pub(crate) fn wait<'m, T>(
        &self,
        guard: MutexGuard<'m, T>,
        deadline: Option<Time>,
    ) -> (MutexGuard<'m, T>, bool) {
        if self.count.fetch_add(1, Ordering::Relaxed) > 0 {
            self.is_shared.store(true, Ordering::SeqCst);
        }
        self.is_uncalled.store(true, Ordering::Relaxed);
        let woken = match deadline {
            None => (
                self.condvar
                    .wait(guard)
                    .unwrap_or_else(PoisonError::into_inner),
                true,
            ),
            Some(deadline) => self.wait_until(guard, deadline),
        };
        self.count.fetch_sub(1, Ordering::Relaxed);
        woken
    }

    fn wait_until<'m, T>(
        &self,
        guard: MutexGuard<'m, T>,
        deadline: Time,
    ) -> (MutexGuard<'m, T>, bool) {
        let left = deadline - clock::now();
        if left.is_zero() {
            return (guard, false);
        }
        let (guard, _) = self
            .condvar
            .wait_timeout(guard, left)
            .unwrap_or_else(PoisonError::into_inner);
        (guard, true)
    }

    /// Whether anybody waits. Exact while the mutex is held; `wake` may follow after it is let go.
    pub(crate) fn any(&self) -> bool {
        #[cfg(feature = "_tasks")]
        if self.tasks.any() {
            return true;
        }
        self.any_thread()
    }

    fn any_thread(&self) -> bool {
        self.count.load(Ordering::Relaxed) > 0
    }

    /// Wakes everybody who waits.
    pub(crate) fn wake(&self) {
        if self.any_thread() {
            self.condvar.notify_all();
        }
        #[cfg(feature = "_tasks")]
        self.tasks.wake();
    }

    /// Wakes one of the threads that wait, for something that one alone can take, and every task.
    pub(crate) fn wake_one(&self) {
        if self.any_thread() {
            self.condvar.notify_one();
        }
        #[cfg(feature = "_tasks")]
        self.tasks.wake();
    }

    /// Calls the threads that wait, and no task. Under the mutex.
    pub(crate) fn call_threads(&self) -> Wakeup<'_> {
        Wakeup {
            threads: self.take_uncalled(),
            #[cfg(feature = "_tasks")]
            tasks: None,
        }
    }

    /// Calls everybody who waits. Under the mutex.
    pub(crate) fn call(&self) -> Wakeup<'_> {
        Wakeup {
            threads: self.take_uncalled(),
            #[cfg(feature = "_tasks")]
            tasks: Some(&self.tasks),
        }
    }

    fn take_uncalled(&self) -> Option<&Self> {
        (self.any_thread() && self.is_uncalled.swap(false, Ordering::Relaxed)).then_some(self)
    }

    fn notify(&self) {
        let is_shared = || self.is_shared.load(Ordering::SeqCst);
        if !is_shared() {
            self.condvar.notify_one();
        }
        // Asked again: a second thread may have come, and taken the wake-up of the first.
        if is_shared() {
            self.condvar.notify_all();
        }
    }
}

/// Who is to be woken once the mutex is let go: they need it at once.
#[must_use]
#[derive(Debug)]
pub(crate) struct Wakeup<'w> {
    threads: Option<&'w Waiters>,
    #[cfg(feature = "_tasks")]
    tasks: Option<&'w Tasks>,
}

impl Wakeup<'_> {
    /// Wakes the tasks, and by its drop the threads.
    pub(crate) fn wake(self) {
        #[cfg(feature = "_tasks")]
        if let Some(tasks) = self.tasks {
            tasks.wake();
        }
    }
}

impl Drop for Wakeup<'_> {
    /// Also if a waker has panicked: nobody calls these threads again.
    fn drop(&mut self) {
        if let Some(threads) = self.threads {
            threads.notify();
        }
    }
}

/// How long an operation may wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Limit {
    Now,
    After(Duration),
    Never,
}

/// Why an operation did not end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Blocked {
    /// The stream is not to block.
    Nonblocking,
    /// The time is over.
    TimedOut,
    /// The thread that serves the socket has ended.
    LoopEnded,
    /// The caller is a forked child, in which no thread serves the socket.
    Forked,
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_waiter_is_woken_and_a_deadline_ends_the_wait() {
        let shared = Arc::new((Mutex::new(false), Waiters::default()));
        let theirs = shared.clone();
        let waiter = std::thread::spawn(move || {
            let (mutex, waiters) = &*theirs;
            let mut guard = mutex.lock().unwrap();
            while !*guard {
                guard = waiters.wait(guard, None).0;
            }
        });
        let (mutex, waiters) = &*shared;
        *mutex.lock().unwrap() = true;
        waiters.wake();
        waiter.join().unwrap();
        assert!(!waiters.any());

        let soon = clock::now() + Duration::from_millis(1);
        let mut guard = mutex.lock().unwrap();
        loop {
            let (again, in_time) = waiters.wait(guard, Some(soon));
            guard = again;
            if !in_time {
                break;
            }
        }
        assert!(clock::now() >= soon);
    }
}
