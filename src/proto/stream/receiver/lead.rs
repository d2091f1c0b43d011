//! Keeps the receive window ahead of a sender whose flights grow faster than by doubling.
//!
//! The tuner acts once per round trip, which is too late for such a sender. The *lead* is added to
//! the tuned window while a flight arrives. It follows the growth of the recent arrivals, so a steady
//! transfer and a slow reader have none. The endpoint's budget bounds the sum of all leads.

use serde::{Deserialize, Serialize};

use crate::wire::Offset;

/// The window allows for a next flight of this multiple of the recent growth.
const GROWTH: u64 = 8;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Lead {
    /// The read offsets at the starts of the last three tuning rounds, newest first. A path that
    /// allows no lead has none.
    read_at: Option<[Offset; 3]>,
    /// The part of the window that is beyond the tuned one.
    bytes: u64,
}

impl Lead {
    /// Starts a tuning round.
    pub(super) fn on_round(&mut self, read: Offset, is_allowed: bool) {
        self.read_at = is_allowed.then(|| {
            let [newest, previous, _] = self.read_at.unwrap_or_default();
            [read, newest, previous]
        });
    }

    /// Forgets the recent arrivals.
    pub(super) fn on_idle(&mut self, read: Offset) {
        (self.read_at, self.bytes) = (self.read_at.and(Some([read; 3])), 0);
    }

    pub(super) fn is_allowed(&self) -> bool {
        self.read_at.is_some()
    }

    /// Returns the window for the next flight. Data behind a gap counts as read, because the
    /// application is waiting for it. Data that it leaves unread counts against the window.
    pub(super) fn wanted_window(&self, read: Offset, rcv_nxt: Offset, highest: Offset) -> u64 {
        // A flight can span the end of a tuning round, so two rounds count as recent.
        let [_, previous, earlier] = self.read_at.unwrap_or_default();
        let recent = read.since(previous) + highest.since(rcv_nxt);
        let steady = 2 * previous.since(earlier);
        let growth = recent.saturating_sub(steady + rcv_nxt.since(read));
        growth.saturating_mul(GROWTH)
    }

    /// Sets the size of the lead, and returns the previous one.
    pub(super) fn replace(&mut self, bytes: u64) -> u64 {
        std::mem::replace(&mut self.bytes, bytes)
    }
}
