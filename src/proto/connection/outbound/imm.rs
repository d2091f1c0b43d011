//! Collects the connection state from which `ack/imm.rs` decides whether a packet sets IMM.

use crate::connection::Connection;
use crate::connection::ack::imm::OutgoingPacket;

impl Connection {
    /// Returns whether the next packet sets IMM, the request for an immediate ACK. The `ends` flag
    /// is set if that packet is the last of the stream, of a full send buffer or of the lost
    /// data.
    pub(in crate::connection) fn wants_imm(&mut self, ends: bool, is_last_of_batch: bool) -> bool {
        let is_forced = ends || self.is_probing_timeout();
        let is_first = !self.is_in_flight();
        let has_more = self.buffers.sender.snd_nxt() < self.buffers.sender.end();
        if is_first && !has_more && !is_forced && self.config.fast_paths {
            self.imm.on_lone_packet();
            return false;
        }
        let waits_for_batch = is_last_of_batch && self.is_coalescing();
        let mut packet = OutgoingPacket {
            is_forced,
            is_first,
            has_more,
            is_blocked: self.is_last_admitted() || waits_for_batch,
            ..self.mid_flight_packet()
        };
        if packet.is_blocked {
            packet.window = self.recovery.bytes_in_flight() + packet.mtu;
        }
        self.imm.wants(packet)
    }

    /// Records the sequence number of a received ACK packet. Returns whether it is the highest so
    /// far.
    pub(in crate::connection) fn on_ack_number(&mut self, number: u64) -> bool {
        if self.recovery.are_acks_queued() {
            self.imm.excuse_gap_before(number);
        }
        self.recovery.on_ack_packet(self.imm.missing_before(number));
        self.imm.on_ack_number(number)
    }

    /// Describes a packet in the middle of a flight, with more data queued after it.
    pub(in crate::connection) fn mid_flight_packet(&self) -> OutgoingPacket {
        let cwnd = self.recovery.cwnd();
        let peer_window = self
            .buffers
            .sender
            .limit()
            .since(self.buffers.sender.snd_una());

        OutgoingPacket {
            is_forced: false,
            sent: self.recovery.next_number().since(self.ids.local_first()),
            is_first: false,
            has_more: true,
            is_blocked: false,
            // Unlike cwnd, the peer's window has no room to spare for packets that wait for an ACK.
            needs_more: self.recovery.needs_more_acks() || peer_window < cwnd,
            window: cwnd.min(peer_window),
            rate: self.recovery.pacing_rate(),
            mtu: self.datagram_size().into(),
        }
    }

    /// Returns whether cwnd, the receive window or the anti-amplification limit will block the
    /// packet after this one.
    pub(in crate::connection) fn is_last_admitted(&self) -> bool {
        let window = self
            .buffers
            .sender
            .limit()
            .since(self.buffers.sender.snd_nxt());
        let cwnd = self.recovery.burst_room();
        let mss = self.mss();
        let hits_amplification_limit = !self.path_allows(2 * u64::from(self.datagram_size()));
        window < mss
            || (cwnd < 2 * mss && !self.reach.routing.is_over_tcp())
            || hits_amplification_limit
    }
}
