//! Chooses the connections to evict when the endpoint's memory is exhausted.
//!
//! Only stalled connections are evicted, starting with the one that has been stalled longest. A
//! stream whose FIN was acknowledged is exempt at first, because its sender regards it as
//! delivered. It is discarded only if memory stays exhausted for [`LAST_RESORT_AFTER`].
//!
//! If the connection of such a stream mostly holds a stalled response, that is reset earlier, and
//! the stream stays readable.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Endpoint, Handle};
use crate::connection::{Budget, Connection, Eviction};
use crate::time::Time;

/// A stream whose FIN was acknowledged is discarded only after memory has been exhausted for this
/// long, and its connection has been stalled for this long. A reader that pauses for a minute
/// therefore loses nothing.
const LAST_RESORT_AFTER: Duration = Duration::from_secs(90);

/// The stalled connections, which are the candidates for eviction. Each connection is in at most
/// one of the queues.
#[derive(Debug, Default)]
pub(super) struct Stalled {
    waiting: StallQueue,
    /// The stalled connections that survived [`Eviction::Unconfirmed`], for example because they
    /// hold a received stream whose FIN was acknowledged.
    exempt: StallQueue,
    /// Whether eviction is in progress: memory was exhausted, and too little has been freed since.
    is_evicting: bool,
    /// The start of the current period of uninterrupted memory exhaustion.
    exhausted_since: Option<Time>,
}

impl Stalled {
    /// Returns whether a connection can be evicted as soon as memory is exhausted.
    pub(super) fn has_candidate(&self) -> bool {
        self.waiting.first().is_some()
    }

    pub(super) fn remove(&mut self, handle: Handle) {
        self.waiting.remove(handle);
        self.exempt.remove(handle);
    }
}

/// Connections in the order in which they stalled.
#[derive(Debug, Default)]
struct StallQueue {
    by_time: BTreeSet<(Time, Handle)>,
    since: BTreeMap<Handle, Time>,
}

impl StallQueue {
    fn insert(&mut self, handle: Handle, since: Time) {
        self.since.insert(handle, since);
        self.by_time.insert((since, handle));
    }

    fn remove(&mut self, handle: Handle) {
        if let Some(since) = self.since.remove(&handle) {
            self.by_time.remove(&(since, handle));
        }
    }

    fn first(&self) -> Option<(Time, Handle)> {
        self.by_time.first().copied()
    }
}

impl Endpoint {
    /// Returns the memory budget that the connections share.
    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    /// Records that a connection's buffered data has made no progress since `since`, or that its
    /// TLS handshake was refused then.
    pub(crate) fn on_stalled(&mut self, handle: Handle, since: Time) {
        if self.handshakes.contains(handle) {
            self.handshakes.on_refused(since, handle);
        } else if self.table.get(handle).is_some() {
            self.stalled.remove(handle);
            self.stalled.waiting.insert(handle, since);
        }
    }

    /// Returns the next connection to evict with [`Connection::evict`], if memory is
    /// exhausted or the table of TLS handshakes is full.
    ///
    /// After each received datagram, call this method until it returns `None`.
    #[inline]
    pub fn poll_eviction(&mut self, now: Time) -> Option<(Handle, Eviction)> {
        if let Some(handle) = self.handshakes.take_evicted() {
            return Some((handle, Eviction::Unconfirmed));
        }
        if !self.stalled.is_evicting && !self.budget.is_exhausted() {
            self.stalled.exhausted_since = None;
            return None;
        }
        self.choose_eviction(now)
    }

    #[cold]
    fn choose_eviction(&mut self, now: Time) -> Option<(Handle, Eviction)> {
        if let Some(handle) = self.next_unconfirmed() {
            return Some((handle, Eviction::Unconfirmed));
        }
        let stalled = &mut self.stalled;
        let is_overdue = |start: Time| super::since(now, start) >= LAST_RESORT_AFTER;
        // Once last-resort evictions have begun, they continue until enough memory is free.
        let is_due = stalled.is_evicting && stalled.exhausted_since.is_some_and(is_overdue);
        let oldest = stalled.exempt.first();
        if let Some((_, handle)) = oldest.filter(|(since, _)| is_due && is_overdue(*since)) {
            stalled.exempt.remove(handle);
            return Some((handle, Eviction::LastResort));
        }
        let is_exhausted = self.budget.is_exhausted();
        stalled.exhausted_since = is_exhausted.then(|| stalled.exhausted_since.unwrap_or(now));
        None
    }

    /// Returns the next connection for [`Eviction::Unconfirmed`].
    fn next_unconfirmed(&mut self) -> Option<Handle> {
        let stalled = &mut self.stalled;
        stalled.is_evicting = if stalled.is_evicting {
            !self.budget.is_relieved()
        } else {
            self.budget.is_exhausted()
        };
        let (since, handle) = stalled.waiting.first().filter(|_| stalled.is_evicting)?;
        stalled.waiting.remove(handle);
        stalled.exempt.insert(handle, since);
        Some(handle)
    }

    /// Attaches the connection to the endpoint's memory budget.
    pub(super) fn shared(&self, mut connection: Connection) -> Connection {
        connection.set_budget(self.budget.clone());
        connection
    }
}
