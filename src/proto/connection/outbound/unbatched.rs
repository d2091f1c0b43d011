//! Builds the packets whose size or destination differs from those of the stream: RST, SYN, SYNACK,
//! PATH, MTU probes and DGRAM. All but DGRAM are sent in a batch of their own.

use super::header::WithAck;
use super::{Departure, ack_within};
use crate::connection::{Connection, Phase};
use crate::handshake::{Egress, Handshake};
use crate::limits::DATAGRAM_MIN;
use crate::reach::{Carrier, PATH_BYTES_MAX, Reach, RouteTest};
use crate::recovery::Contents;
use crate::time::Time;
use crate::wire::{Batch, Flags, Kind, PathMessage, Transport};

/// The size of an ACK block with ECN counts and a single range.
const ACK_BLOCK_BYTES: usize = 28 + 12;

impl Connection {
    pub(super) fn poll_reset(&mut self, batch: &mut Batch) -> Option<Departure> {
        let code = self.ending.take_reset()?;
        let highest = self.buffers.sender.snd_nxt();
        let mut packet = self.start_packet(batch.room(DATAGRAM_MIN)?, Kind::Rst, None);
        packet.aux(code.get());
        packet.offset(highest.get());
        let len = packet.finish();
        batch.push(len);
        let route = self.reach.path().route_for_reset(crate::wire::len_u64(len));
        Some(Departure {
            to: route.transmit(None),
            ..self.on_route_in_use(batch)
        })
    }

    pub(super) fn poll_handshake(&mut self, now: Time, batch: &mut Batch) -> Option<Departure> {
        let egress = self.with_handshake(now, |it, cx| it.poll_transmit(batch, cx))??;
        let mut departure = self.on_route_in_use(batch);
        if egress == Egress::NewestLink {
            departure.carrier = self.reach.routing.newest_link();
        }
        Some(departure)
    }

    pub(super) fn poll_path(&mut self, now: Time, batch: &mut Batch) -> Option<Departure> {
        // PATH packets are exempt from cwnd, because packets sent to the peer's former address may
        // have filled it. Instead, `Path` limits the number of PATH packets, so that a flood of
        // challenges cannot exhaust memory.
        if self.phase != Phase::Open || !self.reach.path().has_message() {
            return None;
        }
        let room = batch.room(DATAGRAM_MIN)?;
        let (route, message) = self.with_reach(now, Reach::poll_path_message)?;
        // The ACK block may not arrive, so it must not be the only one with news.
        self.schedule_updates(now);
        let has_ack = self.reach.path().carries_ack(route, message);
        let room = if has_ack {
            &mut room[..PATH_BYTES_MAX]
        } else {
            room
        };
        let ack = has_ack.then_some(WithAck { now, reserve: 0 });
        let mut packet = self.start_packet(room, Kind::Path, ack);
        let (aux, nonce) = match message {
            PathMessage::Challenge(nonce) => (0, nonce),
            PathMessage::Response(nonce) => (1, nonce),
        };
        packet.aux(aux);
        packet.offset(nonce);
        let is_challenge = matches!(message, PathMessage::Challenge(_));
        packet.flags(Flags {
            // In a challenge, the flag says that this side has not moved to the route.
            imm: is_challenge && !self.reach.path().is_unvalidated(),
            ..Flags::default()
        });
        if !has_ack && is_challenge && self.reach.path().is_answering_udp_check() {
            packet.pad_to(DATAGRAM_MIN);
        }
        let len = packet.finish();
        batch.push(len);
        let contents = Contents {
            path_probe: true,
            ..Contents::default()
        };
        self.on_numbered_sent(now, batch, len, true, contents);
        Some(Departure {
            to: route.transmit(None),
            carrier: self.reach.routing.carrier_for(route.transport),
        })
    }

    /// Builds a packet that tests a route, if one is due.
    pub(super) fn poll_route_test(&mut self, now: Time, batch: &mut Batch) -> Option<Departure> {
        let test = self.reach.routing.poll_route_test()?;
        match test {
            _ if self.handshake_is(Handshake::is_syn_sent) => {
                batch.set_wants_seal(false);
                self.with_handshake(now, |it, cx| it.build_trial_syn(Transport::Tcp, batch, cx))??;
            }
            _ if self.phase != Phase::Open => return None,
            RouteTest::Probe(_) => self.build_bare_probe(now, batch)?,
            _ => self.build_test_ack(now, test, batch)?,
        }
        let carrier = match test {
            RouteTest::Probe(carrier) => carrier,
            RouteTest::UdpCheck | RouteTest::StallReport => Carrier::Socket,
        };
        Some(Departure {
            carrier,
            ..self.on_route_in_use(batch)
        })
    }

    /// Builds a check of UDP or a stall report. As an ACK it has no packet number, so it cannot
    /// make the packets that it overtakes look lost.
    fn build_test_ack(&mut self, now: Time, test: RouteTest, batch: &mut Batch) -> Option<()> {
        let (room, number) = (batch.room(DATAGRAM_MIN)?, self.acks.take_ack_number());
        let mut packet = self.start_packet(room, Kind::Ack, Some(ack_within(now, DATAGRAM_MIN)));
        packet.offset(number);
        packet.flags(Flags {
            retransmitted: test == RouteTest::StallReport,
            ..Flags::default()
        });
        if test == RouteTest::UdpCheck {
            packet.pad_to(DATAGRAM_MIN);
            // The block may have announced a larger window, and may not arrive.
            self.acks.schedule_now();
        } else {
            self.acks.on_reported();
        }
        let len = packet.finish();
        batch.push(len);
        Some(())
    }

    /// Builds a PROBE without an ACK block or ECN mark. Its loss is no sign of congestion.
    pub(in crate::connection) fn build_bare_probe(
        &mut self,
        now: Time,
        batch: &mut Batch,
    ) -> Option<()> {
        let mut packet = self.start_packet(batch.room(DATAGRAM_MIN)?, Kind::Probe, None);
        packet.flags(Flags {
            imm: true,
            ..Flags::default()
        });
        let len = packet.finish();
        batch.push(len);
        let contents = Contents {
            path_probe: true,
            ..Contents::default()
        };
        self.on_numbered_sent(now, batch, len, true, contents);
        Some(())
    }

    /// Adds one DGRAM packet to the batch. Returns false if it does not fit.
    pub(super) fn build_datagram(&mut self, now: Time, batch: &mut Batch) -> bool {
        let len = self.buffers.datagrams.next_len();
        let room = batch.room(usize::from(self.datagram_packet_max()));
        let Some(room) = room.filter(|room| room.len() >= self.header_len() + len) else {
            return false;
        };
        // The datagram has priority over the ACK block, which can be sent separately.
        let with_ack = room.len() >= self.header_len() + len + ACK_BLOCK_BYTES && self.owes_ack();
        let ack = with_ack.then_some(WithAck { now, reserve: len });
        let mut packet = self.start_packet(room, Kind::Dgram, ack);
        let Some((count, data)) = self.buffers.datagrams.take() else {
            return false;
        };
        packet.offset(count);
        packet.payload(&data);
        let len = packet.finish();
        batch.push(len);
        let contents = Contents {
            dgram: true,
            ..Contents::default()
        };
        self.reach.on_datagram(now, true);
        self.on_numbered_sent(now, batch, len, false, contents);
        if with_ack {
            self.acks.on_reported();
        }
        true
    }

    /// Builds an MTU probe, if one is wanted and the handshake is confirmed.
    pub(super) fn poll_mtu_probe(&mut self, now: Time, batch: &mut Batch) -> Option<Departure> {
        let size = self.wanted_mtu_probe(now).filter(|_| self.is_confirmed())?;
        batch.set_ecn(self.recovery.mark());
        let room = batch.room(usize::from(size))?;
        let mut packet = self.start_packet(room, Kind::Probe, None);
        packet.aux(1);
        packet.flags(Flags {
            imm: true,
            ..Flags::default()
        });
        packet.pad_to(usize::from(size));
        let len = packet.finish();
        batch.push(len);
        self.mtu.on_probe_sent(size);
        let contents = Contents {
            mtu_probe: Some(size),
            ..Contents::default()
        };
        self.on_numbered_sent(now, batch, len, true, contents);
        Some(self.on_route_in_use(batch))
    }
}
