//! Bounds the exit's wait for work that may block forever.
//!
//! One of the library's locks may never be released: its holder may be the exiting thread, as in a
//! panic hook, or a thread that will never run again. Work that takes locks therefore runs on other
//! threads and sends heartbeats. The exit abandons the work when the heartbeats stop.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_millis(50);

static HEARTBEATS: AtomicUsize = AtomicUsize::new(0);

/// Tells the exiting thread that the work it is waiting for is not blocked.
pub(super) fn heartbeat() {
    HEARTBEATS.fetch_add(1, Ordering::Relaxed);
}

/// Counts down the threads that have yet to finish. It uses no thread-local storage, which an
/// exiting thread may already have destroyed.
#[derive(Debug)]
pub(super) struct Latch {
    running: Mutex<usize>,
    finished: Condvar,
}

impl Latch {
    pub(super) const fn new(threads: usize) -> Self {
        Latch {
            running: Mutex::new(threads),
            finished: Condvar::new(),
        }
    }

    pub(super) fn count_down(&self) {
        *self.running.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
        self.finished.notify_all();
    }

    /// Waits until all threads have finished, or there has been no heartbeat for `timeout`.
    ///
    /// It counts intervals instead of reading a clock, so that stopping or starving the whole
    /// process does not expire the timeout.
    pub(super) fn wait(&self, timeout: Duration) {
        let (mut seen, mut silence) = (HEARTBEATS.load(Ordering::Relaxed), Duration::ZERO);
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        while *running > 0 && silence < timeout {
            let waited = self
                .finished
                .wait_timeout_while(running, CHECK_INTERVAL, |it| *it > 0);
            running = waited.unwrap_or_else(PoisonError::into_inner).0;
            let latest = HEARTBEATS.load(Ordering::Relaxed);
            silence = match std::mem::replace(&mut seen, latest) == latest {
                true => silence + CHECK_INTERVAL,
                false => Duration::ZERO,
            };
        }
    }
}
