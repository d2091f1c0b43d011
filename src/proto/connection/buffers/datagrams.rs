//! Unreliable datagrams. Each is sent at most once, in a packet of its own.
//!
//! They are subject to congestion control and pacing, but not to flow control. A full queue drops
//! its oldest datagram, because the newest is usually the most useful. A sender may also limit
//! how long one waits. If stream data is queued too, the two kinds of packet alternate.
//!
//! ```text
//! send_datagram -> [ waiting ] -> DGRAM -> network -> [ arrived ] -> recv_datagram
//!                  drops oldest             loss      drops oldest
//! ```

#![deny(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::as_conversions
)]

mod drain;

use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use self::drain::Drain;
pub(in crate::connection) use self::drain::Flight;
use crate::limits::{DATAGRAM_BYTES_QUEUED_MAX, DATAGRAMS_QUEUED_MAX};
use crate::time::Time;

/// The send and receive queues for datagrams, and their statistics.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(in crate::connection) struct Datagrams {
    /// The largest datagram that the peer accepts, or 0 if it accepts none.
    peer_max: u16,
    /// Allocated for the first datagram, because most connections carry none.
    queues: Option<Box<Queues>>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Queues {
    /// Each datagram has the time at which it was queued.
    waiting: Queue<Time>,
    arrived: Queue<()>,
    /// How long a datagram may wait to be sent.
    max_age: Option<Duration>,
    drain: Drain,
    /// The last packet sent was a datagram, so queued stream data goes next.
    yields: bool,
    counts: Counts,
}

/// Datagram statistics.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(in crate::connection) struct Counts {
    /// Datagrams sent.
    pub sent: u64,
    /// Datagrams sent and declared lost.
    pub lost: u64,
    /// Datagrams dropped before they were sent.
    pub unsent: u64,
    /// The part of `unsent` that exceeded the maximum age.
    pub expired: u64,
    /// Datagrams received.
    pub received: u64,
    /// Datagrams received, but dropped before the application read them.
    pub unread: u64,
}

/// A bounded queue that drops its oldest datagrams when it is full.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Queue<Stamp> {
    items: VecDeque<(Stamp, Box<[u8]>)>,
    bytes: usize,
}

impl<Stamp> Queue<Stamp> {
    /// Appends a datagram, and returns how many older ones were dropped to make space.
    fn push(&mut self, stamp: Stamp, data: &[u8]) -> u64 {
        let mut dropped = 0;
        while self.items.len() >= DATAGRAMS_QUEUED_MAX
            || self.bytes.saturating_add(data.len()) > DATAGRAM_BYTES_QUEUED_MAX
        {
            if self.pop().is_none() {
                break;
            }
            dropped += 1;
        }
        self.bytes += data.len();
        self.items.push_back((stamp, data.into()));
        dropped
    }

    fn pop(&mut self) -> Option<Box<[u8]>> {
        let (_, data) = self.items.pop_front()?;
        self.bytes -= data.len();
        Some(data)
    }

    fn clear(&mut self) -> u64 {
        self.bytes = 0;
        let dropped = crate::wire::len_u64(self.items.len());
        self.items = VecDeque::new();
        dropped
    }
}

impl Queues {
    fn expire(&mut self, now: Time) {
        let Some(max_age) = self.max_age else {
            return;
        };
        while (self.waiting.items.front()).is_some_and(|(since, _)| now - *since > max_age) {
            self.waiting.pop();
            self.counts.unsent += 1;
            self.counts.expired += 1;
        }
    }
}

impl Datagrams {
    fn queues(&mut self) -> &mut Queues {
        self.queues.get_or_insert_default()
    }

    pub(in crate::connection) fn counts(&self) -> Counts {
        self.queues.as_ref().map(|it| it.counts).unwrap_or_default()
    }

    pub(in crate::connection) fn peer_max(&self) -> u16 {
        self.peer_max
    }

    pub(in crate::connection) fn set_peer_max(&mut self, max: u16) {
        self.peer_max = max;
    }

    #[inline]
    pub(in crate::connection) fn max_age(&self) -> Option<Duration> {
        self.queues.as_ref()?.max_age
    }

    pub(in crate::connection) fn set_max_age(&mut self, age: Option<Duration>) {
        let queues = self.queues();
        queues.max_age = age;
        if age.is_none() {
            queues.drain = Drain::default();
        }
    }

    /// Drops the datagrams that have waited for longer than the maximum age.
    #[inline]
    pub(in crate::connection) fn expire(&mut self, now: Time) {
        if let Some(queues) = &mut self.queues {
            queues.expire(now);
        }
    }

    /// Starts or ends a pause that lets the network's queue drain.
    pub(in crate::connection) fn on_flight(&mut self, flight: Flight) {
        self.queues().drain.update(flight);
    }

    /// Returns whether a datagram is queued, and no such pause holds it back.
    #[inline]
    pub(in crate::connection) fn is_ready(&self) -> bool {
        (self.queues.as_ref())
            .is_some_and(|it| !it.waiting.items.is_empty() && !it.drain.is_holding())
    }

    /// Queues a datagram for sending, or only counts it if there is no memory for it.
    pub(super) fn send(&mut self, now: Time, data: &[u8], has_room: bool) {
        let queues = self.queues();
        queues.counts.unsent += if has_room {
            queues.waiting.push(now, data)
        } else {
            1
        };
    }

    /// Queues a datagram for the application, or only counts it if there is no use or memory for it.
    pub(super) fn on_received(&mut self, data: &[u8], is_kept: bool) {
        let queues = self.queues();
        queues.counts.received += 1;
        queues.counts.unread += if is_kept {
            queues.arrived.push((), data)
        } else {
            1
        };
    }

    pub(super) fn has_arrived(&self) -> bool {
        let queues = self.queues.as_ref();
        queues.is_some_and(|it| !it.arrived.items.is_empty())
    }

    /// Removes the oldest received datagram.
    pub(in crate::connection) fn receive(&mut self) -> Option<Box<[u8]>> {
        self.queues.as_mut()?.arrived.pop()
    }

    /// Records that a datagram was declared lost.
    pub(in crate::connection) fn on_lost(&mut self) {
        self.queues().counts.lost += 1;
    }

    /// Returns whether both queues are empty.
    pub(in crate::connection) fn is_empty(&self) -> bool {
        let is_empty = |it: &Queues| it.waiting.items.is_empty() && it.arrived.items.is_empty();
        self.queues.as_deref().is_none_or(is_empty)
    }

    /// Returns the bytes held by both queues.
    pub(in crate::connection) fn memory(&self) -> usize {
        self.queues
            .as_ref()
            .map_or(0, |it| it.waiting.bytes + it.arrived.bytes)
    }

    /// Returns whether a datagram is queued for sending.
    pub(in crate::connection) fn is_waiting(&self) -> bool {
        self.queues
            .as_ref()
            .is_some_and(|it| !it.waiting.items.is_empty())
    }

    /// Returns the length of the next datagram to send, or 0 if there is none.
    pub(in crate::connection) fn next_len(&self) -> usize {
        let next = self.queues.as_ref().and_then(|it| it.waiting.items.front());
        next.map_or(0, |(_, data)| data.len())
    }

    /// Removes the next datagram to send. Returns its sequence number and payload.
    pub(in crate::connection) fn take(&mut self) -> Option<(u64, Box<[u8]>)> {
        let queues = self.queues.as_mut()?;
        let data = queues.waiting.pop()?;
        let count = queues.counts.sent;
        queues.counts.sent += 1;
        queues.yields = true;
        Some((count, data))
    }

    /// Records that stream data was sent, so that a datagram may go next.
    pub(in crate::connection) fn on_stream_sent(&mut self) {
        if let Some(queues) = &mut self.queues {
            queues.yields = false;
        }
    }

    /// Returns whether the next packet should be a datagram. Datagrams at the head of the queue
    /// that exceed `max` bytes are dropped first.
    #[inline]
    pub(in crate::connection) fn is_next(&mut self, max: usize, has_stream_data: bool) -> bool {
        while self.is_waiting() && self.next_len() > max {
            self.queues().waiting.pop();
            self.queues().counts.unsent += 1;
        }
        self.is_ready() && !(self.queues().yields && has_stream_data)
    }

    /// Drops the datagrams that are queued for sending.
    pub(in crate::connection) fn stop(&mut self) {
        if let Some(queues) = &mut self.queues {
            queues.counts.unsent += queues.waiting.clear();
        }
    }
}
