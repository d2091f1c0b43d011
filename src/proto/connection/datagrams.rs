//! Unreliable datagrams. Each is sent at most once, in a packet of its own.
//!
//! They are subject to congestion control and pacing, but not to flow control. A full queue drops
//! its oldest datagram, because the newest is usually the most useful. If stream data is queued
//! too, the two kinds of packet alternate.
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

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::{Connection, Phase};
use crate::limits::{DATAGRAM_BYTES_QUEUED_MAX, DATAGRAMS_QUEUED_MAX};

/// A datagram cannot be sent, or there is none to receive.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DatagramError {
    /// No datagram has arrived, or the handshake is still in progress.
    #[error("no datagram yet")]
    Blocked,
    /// The peer does not accept datagrams.
    #[error("the peer does not accept datagrams")]
    Unsupported,
    /// The datagram exceeds the current size limit, and was not queued.
    #[error("the datagram has {len} bytes; the limit is {max}")]
    TooLarge {
        /// The datagram's length in bytes.
        len: usize,
        /// The current limit in bytes.
        max: usize,
    },
    /// This direction was shut down, or the connection is closed.
    #[error("the connection is closed for datagrams")]
    Closed,
}

/// The send and receive queues for datagrams, and their statistics.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Datagrams {
    /// The largest datagram that the peer accepts, or 0 if it accepts none.
    pub(super) peer_max: u16,
    /// Allocated for the first datagram, because most connections carry none.
    queues: Option<Box<Queues>>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Queues {
    waiting: Queue,
    arrived: Queue,
    /// The last packet sent was a datagram, so queued stream data goes next.
    yields: bool,
    counts: Counts,
}

/// Datagram statistics.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Counts {
    /// Datagrams sent.
    pub(super) sent: u64,
    /// Datagrams sent and declared lost.
    pub(super) lost: u64,
    /// Datagrams dropped before they were sent.
    pub(super) unsent: u64,
    /// Datagrams received.
    pub(super) received: u64,
    /// Datagrams received, but dropped before the application read them.
    pub(super) unread: u64,
}

/// A bounded queue that drops its oldest datagrams when it is full.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Queue {
    items: VecDeque<Box<[u8]>>,
    bytes: usize,
}

impl Queue {
    /// Appends a datagram, and returns how many older ones were dropped to make space.
    fn push(&mut self, data: &[u8]) -> u64 {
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
        self.items.push_back(data.into());
        dropped
    }

    fn pop(&mut self) -> Option<Box<[u8]>> {
        let data = self.items.pop_front()?;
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

impl Datagrams {
    fn queues(&mut self) -> &mut Queues {
        self.queues.get_or_insert_default()
    }

    pub(super) fn counts(&self) -> Counts {
        self.queues.as_ref().map(|it| it.counts).unwrap_or_default()
    }

    /// Records that a datagram was declared lost.
    pub(super) fn on_lost(&mut self) {
        self.queues().counts.lost += 1;
    }

    /// Returns whether both queues are empty.
    pub(super) fn is_empty(&self) -> bool {
        let is_empty = |it: &Queues| it.waiting.items.is_empty() && it.arrived.items.is_empty();
        self.queues.as_deref().is_none_or(is_empty)
    }

    /// Returns the bytes held by both queues.
    pub(super) fn memory(&self) -> usize {
        self.queues
            .as_ref()
            .map_or(0, |it| it.waiting.bytes + it.arrived.bytes)
    }

    /// Returns whether a datagram is queued for sending.
    pub(super) fn is_waiting(&self) -> bool {
        self.queues
            .as_ref()
            .is_some_and(|it| !it.waiting.items.is_empty())
    }

    /// Returns the length of the next datagram to send, or 0 if there is none.
    pub(super) fn next_len(&self) -> usize {
        let next = self.queues.as_ref().and_then(|it| it.waiting.items.front());
        next.map_or(0, |data| data.len())
    }

    /// Removes the next datagram to send. Returns its sequence number and payload.
    pub(super) fn take(&mut self) -> Option<(u64, Box<[u8]>)> {
        let queues = self.queues.as_mut()?;
        let data = queues.waiting.pop()?;
        let count = queues.counts.sent;
        queues.counts.sent += 1;
        queues.yields = true;
        Some((count, data))
    }

    /// Records that stream data was sent, so that a datagram may go next.
    pub(super) fn on_stream_sent(&mut self) {
        if let Some(queues) = &mut self.queues {
            queues.yields = false;
        }
    }

    /// Returns whether the next packet should be a datagram. Datagrams at the head of the queue
    /// that exceed `max` bytes are dropped first.
    #[inline]
    fn is_next(&mut self, max: usize, has_stream_data: bool) -> bool {
        while self.is_waiting() && self.next_len() > max {
            self.queues().waiting.pop();
            self.queues().counts.unsent += 1;
        }
        self.is_waiting() && !(self.queues().yields && has_stream_data)
    }

    /// Drops the datagrams that are queued for sending.
    pub(super) fn stop(&mut self) {
        if let Some(queues) = &mut self.queues {
            queues.counts.unsent += queues.waiting.clear();
        }
    }
}

impl Connection {
    /// Returns the largest datagram that currently fits into one packet, in bytes. Returns `None`
    /// if the peer accepts no datagrams, or the connection is not open.
    ///
    /// The limit grows during path MTU discovery. It is at least 1,168 (1,152 in secure mode),
    /// unless the peer or the path allows less.
    pub fn datagram_len_max(&self) -> Option<usize> {
        let peer = usize::from(self.datagrams.peer_max);
        let packet = usize::from(self.mtu.datagram_limit()).saturating_sub(self.overhead());
        (self.phase == Phase::Open && peer > 0).then(|| peer.min(packet))
    }

    /// Queues a datagram, which is sent at most once. If the queue is full, its oldest is dropped.
    ///
    /// # Errors
    /// [`DatagramError`] if the peer accepts no datagrams, this one is too large, or the connection
    /// is still opening or already closed.
    pub fn send_datagram(&mut self, data: &[u8]) -> Result<(), DatagramError> {
        if self.phase == Phase::Closed || self.sender.is_closed() {
            return Err(DatagramError::Closed);
        }
        if self.phase == Phase::Opening {
            return Err(DatagramError::Blocked);
        }
        let max = self.datagram_len_max().ok_or(DatagramError::Unsupported)?;
        if data.len() > max {
            let len = data.len();
            if len <= usize::from(self.datagrams.peer_max) {
                self.mtu.want_larger();
            }
            return Err(DatagramError::TooLarge { len, max });
        }
        let after = self.memory().saturating_add(data.len());
        self.datagrams.queues().counts.unsent += if self.account.admits(after) {
            self.datagrams.queues().waiting.push(data)
        } else {
            1
        };
        Ok(())
    }

    /// Removes and returns the oldest received datagram.
    ///
    /// # Errors
    /// [`DatagramError::Blocked`] if none is queued, or [`DatagramError::Closed`] if in addition
    /// the peer has sent its FIN or the connection is closed.
    pub fn recv_datagram(&mut self) -> Result<Box<[u8]>, DatagramError> {
        match self
            .datagrams
            .queues
            .as_mut()
            .and_then(|it| it.arrived.pop())
        {
            Some(data) => Ok(data),
            None if self.phase == Phase::Closed || self.receiver.is_complete() => {
                Err(DatagramError::Closed)
            }
            None => Err(DatagramError::Blocked),
        }
    }

    /// Handles a received DGRAM. Returns false if this side accepts no datagrams of that size.
    pub(super) fn process_datagram(&mut self, data: &[u8]) -> bool {
        if data.len() > usize::from(self.config.datagram_max()) || self.config.datagram_max() == 0 {
            return false;
        }
        self.datagrams.queues().counts.received += 1;
        self.reach.on_datagram(self.latest, false);
        let after = self.memory().saturating_add(data.len());
        // Datagrams are unreliable, so drop this one if the application has dropped the stream or
        // memory is short. A connection is never evicted for its unread datagrams, so they must not
        // fill the last quarter of the memory budget.
        let is_first = self.datagrams.queues().arrived.items.is_empty();
        let has_room = (is_first || self.account.has_spare_share()) && self.account.admits(after);
        self.datagrams.queues().counts.unread += if self.ending.is_released() || !has_room {
            1
        } else {
            self.pending.wake_reader();
            self.datagrams.queues().arrived.push(data)
        };
        true
    }

    /// Returns whether the next packet should be a datagram. None is sent until the handshake is
    /// confirmed, because the packet would also need space for the cookie.
    pub(super) fn is_datagram_next(&mut self, has_stream_data: bool) -> bool {
        let max = usize::from(self.mtu.datagram_limit()).saturating_sub(self.overhead());
        self.is_confirmed()
            && self.datagrams.is_next(max, has_stream_data)
            && self.fits_path(self.datagram_packet_max())
    }

    /// Returns whether a packet of this size may be sent to the current address. Until that address
    /// is validated, a packet must fit both the base MTU and the anti-amplification limit.
    fn fits_path(&self, size: u16) -> bool {
        let is_small = !self.reach.path().is_unvalidated() || size <= self.datagram_size();
        is_small && self.path_allows(size.into())
    }

    /// Returns the maximum size of the packet for the next datagram. The size includes an ACK block
    /// only if the datagram and the block together fit into a full packet.
    pub(super) fn datagram_packet_max(&self) -> u16 {
        let alone = u16::try_from(self.overhead() + self.datagrams.next_len()).unwrap_or(u16::MAX);
        self.datagram_size().max(alone)
    }
}
