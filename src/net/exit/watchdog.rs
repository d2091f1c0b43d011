//! Bounds the exit's wait for work that may block forever.
//!
//! The exiting thread may hold one of the library's locks, as in a panic hook, and so may a thread
//! that will never run again. Work that takes locks therefore runs on other threads and sends
//! heartbeats, and the exit abandons it when they stop.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const POLL_INTERVAL_MIN: Duration = Duration::from_micros(50);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(5);

static HEARTBEATS: AtomicU64 = AtomicU64::new(0);

/// Reports that the work is not blocked.
pub(super) fn heartbeat() {
    HEARTBEATS.fetch_add(1, Ordering::Relaxed);
}

/// Waits until `is_done`, or until there has been no heartbeat for `timeout`.
///
/// It adds up its own sleeps instead of reading a clock, so that stopping or starving the whole
/// process does not expire the timeout. It takes no lock and uses no thread-local.
pub(super) fn wait_until(is_done: impl Fn() -> bool, timeout: Duration) {
    let (mut seen, mut silence) = (HEARTBEATS.load(Ordering::Relaxed), Duration::ZERO);
    let mut interval = POLL_INTERVAL_MIN;
    while !is_done() && silence < timeout {
        #[expect(clippy::disallowed_methods, reason = "a blocked thread sends no event")]
        std::thread::sleep(interval);
        let latest = HEARTBEATS.load(Ordering::Relaxed);
        silence = match std::mem::replace(&mut seen, latest) == latest {
            true => silence + interval,
            false => Duration::ZERO,
        };
        interval = (interval * 2).min(POLL_INTERVAL_MAX);
    }
}
