//! Moves the unsent remainder of a closed stream to its receiver (`docs/WIRE.md`, section 6.1).
//!
//! A kernel keeps sending for a process that has exited. Here the receiver buffers the remainder
//! instead, so that the sender's exit need not wait for the receiving application.

use super::Connection;
use crate::wire::Offset;

impl Connection {
    /// Asks the peer to buffer the unsent data beyond its receive window, because this process is
    /// exiting.
    ///
    /// It has no effect before [`Connection::release`]. The peer may decline.
    pub fn hand_over_remainder(&mut self) {
        self.hands_over_remainder = self.released;
        if self.remainder_end().is_some() {
            self.probe();
        }
    }

    /// Returns the end offset of the stream while this side is asking the peer to buffer the unsent
    /// rest of it. Probes carry that offset as the request.
    pub(super) fn remainder_end(&self) -> Option<Offset> {
        let end = self.send.end();
        (self.hands_over_remainder && end > self.send_credit.limit()).then_some(end)
    }
}
