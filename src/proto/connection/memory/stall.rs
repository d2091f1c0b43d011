//! Detects stalled connections, and evicts them when the endpoint's memory is exhausted.
//!
//! A connection is stalled if it holds data, and too little of it was read or acknowledged during
//! one [`WINDOW`]. It is checked once a second, so packets cost nothing. See `docs/LIMITS.md`,
//! "Memory pressure".

use crate::connection::discard::Truncation;
use crate::connection::{Budget, Connection, Phase};
use crate::error::ResetCode;
use crate::stream::RecvCredit;
use crate::time::Time;
use crate::wire::len_u64;

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::connection::memory::autotune::SMALL_WINDOW;
use crate::connection::memory::budget::Account;

/// The period over which progress is measured. It outlasts a brief pause of a reader or of the
/// network, and covers several datagrams at 10 kbit/s.
const WINDOW: Duration = Duration::from_secs(8);
/// Bytes in a [`WINDOW`] that are enough for a connection that holds little: 512 a second. Less would let one
/// peer hold many windows for next to nothing.
const STEP_MIN: u64 = 4 << 10;
/// The windows of 8 s in ten minutes: what is held shall not take longer at its pace.
const WINDOWS_MAX: u64 = 75;

/// What an eviction may discard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Eviction {
    /// Anything but a stream whose FIN was acknowledged, which its sender regards as delivered.
    Unconfirmed,
    /// Everything.
    LastResort,
}

/// Bytes of the stream, both directions together.
#[derive(Clone, Copy, Debug)]
struct Progress {
    /// Received and not read, or written and not acknowledged.
    held: u64,
    /// Ever read, or acknowledged.
    done: u64,
}

/// Whether a connection that holds memory moves.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(in crate::connection) enum Standing {
    /// It holds nothing, or nobody has looked.
    Moves,
    /// It held memory when it was looked at.
    Watched(Watch),
}

/// How far a connection had come, and how far it must come to count as moving.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(in crate::connection) struct Watch {
    /// No step was made since.
    since: Time,
    /// The present window began then, with so much done.
    from: Time,
    done: u64,
    /// Bytes to do in a window.
    step: u64,
    /// The endpoint was told that it stands still.
    is_told: bool,
}

impl Standing {
    /// Whether somebody is to look again, even if nothing happens.
    pub(in crate::connection) fn is_watched(self) -> bool {
        matches!(self, Standing::Watched(watch) if !watch.is_told)
    }

    /// Whether somebody is to look again once something has moved.
    pub(in crate::connection) fn is_told(self) -> bool {
        matches!(self, Standing::Watched(watch) if watch.is_told)
    }

    /// Looks how far it has come. Since when it stands still, if that is news.
    fn look(&mut self, now: Time, progress: Progress) -> Option<Time> {
        if progress.held == 0 {
            *self = Standing::Moves;
            return None;
        }
        match self {
            Standing::Watched(watch) if !watch.has_moved(progress.done) => {
                watch.look(now, progress)
            }
            Standing::Watched(_) | Standing::Moves => {
                *self = Standing::Watched(Watch::new(now, now, progress));
                None
            }
        }
    }

    /// Whether it stood still when it was looked at, and has not moved since, with so many bytes done.
    fn stands(self, done: u64) -> bool {
        matches!(self, Standing::Watched(watch) if watch.is_told && !watch.has_moved(done))
    }
}

impl Watch {
    /// A new window, of a connection that made no step since.
    fn new(since: Time, now: Time, progress: Progress) -> Self {
        let Progress { held, done } = progress;
        Watch {
            since,
            from: now,
            done,
            // A dialogue that is seen between two short messages moves by them.
            step: (held / WINDOWS_MAX).max(STEP_MIN).min(held),
            is_told: false,
        }
    }

    fn has_moved(&self, done: u64) -> bool {
        done.saturating_sub(self.done) >= self.step
    }

    /// It has not made a step: whether for too long.
    fn look(&mut self, now: Time, progress: Progress) -> Option<Time> {
        if now - self.from < WINDOW {
            return None;
        }
        let was_told = self.is_told;
        *self = Watch::new(self.since, now, progress);
        self.is_told = true;
        (!was_told).then_some(self.since)
    }
}

impl Connection {
    /// Has the connection take its memory from this budget, as all of its endpoint do; for one that is new.
    pub(crate) fn share(&mut self, budget: Arc<Budget>) {
        self.account = Account::with(budget);
        if self.account.is_tight() && self.syn_sent().is_some() {
            let window = self.config.receive_window().min(SMALL_WINDOW);
            self.recv_credit = RecvCredit::new(window);
        }
    }

    /// Looks whether data stands still: if so, the endpoint is told.
    pub(in crate::connection) fn look_at_progress(&mut self, now: Time) {
        let progress = self.progress();
        if let Some(since) = self.standing.look(now, progress) {
            self.pending.stalled = Some(since);
        }
    }

    /// Something was taken: whether it is enough, a look in a second tells.
    pub(in crate::connection) fn look_again(&mut self, now: Time) {
        if self.standing.is_told() {
            self.arm_rest(now);
        }
    }

    /// Calls [`Connection::evict_with`] with [`Eviction::Unconfirmed`].
    pub fn evict(&mut self) -> bool {
        self.evict_with(Eviction::Unconfirmed)
    }

    /// Resets the connection to free its memory, if it is still stalled. Returns whether it did.
    ///
    /// Unless the whole incoming stream has been read or is kept, every later read fails.
    pub fn evict_with(&mut self, eviction: Eviction) -> bool {
        let stands = self.standing.stands(self.progress().done);
        if !stands || self.phase != Phase::Open {
            return false;
        }
        let unread = len_u64(self.assembler.unread());
        let keeps_received =
            self.recv_half.is_complete() && (eviction == Eviction::Unconfirmed || unread == 0);
        // A peer cannot pin a large response by leaving one unread byte before its FIN.
        let unacked = self.send.end().since(self.send.snd_una());
        if keeps_received && unacked <= unread {
            return false;
        }
        self.wants.reset = Some(ResetCode::RESOURCES);
        self.fail(Truncation::Evicted.reason());
        if !keeps_received {
            self.truncate(Truncation::Evicted);
        }
        self.account.rest(self.memory());
        true
    }

    fn progress(&self) -> Progress {
        let (read, acked) = (self.assembler.read_offset(), self.send.snd_una());
        let received = self.assembler.highest().since(read);
        Progress {
            held: received.saturating_add(self.send.end().since(acked)),
            done: read.get().saturating_add(acked.get()),
        }
    }
}

#[cfg(test)]
mod tests;
