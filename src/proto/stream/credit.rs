//! Flow control: the send window and the receive window (RFC 9293 s3.8.6).
//!
//! Both right edges are absolute stream offsets. A late ACK or a shrinking window does not move an
//! edge back (RFC 9293 s3.8.6), unless the peer reports that it is out of buffer space.
//!
//! Both sides avoid silly window syndrome (RFC 9293 s3.8.6.2): the receiver does not advertise
//! small increments, and the sender does not fill them. Data that fits in the window is never
//! delayed here.

use serde::{Deserialize, Serialize};

use crate::wire::{Offset, Window};

/// The send window, as advertised by the peer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SendCredit {
    limit: Offset,
    largest_window: u64,
    /// The highest `ack_offset` seen.
    acked: Offset,
}

impl SendCredit {
    /// Creates the send window from the value in the peer's SYN or SYNACK.
    pub(crate) fn new(window: Window) -> Self {
        let bytes = u64::from(window.get());
        SendCredit {
            limit: Offset::ZERO.plus(bytes),
            largest_window: bytes,
            acked: Offset::ZERO,
        }
    }

    /// Applies the window from an ACK block. Returns true if the right edge advanced.
    pub(crate) fn update(&mut self, ack_offset: Offset, window: Window) -> bool {
        let bytes = u64::from(window.get());
        self.largest_window = self.largest_window.max(bytes);
        let edge = ack_offset.plus(bytes);
        let moved = edge > self.limit;
        self.limit = self.limit.max(edge);
        self.acked = self.acked.max(ack_offset);
        moved
    }

    /// Moves the right edge back, for a peer that is short of buffer space. Call it before
    /// `update`.
    ///
    /// Does nothing unless the ACK advances `ack_offset`, because any other ACK may be an old one
    /// that was reordered.
    pub(crate) fn withdraw(&mut self, ack_offset: Offset, window: Window) {
        if ack_offset > self.acked {
            self.limit = self.limit.min(ack_offset.plus(window.get().into()));
        }
    }

    /// Returns the right edge. No byte at or beyond it may be sent.
    pub(crate) fn limit(&self) -> Offset {
        self.limit
    }

    /// Returns the largest window seen in bytes, which silly window avoidance needs.
    #[cfg(test)]
    pub(crate) fn largest_window(&self) -> u64 {
        self.largest_window
    }

    /// Returns whether enough of the window is open at `snd_nxt` to send a packet.
    ///
    /// The open part of the window must fit all `unsent` bytes, a full payload of `mss` bytes, or
    /// half of the largest window seen (RFC 9293 s3.8.6.2.1).
    pub(crate) fn is_worth_sending(&self, snd_nxt: Offset, unsent: u64, mss: u64) -> bool {
        let room = self.limit.since(snd_nxt);
        let enough = unsent.min(mss).min(self.largest_window / 2).max(1);
        unsent > 0 && room >= enough
    }
}

/// The receive window that this side advertises.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RecvCredit {
    window: u64,
    edge: Offset,
}

impl RecvCredit {
    /// Creates a receive window of `window` bytes, which the handshake has already advertised.
    pub(crate) fn new(window: u32) -> Self {
        let window = u64::from(window);
        RecvCredit {
            window,
            edge: Offset::ZERO.plus(window),
        }
    }

    /// Returns the right edge that was last advertised.
    pub(crate) fn edge(&self) -> Offset {
        self.edge
    }

    /// Updates and returns the right edge to advertise, given that the application has read up to
    /// `read_offset`.
    ///
    /// The edge never moves back, and advances only in steps of at least `mss` or half the window,
    /// whichever is less (RFC 9293 s3.8.6.2.2).
    pub(crate) fn advertise(&mut self, read_offset: Offset, mss: u64) -> Offset {
        if let Some(edge) = self.next_edge(read_offset, mss) {
            self.edge = edge;
        }
        self.edge
    }

    /// Returns whether to send a window update immediately.
    ///
    /// An update is due if [`RecvCredit::advertise`] would advance the edge and the peer is running
    /// out of window. The peer is running out if it has less than a quarter of the window left, or
    /// too little to send a packet.
    ///
    /// The check for too little to send a packet matters when the window holds only a few packets.
    /// Silly window avoidance can then stall the sender even though more than a quarter of the
    /// window remains.
    pub(crate) fn wants_update(&self, rcv_nxt: Offset, read_offset: Offset, mss: u64) -> bool {
        let left = self.edge.since(rcv_nxt);
        let is_short = left < self.min_step(mss).max(self.window / 4);
        is_short && self.next_edge(read_offset, mss).is_some()
    }

    /// Returns the new right edge, if it has advanced enough to be advertised.
    fn next_edge(&self, read_offset: Offset, mss: u64) -> Option<Offset> {
        let edge = read_offset.plus(self.window);
        (edge.since(self.edge) >= self.min_step(mss)).then_some(edge)
    }

    /// Returns the smallest step by which the edge advances, in bytes.
    fn min_step(&self, mss: u64) -> u64 {
        mss.min(self.window / 2).max(1)
    }

    /// Sets the window size in bytes. A smaller size does not move the right edge back. The edge
    /// stays until the application has read enough (RFC 9293 s3.8.6, "shrinking the window").
    pub(crate) fn set_window(&mut self, window: u64) {
        self.window = window;
    }

    /// Returns the window size in bytes.
    pub(crate) fn window(&self) -> u64 {
        self.window
    }
}

#[cfg(test)]
mod tests;
