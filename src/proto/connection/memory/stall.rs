//! Detects stalled connections, and evicts them when the endpoint's memory is exhausted.
//!
//! A connection is stalled if it holds data, and too little of that data was read or acknowledged
//! during one [`PERIOD`]. The check runs once a second, so it adds no cost per packet. See
//! `docs/LIMITS.md`, "Memory pressure".

use crate::connection::{Budget, Connection, Phase};
use crate::error::ResetCode;
use crate::handshake::Handshake;
use crate::stream::budget::Account;
use crate::stream::{Truncation, first_window};
use crate::time::Time;
use crate::wire::len_u64;

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A connection that holds data is stalled if too little of it is read or acknowledged within this
/// time. The time outlasts a brief pause of a reader or of the network, and covers several
/// datagrams at 10 kbit/s.
const PERIOD: Duration = Duration::from_secs(8);
/// The minimum bytes that must be read or acknowledged per [`PERIOD`] to avoid a stall, which is
/// 512 per second. With less, one peer could tie up many receive windows at almost no cost.
const PROGRESS_MIN: u64 = 4 << 10;
/// A connection must progress fast enough to clear its buffered data within this many [`PERIOD`]s
/// (ten minutes in total).
const PERIODS_MAX: u64 = 75;

/// What an eviction may discard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Eviction {
    /// Any buffered data, except for a received stream whose FIN was acknowledged. The peer regards
    /// such a stream as delivered.
    Unconfirmed,
    /// Any buffered data, including a stream whose FIN was acknowledged.
    LastResort,
}

/// Byte counts of the stream, summed over both directions.
#[derive(Clone, Copy, Debug)]
struct Progress {
    /// Bytes received and not read, or written and not acknowledged.
    held: u64,
    /// The total bytes read or acknowledged.
    done: u64,
}

/// Tracks whether a connection's buffered data makes progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(in crate::connection) enum StallState {
    /// The connection held no data at the last check, or has not been checked.
    Unwatched,
    /// The connection held data at the last check.
    Watched(Watch),
}

/// How many bytes had been read or acknowledged when a connection's current stall measurement
/// began, and how many more are needed for it not to count as stalled.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(in crate::connection) struct Watch {
    /// The last time that enough data had been read or acknowledged to rule out a stall.
    since: Time,
    /// The start of the current measurement period.
    from: Time,
    /// The total bytes read or acknowledged at the start of the current measurement period.
    done: u64,
    /// The bytes that must be read or acknowledged within one `PERIOD` to avoid a stall.
    required: u64,
    /// The stall has been reported to the endpoint.
    is_reported: bool,
}

impl StallState {
    /// Returns whether a timer must repeat the stall check, even if the connection has no activity.
    pub(in crate::connection) fn is_watched(self) -> bool {
        matches!(self, StallState::Watched(watch) if !watch.is_reported)
    }

    /// Returns whether a stall has been reported. Only new progress then needs another check.
    pub(in crate::connection) fn is_reported(self) -> bool {
        matches!(self, StallState::Watched(watch) if watch.is_reported)
    }

    /// Checks the progress. If this finds a new stall, it returns the time at which the stall
    /// began.
    fn check(&mut self, now: Time, progress: Progress) -> Option<Time> {
        if progress.held == 0 {
            *self = StallState::Unwatched;
            return None;
        }
        match self {
            StallState::Watched(watch) if !watch.has_progressed(progress.done) => {
                watch.check(now, progress)
            }
            StallState::Watched(_) | StallState::Unwatched => {
                *self = StallState::Watched(Watch::new(now, now, progress));
                None
            }
        }
    }

    /// Returns whether a reported stall still continues. `done` is the total bytes read or
    /// acknowledged so far.
    fn is_stalled(self, done: u64) -> bool {
        matches!(self, Self::Watched(watch) if watch.is_reported && !watch.has_progressed(done))
    }
}

impl Watch {
    /// Starts a stall measurement period at `now`. The `since` argument is the last time that
    /// enough data had been read or acknowledged to rule out a stall.
    fn new(since: Time, now: Time, progress: Progress) -> Self {
        let Progress { held, done } = progress;
        Watch {
            since,
            from: now,
            done,
            // A connection with only short messages never reaches `PROGRESS_MIN`, so never require
            // more than the data that it holds.
            required: (held / PERIODS_MAX).max(PROGRESS_MIN).min(held),
            is_reported: false,
        }
    }

    fn has_progressed(&self, done: u64) -> bool {
        done.saturating_sub(self.done) >= self.required
    }

    /// Handles a check that found too few bytes read or acknowledged. Once that has lasted for a
    /// whole `PERIOD`, returns when the stall began. Each stall is returned only once.
    fn check(&mut self, now: Time, progress: Progress) -> Option<Time> {
        if now - self.from < PERIOD {
            return None;
        }
        let was_reported = self.is_reported;
        *self = Watch::new(self.since, now, progress);
        self.is_reported = true;
        (!was_reported).then_some(self.since)
    }
}

impl Connection {
    /// Attaches a new connection to its endpoint's memory budget.
    pub(crate) fn set_budget(&mut self, budget: Arc<Budget>) {
        self.account = Account::with(budget);
        if self.account.is_tight() && self.handshake_is(Handshake::is_syn_sent) {
            let window = first_window(self.config.receive_window(), self.account.share());
            self.receiver.set_first_window(window);
        }
    }

    /// Checks whether the connection has stalled, and if so queues an event for the endpoint.
    pub(in crate::connection) fn check_stall(&mut self, now: Time) {
        let progress = self.progress();
        if let Some(since) = self.stall.check(now, progress) {
            self.pending.rare().stalled = Some(since);
        }
    }

    /// Schedules another check of a stalled connection, after some data was read or acknowledged.
    #[inline(always)]
    pub(in crate::connection) fn recheck_stall(&mut self, now: Time) {
        if self.stall.is_reported() {
            self.arm_housekeeping(now);
        }
    }

    /// Resets the connection to free its memory, if it is still stalled. Returns whether it did.
    ///
    /// Every later read fails, unless the incoming stream is complete and none of its unread data
    /// is discarded.
    pub fn evict(&mut self, eviction: Eviction) -> bool {
        if self.phase == Phase::Opening && self.has_tls_handshake() {
            self.abort(ResetCode::RESOURCES);
            return true;
        }
        let is_stalled = self.stall.is_stalled(self.progress().done);
        if !is_stalled || self.phase != Phase::Open {
            return false;
        }
        let unread = len_u64(self.receiver.unread());
        let keeps_received =
            self.receiver.is_complete() && (eviction == Eviction::Unconfirmed || unread == 0);
        // Evict anyway if the unacknowledged data exceeds the unread data. Otherwise a peer could
        // keep a large response in memory by leaving one unread byte before its FIN.
        let unacked = self.sender.end().since(self.sender.snd_una());
        if keeps_received && unacked <= unread {
            return false;
        }
        self.ending.queue_reset(ResetCode::RESOURCES);
        self.fail(Truncation::Evicted.reason());
        if !keeps_received {
            self.pending
                .wake(self.receiver.truncate(Truncation::Evicted));
        }
        self.account.trim(self.memory());
        true
    }

    fn progress(&self) -> Progress {
        let (read, acked) = (self.receiver.read_offset(), self.sender.snd_una());
        let received = self.receiver.highest().since(read);
        Progress {
            held: received.saturating_add(self.sender.end().since(acked)),
            done: read.get().saturating_add(acked.get()),
        }
    }
}

#[cfg(test)]
mod tests;
