//! Delivers written data before the process exits.

#[cfg(all(unix, not(model)))]
mod hook;

use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use aqueduct_proto::error::ResetCode;
use aqueduct_proto::time::Time;

use crate::delivery::{Delivered, wait};
use crate::runtime::{self, ConnectionRef};

/// How long the exit waits for data without any progress, by default.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The same if only FINs are unacknowledged, so that no data is at stake.
const FIN_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the exit checks for progress, and asks the peers how much they have read.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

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
    wait_all(&connections(), runtime::now() + timeout)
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
/// On Unix, the same happens automatically when `main` returns or panics, or any thread calls
/// `std::process::exit`. **Windows** stops the library's threads before exit handlers run, so a
/// program for Windows must create this guard at the start of `main`.
///
/// Delivery continues while a peer acknowledges or reads data. After 10 s without progress, or at
/// the limit of [`set_exit_drain`], the remaining connections are reset and one line on stderr
/// reports the undelivered bytes.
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
        close_and_deliver();
    }
}

/// Makes a normal exit of this process deliver written data, where the system allows it.
pub(super) fn drain_at_exit() {
    #[cfg(all(unix, not(model)))]
    hook::install(close_and_deliver);
}

fn connections() -> Vec<ConnectionRef> {
    let shards = runtime::shards();
    shards.iter().flat_map(|it| it.connections()).collect()
}

/// Returns false if some connection still has unacknowledged data at `deadline`.
fn wait_all(connections: &[ConnectionRef], deadline: Time) -> bool {
    let is_done = |conn| wait(conn, Delivered::Acked, deadline - runtime::now()).is_ok();
    connections.iter().all(is_done)
}

/// A connection whose data or FIN is not acknowledged.
struct Pending {
    conn: ConnectionRef,
    unacked: u64,
    /// Changes whenever the peer acknowledges data or its application reads.
    progress: (u64, u32),
}

impl Pending {
    fn of(conn: ConnectionRef) -> Option<Pending> {
        let info = conn.ask(|state| {
            let now = state.now(runtime::now());
            let is_done = state.has_failed() || state.connection().is_all_acked();
            (!is_done).then(|| state.connection().info(now))
        })?;
        Some(Pending {
            conn,
            unacked: info.bytes_written - info.bytes_acked,
            progress: (info.bytes_acked, info.unread_at_peer),
        })
    }
}

fn close_and_deliver() {
    // Close first, so that threads that are still writing cannot prolong the exit.
    runtime::shards().iter().for_each(|shard| shard.leave());
    let limit = Some(LIMIT_MILLIS.load(Ordering::Relaxed)).filter(|millis| *millis != UNSET);
    if limit == Some(0) {
        return;
    }
    let left = deliver(limit.map(|millis| runtime::now() + Duration::from_millis(millis)));
    let undelivered = left.iter().filter(|pending| pending.unacked > 0);
    let bytes: u64 = undelivered.clone().map(|pending| pending.unacked).sum();
    if let Some(first) = undelivered.clone().next() {
        let others = match undelivered.clone().count() - 1 {
            0 => String::new(),
            count => format!(" and on {count} more connections"),
        };
        let peer = first.conn.peer;
        let line = format!("aqueduct: exiting with {bytes} bytes undelivered to {peer}{others}\n");
        // Unlike `eprintln!`, this does not panic if stderr is closed.
        let _ = io::stderr().write_all(line.as_bytes());
    }
    for Pending { conn, .. } in undelivered {
        conn.with(|state, _| state.connection().abort(ResetCode::TIMED_OUT));
    }
}

/// Waits until `limit`, or until progress stops if there is none. Returns what is still pending.
fn deliver(limit: Option<Time>) -> Vec<Pending> {
    let mut pending: Vec<_> = connections().into_iter().filter_map(Pending::of).collect();
    let mut progress_at = runtime::now();
    loop {
        let has_data = pending.iter().any(|pending| pending.unacked > 0);
        let timeout = if has_data { STALL_TIMEOUT } else { FIN_TIMEOUT };
        let (now, deadline) = (runtime::now(), limit.unwrap_or(progress_at + timeout));
        if pending.is_empty() || now >= deadline {
            return pending;
        }
        let waiting: Vec<_> = pending.iter().map(|pending| pending.conn.clone()).collect();
        wait_all(&waiting, deadline.min(now + CHECK_INTERVAL));
        for before in std::mem::take(&mut pending) {
            let Some(after) = Pending::of(before.conn) else {
                continue;
            };
            if after.progress == before.progress {
                // A slow reader reports its progress only when asked.
                after.conn.with(|state, _| state.connection().probe());
            } else {
                progress_at = runtime::now();
            }
            pending.push(after);
        }
    }
}
