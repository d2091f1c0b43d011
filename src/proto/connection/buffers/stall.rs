//! Detects a stalled connection, which its endpoint may evict when memory is exhausted.
//!
//! A connection is stalled if it holds data, and too little of that data was read or acknowledged
//! during one [`PERIOD`]. The check runs once a second, so it adds no cost per packet. See
//! `docs/internals/DESIGN.md`, "Memory pressure".

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::time::Time;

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

/// Byte counts of the stream, summed over both directions.
#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    /// Bytes received and not read, or written and not acknowledged.
    pub held: u64,
    /// The total bytes read or acknowledged.
    pub done: u64,
}

/// Tracks whether a connection's buffered data makes progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum StallState {
    /// The connection held no data at the last check, or has not been checked.
    Unwatched,
    /// The connection held data at the last check.
    Watched(Watch),
}

/// How many bytes had been read or acknowledged when a connection's current stall measurement
/// began, and how many more are needed for it not to count as stalled.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Watch {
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
    pub(super) fn is_watched(self) -> bool {
        matches!(self, StallState::Watched(watch) if !watch.is_reported)
    }

    /// Returns whether a stall has been reported. Only new progress then needs another check.
    pub(super) fn is_reported(self) -> bool {
        matches!(self, StallState::Watched(watch) if watch.is_reported)
    }

    /// Checks the progress. If this finds a new stall, it returns the time at which the stall
    /// began.
    pub(super) fn check(&mut self, now: Time, progress: Progress) -> Option<Time> {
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
    pub(super) fn is_stalled(self, done: u64) -> bool {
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

#[cfg(test)]
mod tests;
