//! Delivers written data before the process exits.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use crate::delivery::{Delivered, wait};
use crate::runtime;

/// How long the end of the process waits at most, unless [`set_exit_drain`] says otherwise.
const EXIT_DRAIN_MILLIS: u64 = 2_000;

/// Waits, for at most `timeout`, until no living connection has unacknowledged data; false if time ran out.
///
/// `true` does not mean that everything arrived: connections that failed are not counted. Of one stream
/// [`Stream::close`](crate::Stream::close) says that.
///
/// A kernel goes on sending for a process that has ended; nobody does for this crate. A program gets a
/// short drain of all its streams by itself ([`set_exit_drain`]) if all of this holds:
///
/// * Its main thread has bound, connected, accepted, read, written or shut something down, if only once.
///   A program whose main thread never touches a stream must call this function.
/// * Its `main` returns, or calls `std::process::exit`. Before an `abort`, the end by a signal, or an exit
///   from another thread, call this function.
/// * The platform runs thread-local destructors at exit: Linux does.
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

/// Sets how long the end of the process may wait for what is not acknowledged, in whole milliseconds; zero: not at all. 2 s
/// by default.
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
