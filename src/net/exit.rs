//! Delivers written data before the process exits.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use crate::delivery::{Delivered, wait};
use crate::runtime;

/// How long the end of the process waits at most, unless [`set_exit_drain`] says otherwise.
const EXIT_DRAIN_MILLIS: u64 = 2_000;

/// Waits until no live connection in the process has unacknowledged data. Returns false on timeout.
///
/// Failed connections are ignored, so use [`Stream::close`](crate::Stream::close) to confirm
/// delivery.
///
/// Call this before the process ends. It runs automatically ([`set_exit_drain`]) only on Linux with
/// glibc, when the main thread has used a stream or listener and then exits normally.
///
/// ```
/// # use aqueduct_net as aqueduct;
/// assert!(aqueduct::drain(std::time::Duration::from_secs(1)), "nothing was written");
/// ```
pub fn drain(timeout: Duration) -> bool {
    let deadline = runtime::now() + timeout;
    let mut all = true;
    for conn in runtime::shards()
        .iter()
        .flat_map(|shard| shard.connections())
    {
        let left = deadline - runtime::now();
        all &= wait(&conn, Delivered::Acked, left).is_ok();
    }
    all
}

static EXIT_DRAIN: AtomicU64 = AtomicU64::new(EXIT_DRAIN_MILLIS);

/// Sets how long process exit waits for unacknowledged data. The default is 2 s, and zero disables
/// the wait.
pub fn set_exit_drain(timeout: Duration) {
    let millis = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
    EXIT_DRAIN.store(millis, Ordering::Relaxed);
}

thread_local! {
    /// Whether this thread was asked if it is the main one.
    static ASKED: Cell<bool> = const { Cell::new(false) };
    /// What the main thread drops when it ends.
    static AT_EXIT: AtExit = const { AtExit };
}

/// Has the main thread drain when it ends. After the first call in a thread it costs one look at a flag.
#[inline]
pub(super) fn drain_at_exit() {
    if !ASKED.get() {
        arm_exit_drain();
    }
}

#[cold]
fn arm_exit_drain() {
    ASKED.set(true);
    // A run of the model ends before its process.
    if cfg!(not(model)) && thread::current().name() == Some("main") {
        // An error says that the thread is past the drain: there is nothing left to arm.
        let _ = AT_EXIT.try_with(|_| ());
    }
}

struct AtExit;

impl Drop for AtExit {
    /// Delivers what was written, and then the end of what is still open: nobody else tells the peers.
    fn drop(&mut self) {
        let limit = Duration::from_millis(EXIT_DRAIN.load(Ordering::Relaxed));
        let deadline = runtime::now() + limit;
        drain(limit);
        runtime::shards().iter().for_each(|shard| shard.leave());
        drain(deadline - runtime::now());
    }
}
