//! Starts every packet that follows the handshake. Its callers choose only the kind and the ACK
//! block, so none can leave out the cookie or the room for the authentication tag.

use crate::connection::Connection;
use crate::handshake::Handshake;
use crate::time::Time;
use crate::wire::{AckFields, Kind, Options, PacketBuilder, PacketNumber};

/// A request for an ACK block.
#[derive(Clone, Copy, Debug)]
pub(super) struct WithAck {
    pub(super) now: Time,
    /// The bytes of the packet that the block leaves free, if it can.
    pub(super) reserve: usize,
}

impl Connection {
    /// Writes the header of the next packet.
    #[inline]
    pub(super) fn start_packet<'b>(
        &mut self,
        room: &'b mut [u8],
        kind: Kind,
        ack: Option<WithAck>,
    ) -> PacketBuilder<'b> {
        self.start_numbered(self.recovery.next_number(), room, kind, ack)
    }

    /// Like [`Connection::start_packet`], for a run of packets that is recorded only at its end.
    #[inline(always)]
    pub(super) fn start_numbered<'b>(
        &mut self,
        number: PacketNumber,
        room: &'b mut [u8],
        kind: Kind,
        ack: Option<WithAck>,
    ) -> PacketBuilder<'b> {
        let dcid = self.ids.peer_cid();
        let mut packet = PacketBuilder::new(room, kind, dcid, number);
        if self.keys.is_some() {
            packet.reserve_tag();
        }
        // Vary the reserved bit, so that receivers keep ignoring it. It need not be unpredictable.
        packet.reserved_bit(number.get().wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 63 == 1);
        if let Some(ack) = ack {
            self.put_ack(&mut packet, ack);
        }
        // Any numbered packet may be the first to reach the server, which has no state yet.
        if let cookie @ Some(_) = self.cookie().filter(|_| kind.is_numbered()) {
            packet.options(&Options {
                cookie,
                ..Options::default()
            });
        }
        packet
    }

    /// Returns the bytes of a numbered packet that has neither an ACK block nor a payload.
    pub(super) fn header_len(&self) -> usize {
        self.overhead() + self.cookie().map_or(0, Options::cookie_len)
    }

    #[inline]
    fn cookie(&self) -> Option<&[u8]> {
        self.handshake.as_ref()?.cookie()
    }

    /// Returns whether the next packet with room for an ACK block should carry one.
    #[inline]
    pub(super) fn owes_ack(&self) -> bool {
        self.acks.is_pending() || self.handshake_is(Handshake::is_confirming)
    }

    #[inline(always)]
    fn put_ack(&mut self, packet: &mut PacketBuilder<'_>, WithAck { now, reserve }: WithAck) {
        let was_blocked = self.buffers.receiver.blocks_peer();
        let stream = self.buffers.advertise(self.mss());
        if was_blocked && !self.buffers.receiver.blocks_peer() {
            self.expect_data(now);
        }
        let fields = AckFields {
            delay: self.acks.age_of_largest(now),
            dropped: self.acks.has_dropped() || stream.is_limited,
            ack_offset: stream.ack_offset,
            window: stream.window,
            unread: stream.unread,
            ecn: self.acks.ecn_counts().filter(|_| self.ids.counts_marks()),
        };
        match self.acks.only_range() {
            Some(range) => packet.ack(&fields, std::iter::once(range), reserve),
            None => {
                let count = self
                    .acks
                    .recent_ranges(self.reach.routing.route().transport);
                packet.ack(&fields, self.acks.ranges().take(count), reserve)
            }
        }
        if let Some(arrival) = self.acks.arrival() {
            packet.ack_arrival(arrival, reserve);
        }
    }
}
