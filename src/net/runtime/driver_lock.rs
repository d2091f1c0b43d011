//! Guards the state of an event loop.
//!
//! A shard's thread takes the lock once, and keeps it. A tokio task holds it only while it is
//! polled, so that its *stand-ins* can run the loop in between: the rescue thread, and an
//! application's task in a call that cannot wait. None of those three ever waits for the lock.

use std::io;
use std::sync::PoisonError;

use super::sys::{Condvar, Mutex, MutexGuard, lock};

#[derive(Debug)]
pub(crate) struct DriverLock<T> {
    state: Mutex<State<T>>,
    /// The thread that replaces a task waits here, until the task's last iteration has ended.
    released: Condvar,
}

#[derive(Debug)]
struct State<T> {
    /// The guarded value, while the lock is free. Boxed, because it moves at every poll of a task.
    loop_state: Option<Box<T>>,
    runner: Runner,
    /// The task or a stand-in found the lock taken, so the loop must run again after its release.
    #[cfg(all(feature = "tokio", target_os = "linux"))]
    missed: bool,
}

/// What runs the loop. It changes only to a later variant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Runner {
    Unassigned,
    #[cfg(all(feature = "tokio", target_os = "linux"))]
    Task,
    Thread,
    Ended,
}

impl<T> DriverLock<T> {
    pub(crate) fn new(loop_state: T) -> Self {
        DriverLock {
            state: Mutex::new(State {
                loop_state: Some(Box::new(loop_state)),
                runner: Runner::Unassigned,
                #[cfg(all(feature = "tokio", target_os = "linux"))]
                missed: false,
            }),
            released: Condvar::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State<T>> {
        lock(&self.state)
    }

    /// Replaces the task, if any, with the thread that `spawn` starts. Does nothing if the loop has
    /// a thread, or has ended.
    pub(crate) fn begin_thread(&self, spawn: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let mut state = self.lock();
        if !matches!(state.runner, Runner::Thread | Runner::Ended) {
            spawn()?;
            state.runner = Runner::Thread;
        }
        Ok(())
    }

    /// Waits for the lock, and takes it for good. Returns `None` if the loop has ended.
    pub(crate) fn take_for_thread(&self) -> Option<Box<T>> {
        let mut state = self.lock();
        while state.loop_state.is_none() && state.runner != Runner::Ended {
            state = (self.released.wait(state)).unwrap_or_else(PoisonError::into_inner);
        }
        state.loop_state.take()
    }

    /// Ends the loop. Returns its state for the caller to drop, unless the lock is held.
    pub(crate) fn end(&self) -> Option<Box<T>> {
        let mut state = self.lock();
        state.runner = Runner::Ended;
        self.released.notify_one();
        state.loop_state.take()
    }
}

#[cfg(all(feature = "tokio", target_os = "linux"))]
impl<T> DriverLock<T> {
    /// Records that a task runs the loop of a new shard.
    pub(crate) fn begin_task(&self) {
        self.lock().runner = Runner::Task;
    }

    /// Whether a task runs the loop. That ends when a thread replaces it, or the loop ends.
    pub(crate) fn is_task_driven(&self) -> bool {
        self.lock().runner == Runner::Task
    }

    /// Takes the lock for the task or a stand-in. If it is held, its release reports this attempt.
    pub(crate) fn take_for_task(&self) -> Option<Box<T>> {
        let mut state = self.lock();
        if state.runner != Runner::Task {
            return None;
        }
        state.missed = state.loop_state.is_none();
        state.loop_state.take()
    }

    /// Releases the lock. Returns true if an attempt to take it has failed meanwhile, so that the
    /// loop must run again.
    pub(crate) fn release_from_task(&self, loop_state: Box<T>) -> bool {
        let mut state = self.lock();
        match state.runner {
            Runner::Ended => return false,
            Runner::Thread => self.released.notify_one(),
            Runner::Unassigned | Runner::Task => {}
        }
        state.loop_state = Some(loop_state);
        std::mem::take(&mut state.missed)
    }
}

#[cfg(all(test, feature = "tokio", target_os = "linux"))]
mod tests {
    use std::thread;

    use aqueduct_testkit::wait::with_watchdog;

    use super::*;

    fn held_by_task() -> (DriverLock<u8>, Box<u8>) {
        let lock = DriverLock::new(7);
        lock.begin_task();
        let state = lock.take_for_task().expect("it is free");
        (lock, state)
    }

    #[test]
    fn release_reports_a_failed_attempt_once() {
        let (lock, state) = held_by_task();
        assert_eq!(lock.take_for_task(), None);
        assert!(lock.release_from_task(state));
        assert!(!lock.release_from_task(lock.take_for_task().unwrap()));
    }

    #[test]
    fn thread_replaces_a_task_that_holds_the_lock() {
        with_watchdog(|| {
            for has_failed in [false, true] {
                let (lock, state) = held_by_task();
                lock.begin_thread(|| Ok(())).unwrap();
                lock.begin_thread(|| panic!("a second thread")).unwrap();
                thread::scope(|scope| {
                    let thread = scope.spawn(|| lock.take_for_thread());
                    if has_failed {
                        assert_eq!(lock.end(), None);
                    }
                    lock.release_from_task(state);
                    assert_eq!(lock.take_for_task(), None);
                    assert_eq!(thread.join().unwrap(), (!has_failed).then(|| Box::new(7)));
                });
            }
        });
    }
}
