//! When the peer was last heard, and for how long this side has been waiting for it.
//!
//! Only data counts as waiting (RFC 5482). The ACK of a probe does not end the wait of stream data,
//! because a path may carry probes and nothing larger.

use serde::{Deserialize, Serialize};

use crate::time::Time;

/// What one ACK block has achieved.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Acked {
    /// The number of newly acknowledged packets.
    pub packets: usize,
    /// The oldest byte of the stream was acknowledged.
    pub has_advanced: bool,
    /// The peer has dropped data for lack of memory, on a path that works.
    pub is_peer_short: bool,
    /// Some sent stream data is still unacknowledged.
    pub has_unacked_data: bool,
    pub has_flight: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// When the last valid packet arrived from the peer.
    pub heard_at: Time,
    /// Since when the oldest byte of the stream has been waiting for an ACK. Without such a byte,
    /// it is the last ACK, or the start of the flight.
    pub waiting_since: Time,
    /// When the peer last acknowledged bytes of the stream, or the application dropped the stream.
    pub advanced_at: Time,
    /// When the connection opened, or last received data or sent a datagram.
    pub used_at: Time,
    /// A datagram was sent, and nothing has been acknowledged since.
    pub has_unacked_datagram: bool,
    /// Whether data was outstanding at the last poll for transmits.
    pub(super) had_data: bool,
}

impl Progress {
    pub(super) fn new(now: Time) -> Self {
        Progress {
            heard_at: now,
            waiting_since: now,
            advanced_at: now,
            used_at: now,
            has_unacked_datagram: false,
            had_data: false,
        }
    }

    /// Returns when the application last exchanged data.
    #[inline]
    pub(crate) fn active_at(&self) -> Time {
        self.used_at.max(self.advanced_at)
    }

    #[inline]
    pub(super) fn on_ack(&mut self, now: Time, acked: Acked) {
        let is_new = acked.packets > 0;
        self.has_unacked_datagram &= !is_new;
        if acked.has_advanced {
            (self.advanced_at, self.waiting_since) = (now, now);
        } else if is_new && (acked.is_peer_short || !acked.has_unacked_data) {
            self.waiting_since = now;
        }
    }
}
