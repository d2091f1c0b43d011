//! Moves the unsent remainder of a closed stream to its receiver (`docs/WIRE.md`, section 6.1).
//!
//! A kernel keeps sending for a process that has exited. Here the receiver buffers the remainder
//! instead, so that the sender's exit need not wait for the receiving application.

use serde::{Deserialize, Serialize};

use super::Connection;
use crate::limits::REMAINDER_BYTES_MAX;
use crate::wire::{Data, Offset};

/// Which sides have asked the other to buffer the unsent rest of their closed stream.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct RemainderRequests {
    by_local: bool,
    by_peer: bool,
}

impl Connection {
    /// Asks the peer to buffer the unsent data beyond its receive window, because this process is
    /// exiting.
    ///
    /// It has no effect before [`Connection::release`]. The peer may decline.
    pub fn hand_over_remainder(&mut self) {
        self.remainder.by_local = self.released;
        if self.remainder_end().is_some() {
            self.probe();
        }
    }

    /// Returns the end offset of the stream while this side is asking the peer to buffer the unsent
    /// rest of it. Probes carry that offset as the request.
    pub(super) fn remainder_end(&self) -> Option<Offset> {
        let end = self.send.end();
        (self.remainder.by_local && end > self.send_credit.limit()).then_some(end)
    }

    /// Records whether this DATA packet asks this side to buffer the unsent rest of the peer's
    /// closed stream. Such a request is an empty packet without FIN, beyond the highest data
    /// received.
    pub(super) fn record_remainder_request(&mut self, data: &Data<'_>, fin: bool) {
        self.remainder.by_peer |=
            data.payload.is_empty() && !fin && data.offset > self.assembler.highest();
    }

    /// Returns the offset at which the receive window starts.
    ///
    /// While this side buffers the rest of an exiting peer's stream, the window advances as if the
    /// buffered bytes had been read. The peer therefore never has more than one window of unused
    /// credit, and many peers together cannot overrun the memory budget.
    pub(super) fn window_start(&self) -> Offset {
        let read = self.assembler.read_offset();
        if self.remainder.by_peer && self.account.is_half_free() {
            self.assembler.rcv_nxt().min(read.plus(REMAINDER_BYTES_MAX))
        } else {
            read
        }
    }
}
