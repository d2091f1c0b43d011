//! Delivers written data before the process exits.

mod flush;
#[cfg(all(any(unix, windows), not(model)))]
mod hook;
#[cfg(all(unix, not(model)))]
mod signals;
mod watchdog;

use std::sync::atomic::Ordering;
use std::time::Duration;

use portable_atomic::AtomicU64;

use self::flush::Timeouts;
use crate::delivery::{Delivered, wait};
use crate::runtime;

/// The default time limits for delivering data at exit. The stall timeout lets a peer pause for a
/// minute, but is below the 90 s that systemd allows a service to stop.
const NORMAL: Timeouts = Timeouts {
    total: None,
    stall: Duration::from_secs(75),
    lock: Duration::from_secs(5),
};
/// The time limits for an exit from a panic hook. They are short, because the panicking thread may
/// be the one that drives an event loop.
const PANICKING: Timeouts = Timeouts {
    total: None,
    stall: Duration::from_secs(3),
    lock: Duration::from_secs(1),
};

/// The value of [`LIMIT_MILLIS`] until [`set_exit_drain`] is called.
const UNSET: u64 = u64::MAX;
static LIMIT_MILLIS: AtomicU64 = AtomicU64::new(UNSET);

/// Waits until no live connection in the process has unacknowledged data. Returns false on timeout.
///
/// Failed connections are ignored, so use [`Stream::close`](crate::Stream::close) to confirm
/// delivery. A normal exit waits without this call; see [`ExitGuard`].
///
/// ```
/// # use aqueduct_net as aqueduct;
/// assert!(aqueduct::drain(std::time::Duration::from_secs(1)), "nothing was written");
/// ```
pub fn drain(timeout: Duration) -> bool {
    let (deadline, shards) = (runtime::now() + timeout, runtime::shards());
    let connections: Vec<_> = shards.iter().flat_map(|it| it.connections()).collect();
    let is_done = |conn| wait(conn, Delivered::Acked, deadline - runtime::now()).is_ok();
    connections.iter().all(is_done)
}

/// Limits the total time that process exit waits for unacknowledged data. Zero disables the wait.
///
/// Without this call, exit waits as long as the peers make progress; see [`ExitGuard`].
pub fn set_exit_drain(timeout: Duration) {
    let millis = u64::try_from(timeout.as_millis()).unwrap_or(UNSET);
    LIMIT_MILLIS.store(millis.min(UNSET - 1), Ordering::Relaxed);
}

/// Closes every stream and listener of the process when dropped, and delivers their written data.
///
/// The same happens automatically when `main` returns or panics, and on Unix also when any thread
/// calls `std::process::exit`. On Windows, drop a guard before `process::exit` and at the end of a
/// DLL's work, because Windows then ends all other threads before it runs an exit handler.
///
/// A peer buffers up to 4 MiB beyond its window for an exiting process, so the exit seldom waits
/// for the peer's application. If more data remains, the exit waits as long as a peer acknowledges
/// or reads data. After 75 s without progress (3 s in a panic hook), or at the limit of
/// [`set_exit_drain`], the remaining connections are reset and a line on stderr reports the
/// undelivered bytes.
///
/// A peer that had left data or probes unanswered for about a second before the exit gets only 20 s
/// to answer, unless [`set_exit_drain`] was called. The exit does not wait for a stream after
/// [`Stream::abort`](crate::Stream::abort). On Unix, SIGINT or SIGTERM ends the wait.
///
/// Threads that still hold a stream can no longer write to it. Their reads fail if any received
/// data was discarded.
///
/// If only FINs or RSTs are left, the exit waits 2 s for progress. After 10 s without progress, it
/// says on stderr what it is waiting for. Connections that failed before the exit are not reported.
/// After a signal has ended the wait, the library restores the program's handlers and repeats the
/// signal, which has its usual effect. A signal that the program ignores does not end the wait.
///
/// `process::exit` is safe in a panic hook or a callback. It skips an event loop whose lock is
/// held.
///
/// ```
/// # use aqueduct_net as aqueduct;
/// fn main() {
///     let _guard = aqueduct::ExitGuard::new();
///     // Open and write streams here.
/// }
/// ```
#[derive(Debug, Default)]
#[must_use = "bind the guard to a variable, because dropping it closes all streams"]
#[non_exhaustive]
pub struct ExitGuard;

impl ExitGuard {
    /// Creates the guard.
    pub fn new() -> Self {
        ExitGuard
    }
}

impl Drop for ExitGuard {
    fn drop(&mut self) {
        flush::close_and_deliver(timeouts(false));
    }
}

/// Starts to queue the library's events. Makes a normal exit of this process emit them and deliver
/// written data, where the system allows it.
pub(super) fn drain_at_exit() {
    #[cfg(not(model))]
    crate::log::install();
    #[cfg(all(any(unix, windows), not(model)))]
    hook::install();
}

fn timeouts(is_panic_hook: bool) -> Timeouts {
    let limit = Some(LIMIT_MILLIS.load(Ordering::Relaxed)).filter(|millis| *millis != UNSET);
    Timeouts {
        total: limit.map(Duration::from_millis),
        ..if is_panic_hook { PANICKING } else { NORMAL }
    }
}
