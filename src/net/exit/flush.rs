//! Closes every stream of the process, and waits for the delivery of their data.

use std::io::{self, Write};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use aqueduct_proto::error::{CloseReason, ResetCode};
use aqueduct_proto::time::Time;

use super::watchdog::{self, Latch};
use crate::delivery::{Delivered, wait};
use crate::runtime::{self, ConnectionRef, Shard};

/// How long the exit waits without progress if only FINs or RSTs are undelivered.
const FIN_TIMEOUT: Duration = Duration::from_secs(2);
/// A peer is *silent* if it has left data or probes unanswered for this long, and for four RTTs.
/// This is just under the common timeout of one second.
const SILENT_AFTER: Duration = Duration::from_millis(900);
/// How long the exit waits for an answer from a peer that was silent when it began. It outlasts
/// the pause of a radio link, and fits a container's usual grace period of 30 s.
const SILENT_TIMEOUT: Duration = Duration::from_secs(20);
/// After this long without progress, the exit prints what it is waiting for.
const NOTICE_AFTER: Duration = Duration::from_secs(10);
/// How often the exit checks for progress, and asks the peers how much they have read.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The time limits of one exit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts {
    /// The limit on the whole wait. If it is set, `stall` does not apply.
    pub(super) total: Option<Duration>,
    /// How long to wait for unacknowledged data while no connection makes progress.
    pub(super) stall: Duration,
    /// The longest wait for a lock.
    pub(super) lock: Duration,
}

pub(super) fn close_and_deliver(timeouts: Timeouts) {
    // The subscriber may write these events to a stream.
    #[cfg(not(model))]
    crate::log::flush();
    watchdog::heartbeat();
    // Close first, so that threads that are still writing cannot prolong the exit.
    let (pending, blocked) = close_shards(timeouts.lock);
    if timeouts.total == Some(Duration::ZERO) {
        return;
    }
    if blocked > 0 {
        report("exiting without closing the streams of a blocked event loop");
    }
    for Pending { conn, .. } in &pending {
        conn.with(|state, _| state.connection().hand_over_remainder());
        // A blocked shard may still be listening.
        if blocked == 0 {
            conn.shard.offer_port();
        }
        watchdog::heartbeat();
    }
    let limit = timeouts.total.map(|total| runtime::now() + total);
    #[cfg(all(unix, not(model)))]
    let is_interrupted = {
        let signals = (!pending.is_empty()).then(super::signals::Signals::catch);
        move || signals.as_ref().is_some_and(|it| it.has_arrived())
    };
    // Elsewhere, Ctrl-C has the effect that the program has given it.
    #[cfg(not(all(unix, not(model))))]
    let is_interrupted = || false;
    let mut undelivered = deliver(pending, timeouts, &is_interrupted);
    if blocked == 0 && !is_interrupted() {
        runtime::shards()
            .iter()
            .for_each(|it| it.repeat_last_acks());
        let deadline = runtime::now() + FIN_TIMEOUT;
        deliver_resets(limit.map_or(deadline, |it| it.min(deadline)));
    }
    undelivered.retain(|pending| pending.unacked > 0);
    for Pending { conn, .. } in &undelivered {
        conn.with(|state, _| state.connection().abort(ResetCode::TIMED_OUT));
        watchdog::heartbeat();
    }
    if let Some(summary) = summarize(&undelivered) {
        report(&format!("exiting with {summary}"));
    }
}

/// Closes the listeners and streams of all shards. Returns the connections that still have
/// something to deliver, and the number of shards that did not finish because they are blocked.
///
/// Each shard is closed on a separate thread, so that a blocked shard does not delay the others.
fn close_shards(lock_timeout: Duration) -> (Vec<Pending>, usize) {
    let (shards, (sender, closed)) = (runtime::shards(), mpsc::channel());
    let running = Arc::new(Latch::new(shards.len()));
    for shard in &shards {
        let (own, sender, running) = (shard.clone(), sender.clone(), running.clone());
        let close = move || {
            let _ = sender.send(close_shard(&own));
            running.count_down();
        };
        if runtime::spawn("aqueduct-exit".into(), close.clone()).is_err() {
            close();
        }
    }
    running.wait(lock_timeout);
    let closed: Vec<_> = closed.try_iter().collect();
    let blocked = shards.len() - closed.len();
    (closed.into_iter().flatten().collect(), blocked)
}

fn close_shard(shard: &Arc<Shard>) -> Vec<Pending> {
    shard.stop_listening();
    let close = |conn: ConnectionRef| {
        conn.release();
        watchdog::heartbeat();
        Pending::of(conn).filter(|it| it.failure.is_none())
    };
    shard.connections().into_iter().filter_map(close).collect()
}

/// A connection whose data, datagrams or FIN are not delivered.
struct Pending {
    conn: ConnectionRef,
    unacked: u64,
    /// Changes whenever the peer acknowledges or reads data, or a datagram is sent.
    progress: (u64, u32, u64),
    failure: Option<CloseReason>,
    is_silent: bool,
}

impl Pending {
    fn of(conn: ConnectionRef) -> Option<Pending> {
        let (info, failure) = conn.inspect(|state| {
            let now = state.now(runtime::now());
            let is_done = state.connection().is_all_acked();
            (!is_done).then(|| (state.connection().info(now), state.failure()))
        })?;
        let silent_after = SILENT_AFTER.max(info.srtt.unwrap_or_default() * 4);
        Some(Pending {
            is_silent: info.silence >= silent_after,
            conn,
            unacked: info.bytes_written - info.bytes_acked,
            progress: (info.bytes_acked, info.unread_at_peer, info.datagrams_sent),
            failure,
        })
    }
}

/// Whether the connection failed because the peer's application chose to read no more.
fn is_declined(reason: &CloseReason) -> bool {
    match reason {
        CloseReason::Reset(code) => ![ResetCode::RESOURCES, ResetCode::TIMED_OUT].contains(code),
        other => *other == CloseReason::ReadSideGone,
    }
}

/// Waits until everything is delivered or a timeout expires. Returns what was not delivered.
fn deliver(
    mut pending: Vec<Pending>,
    timeouts: Timeouts,
    is_interrupted: &dyn Fn() -> bool,
) -> Vec<Pending> {
    let mut progress_at = runtime::now();
    let limit = timeouts.total.map(|total| progress_at + total);
    let silent_limit = limit.unwrap_or(progress_at + SILENT_TIMEOUT);
    let (mut failed, mut has_noticed, mut must_end) = (Vec::new(), false, false);
    loop {
        let has_data = pending.iter().any(|pending| pending.unacked > 0);
        let timeout = if has_data {
            timeouts.stall
        } else {
            FIN_TIMEOUT
        };
        let (now, deadline) = (runtime::now(), limit.unwrap_or(progress_at + timeout));
        if pending.is_empty() || now >= deadline || must_end {
            pending.append(&mut failed);
            return pending;
        }
        if limit.is_none() && !has_noticed && now - progress_at >= NOTICE_AFTER {
            has_noticed = true;
            let end = match pending.iter().all(|it| it.is_silent || it.unacked == 0) {
                true => deadline.min(silent_limit),
                false => deadline,
            };
            let (left, summary) = ((end - now).as_secs_f32(), summarize(&pending));
            let summary = summary.unwrap_or_default();
            report(&format!(
                "waiting up to {left:.0} s to exit, with {summary}"
            ));
        }
        let check_at = deadline.min(now + CHECK_INTERVAL);
        for before in std::mem::take(&mut pending) {
            let last = before.progress;
            let Some(mut after) = wait_and_check(before.conn, check_at) else {
                progress_at = runtime::now();
                continue;
            };
            after.is_silent &= before.is_silent && after.progress == last;
            match &after.failure {
                Some(reason) if is_declined(reason) => {}
                Some(_) => failed.push(after),
                None if after.is_silent && check_at >= silent_limit => failed.push(after),
                None if after.progress == last => {
                    // A slow reader reports its progress only when asked.
                    after.conn.with(|state, _| state.connection().probe());
                    pending.push(after);
                }
                None => {
                    progress_at = runtime::now();
                    pending.push(after);
                }
            }
        }
        must_end = is_interrupted();
    }
}

/// Waits for the RSTs that are queued behind data in TCP sockets. After the exit, the kernel would
/// discard them as soon as the peer sends anything.
fn deliver_resets(deadline: Time) {
    for shard in runtime::shards() {
        let links = &shard.context.links;
        while runtime::now() < deadline
            && !links.wait_for_resets(deadline.min(runtime::now() + CHECK_INTERVAL))
        {
            watchdog::heartbeat();
        }
    }
}

fn wait_and_check(conn: ConnectionRef, until: Time) -> Option<Pending> {
    let _ = wait(&conn, Delivered::Acked, until - runtime::now());
    watchdog::heartbeat();
    Pending::of(conn)
}

/// Describes the unacknowledged data, if there is any.
fn summarize(connections: &[Pending]) -> Option<String> {
    let mut with_data = connections.iter().filter(|pending| pending.unacked > 0);
    let bytes: u64 = with_data.clone().map(|pending| pending.unacked).sum();
    let peer = with_data.next()?.conn.peer;
    let others = match with_data.count() {
        0 => String::new(),
        count => format!(" and on {count} more connections"),
    };
    Some(format!("{bytes} bytes undelivered to {peer}{others}"))
}

fn report(text: &str) {
    // Unlike `eprintln!`, this does not panic if stderr is closed.
    let _ = io::stderr().write_all(format!("aqueduct: {text}\n").as_bytes());
}
