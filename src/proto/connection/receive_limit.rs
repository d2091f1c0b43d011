//! Lets a driver offer less than the receive window, so that connections can share a socket buffer.
//!
//! The limit may move the advertised right edge back. The peer is free to ignore that, so data up
//! to the edge of the real window is still accepted.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Connection, Phase};
use crate::wire::Offset;

/// The state of the incoming stream, in stream offsets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Inflow {
    /// The end of the highest data received.
    pub received: u64,
    /// How far the receive window would let the peer send.
    pub window_end: u64,
    /// Whether the peer had more data queued beyond the offset `received`.
    pub has_more: bool,
    /// The shortest RTT measured, if any. It is zero for a loopback address.
    pub min_rtt: Option<Duration>,
}

impl Inflow {
    /// Below this RTT, data in flight is mostly in the receiver's socket buffer.
    pub const NEAR_RTT: Duration = Duration::from_millis(2);
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct ReceiveLimit {
    limit: Option<Offset>,
    /// The right edge in the last ACK block, if it was below the edge of the window.
    offered: Option<Offset>,
    /// The peer's last ACK block reported that it is short of buffer space.
    pub(super) is_peer_short: bool,
}

impl ReceiveLimit {
    /// Returns the right edge to advertise in place of `edge`, and remembers it.
    pub(super) fn offer(&mut self, edge: Offset) -> Offset {
        self.offered = self.limit.filter(|limit| *limit < edge);
        self.offered_or(edge)
    }

    /// Returns the last advertised right edge of the receive window if the driver's limit had
    /// lowered it, and otherwise `edge`.
    pub(super) fn offered_or(&self, edge: Offset) -> Offset {
        self.offered.unwrap_or(edge)
    }

    pub(super) fn is_set(&self) -> bool {
        self.limit.is_some()
    }

    pub(super) fn is_applied(&self) -> bool {
        self.offered.is_some()
    }

    /// Returns whether a window update is needed: the peer may still send less than half of the
    /// bytes that could be offered to it now.
    pub(super) fn wants_update(&self, received: Offset, edge: Offset) -> bool {
        self.offered.is_some_and(|offered| {
            let possible = self.limit.map_or(edge, |limit| limit.min(edge));
            offered.since(received).saturating_mul(2) < possible.since(received)
        })
    }
}

impl Connection {
    /// Records whether the peer reports a shortage of buffer space, and adapts sending to that.
    pub(super) fn set_peer_short(&mut self, is_short: bool) {
        if std::mem::replace(&mut self.receive_limit.is_peer_short, is_short) != is_short {
            // A nearby peer that is short of buffer space needs no pacing. Its receive limit
            // already bounds bursts, and on a busy machine the RTT is mostly scheduling delay.
            let is_near = self
                .min_rtt_or_loopback()
                .is_some_and(|rtt| rtt < Inflow::NEAR_RTT);
            self.recovery.set_low_rtt(self.latest, is_short && is_near);
            self.tune_send();
            self.pending.writable |= !is_short && self.writer_waits;
        }
    }

    fn min_rtt_or_loopback(&self) -> Option<Duration> {
        match self.reach.routing.is_loopback() {
            true => Some(Duration::ZERO),
            false => self.recovery.rtt().min_rtt(),
        }
    }

    /// Returns whether the peer is short of buffer space, and so probably serves many senders.
    #[doc(hidden)]
    pub fn is_peer_overloaded(&self) -> bool {
        self.receive_limit.is_peer_short
    }

    /// Describes the incoming stream. Returns `None` if it has ended.
    #[doc(hidden)]
    pub fn inflow(&self) -> Option<Inflow> {
        let is_open =
            self.phase == Phase::Open && !self.failed && self.recv_half.final_size().is_none();
        is_open.then(|| {
            let window_end = self.window_start().plus(self.recv_credit.window());
            Inflow {
                received: self.assembler.highest().get(),
                window_end: window_end.max(self.recv_credit.edge()).get(),
                has_more: self.reach.peer_has_more(self.assembler.highest()),
                min_rtt: self.min_rtt_or_loopback(),
            }
        })
    }

    /// Asks the peer to send no new data from stream offset `limit` on. `None` lifts the limit.
    #[doc(hidden)]
    pub fn limit_inflow(&mut self, limit: Option<u64>) {
        self.receive_limit.limit = limit.map(|limit| Offset::ZERO.plus(limit));
    }
}
