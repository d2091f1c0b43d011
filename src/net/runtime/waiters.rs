//! The threads and tasks that wait for an event on a connection or a listener.
//!
//! Waiters are counted, so waking costs no system call when there are none. The count changes only
//! under the mutex that guards the awaited condition.
//!
//! With a thousand sleeping threads, a futex wake scans dozens of them in the kernel's hash bucket.
//! The scan stops early only if the call wakes a single thread and finds it. So a [`Wakeup`] skips
//! threads that are already being woken, and uses `notify_one` unless two threads have ever waited
//! at once.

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
    /// A thread has begun to wait since the last [`Wakeup`] was created.
    has_new_waiter: AtomicBool,
    /// Two threads have waited at the same time. This is never reset.
    is_shared: AtomicBool,
    /// The waiting tasks. They register under the same mutex that waiting threads use.
    #[cfg(feature = "_tasks")]
    pub(crate) tasks: Tasks,
}

impl Waiters {
    /// Releases the mutex and sleeps until woken or until `deadline`. Returns false, without
    /// sleeping, if the deadline has already passed.
    ///
    /// Wakeups can be spurious, so the caller must check its condition again.
    pub(crate) fn wait<'m, T>(
        &self,
        guard: MutexGuard<'m, T>,
        deadline: Option<Time>,
    ) -> (MutexGuard<'m, T>, bool) {
        if self.count.fetch_add(1, Ordering::Relaxed) > 0 {
            self.is_shared.store(true, Ordering::SeqCst);
        }
        self.has_new_waiter.store(true, Ordering::Relaxed);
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

    /// Whether any thread or task is waiting. The result is exact while the mutex is held. The
    /// caller may release the mutex before it calls `wake`.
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

    /// Wakes all waiting threads and tasks.
    pub(crate) fn wake(&self) {
        if self.any_thread() {
            self.condvar.notify_all();
        }
        #[cfg(feature = "_tasks")]
        self.tasks.wake();
    }

    /// Wakes one thread and all tasks, for an item that only one waiter can take.
    pub(crate) fn wake_one(&self) {
        if self.any_thread() {
            self.condvar.notify_one();
        }
        #[cfg(feature = "_tasks")]
        self.tasks.wake();
    }

    /// Prepares to wake the waiting threads, but no tasks. The caller must hold the mutex.
    pub(crate) fn prepare_thread_wakeup(&self) -> Wakeup<'_> {
        Wakeup {
            threads: self.take_new_waiters(),
            #[cfg(feature = "_tasks")]
            tasks: None,
        }
    }

    /// Prepares to wake all waiting threads and tasks. The caller must hold the mutex.
    pub(crate) fn prepare_wakeup(&self) -> Wakeup<'_> {
        Wakeup {
            threads: self.take_new_waiters(),
            #[cfg(feature = "_tasks")]
            tasks: Some(&self.tasks),
        }
    }

    fn take_new_waiters(&self) -> Option<&Self> {
        (self.any_thread() && self.has_new_waiter.swap(false, Ordering::Relaxed)).then_some(self)
    }

    fn notify(&self) {
        let is_shared = || self.is_shared.load(Ordering::SeqCst);
        if !is_shared() {
            self.condvar.notify_one();
        }
        // Check again: a second thread may have begun to wait, and consumed the wakeup that was
        // meant for the first thread.
        if is_shared() {
            self.condvar.notify_all();
        }
    }
}

/// A wakeup to deliver after the mutex is released, because the woken threads lock that mutex at
/// once.
#[must_use]
#[derive(Debug)]
pub(crate) struct Wakeup<'w> {
    threads: Option<&'w Waiters>,
    #[cfg(feature = "_tasks")]
    tasks: Option<&'w Tasks>,
}

impl Wakeup<'_> {
    /// Wakes the tasks. The threads are woken when `self` is dropped.
    pub(crate) fn wake(self) {
        #[cfg(feature = "_tasks")]
        if let Some(tasks) = self.tasks {
            tasks.wake();
        }
    }
}

impl Drop for Wakeup<'_> {
    /// Wakes the threads even if a task's waker has panicked, because no later `Wakeup` would
    /// include those threads.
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

/// Why an operation stopped waiting before it could complete.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Blocked {
    /// The operation would block, and the stream or listener is non-blocking.
    Nonblocking,
    /// The timeout has expired.
    TimedOut,
    /// The event loop has ended.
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
    fn wait_ends_on_wakeup_or_deadline() {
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
