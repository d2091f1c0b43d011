//! Handles a change of the local address, such as a move to another network.

use crate::connection::{Connection, Phase};
use crate::time::Time;

impl Connection {
    /// Returns the number of probe timeouts since the peer last acknowledged a packet.
    pub fn pto_count(&self) -> u32 {
        self.recovery.pto_count()
    }

    /// Handles a change of this side's address, and with it the path (docs/WIRE.md, "Address
    /// changes").
    ///
    /// `sent` is how many datagrams of the last [`Connection::poll_transmit`] were sent, or
    /// `usize::MAX` for all. The others count as never sent, and their data is queued again. The
    /// driver should continue polling: if no data is queued, a PROBE shows the peer the new
    /// address. During the handshake, this call does nothing, because the handshake's timers
    /// retransmit what is needed.
    pub fn handle_moved(&mut self, now: Time, sent: usize) {
        self.advance(now);
        if self.phase != Phase::Open {
            return;
        }
        self.unsend_batch(sent);
        self.reset_path_state();
        self.wants.liveness = true;
        self.close_if_finished(now);
    }
}
