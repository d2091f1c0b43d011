//! Collects the connection state from which `imm.rs` decides whether a packet sets IMM.

use crate::connection::ack::imm::Leaving;
use crate::connection::{Connection, Turn};

impl Connection {
    /// Returns whether the next packet sets IMM. `ends` is true if it ends the stream or a send
    /// quantum.
    pub(in crate::connection) fn wants_imm(&mut self, ends: bool, is_last_of_batch: bool) -> bool {
        let is_gathering = is_last_of_batch && self.gathers();
        let leaving = Leaving {
            must: ends || self.is_probing_timeout(),
            is_first: !self.is_in_flight(),
            has_more: self.send.snd_nxt() < self.send.end(),
            is_held_back: self.is_last_admitted() || self.turn == Turn::Wait || is_gathering,
            ..self.midst()
        };
        self.imm.wants(leaving)
    }

    /// Describes a packet in the middle of a flight, with more data queued after it.
    pub(in crate::connection) fn midst(&self) -> Leaving {
        Leaving {
            must: false,
            sent: self.recovery.next_number().since(self.local_first),
            is_first: false,
            has_more: true,
            is_held_back: false,
            cwnd: self.recovery.cwnd(),
            rate: self.recovery.pacing_rate(),
            mtu: self.mss(),
        }
    }

    /// Returns whether cwnd, the receive window or the anti-amplification limit will block the
    /// packet after this one.
    pub(in crate::connection) fn is_last_admitted(&self) -> bool {
        let window = self.send_credit.limit().since(self.send.snd_nxt());
        let cwnd = self.recovery.burst_room();
        let mss = self.mss();
        let is_last_to_unproven = !self.path.may_send(2 * u64::from(self.datagram_size()));
        window < mss || cwnd < 2 * mss || is_last_to_unproven
    }
}
