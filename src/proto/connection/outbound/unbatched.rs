//! Builds the packets whose size or destination differs from those of the stream: RST, SYN, SYNACK,
//! PATH, MTU probes and DGRAM. All but DGRAM are sent in a batch of their own.

use crate::connection::handshake::Handshake;
use crate::connection::{Connection, Phase};
use crate::limits::{DATAGRAM_MIN, SYN_BYTES};
use crate::recovery::Contents;
use crate::time::{Time, Timer};
use crate::wire::{Batch, Flags, Kind, Options, PacketBuilder, PathMessage, Transmit};

/// The size of an ACK block with ECN counts and a single range.
const ACK_BLOCK_BYTES: usize = 28 + 12;

impl Connection {
    pub(super) fn poll_reset(&mut self, _now: Time, batch: &mut Batch) -> Option<Transmit> {
        let code = self.wants.reset.take()?;
        let highest = self.send.snd_nxt();
        let mut packet = self.builder(batch.room(DATAGRAM_MIN)?, Kind::Rst);
        packet.aux(code.get());
        packet.offset(highest.get());
        let len = packet.finish();
        batch.push(len);
        let route = self.path.route_for_reset(crate::wire::len_u64(len));
        Some(self.transmit(route))
    }

    pub(super) fn poll_syn(&mut self, now: Time, batch: &mut Batch) -> Option<Transmit> {
        self.syn_sent().filter(|syn| syn.due)?;
        if self.is_over_tcp() {
            return None;
        }
        let jitter = self.random.next().to_be_bytes();
        let (copies, spacing) = (self.handshake_copies(), self.copy_spacing());
        let syn = self.syn_sent()?;
        let is_first = syn.attempts == 0;
        let (clock, next) = match is_first && syn.copies < copies {
            true => (syn.on_copy_sent(now), now + spacing),
            false => syn.on_sent(now, jitter[0]),
        };
        // One connection in sixteen sends an unknown option, so that peers keep ignoring unknown
        // options.
        syn.grease.get_or_insert(jitter[1] < 16);
        self.timers.set(Timer::Syn, next);
        if !is_first {
            self.forget_early_fragments();
        }
        // A retransmitted SYN is small, in case the path is too narrow for the first.
        self.build_syn(clock, is_first, batch)?;
        Some(self.transmit(self.path.current()))
    }

    pub(in crate::connection) fn build_syn(
        &mut self,
        clock: u32,
        with_hello: bool,
        batch: &mut Batch,
    ) -> Option<()> {
        let syn = self.syn_sent()?;
        let (service, incarnation) = (syn.service, syn.incarnation);
        let options = Options {
            grease: syn.grease.unwrap_or(false),
            ..self.opening_options(incarnation)
        };
        let opening = self.opening(clock, service);
        let hello = with_hello.then(|| self.client_hello()).flatten();
        let size = match hello.is_some() || self.pads_syn() {
            true => DATAGRAM_MIN,
            false => SYN_BYTES,
        };
        let mut packet = PacketBuilder::new(batch.room(size)?, Kind::Syn, None, self.local_first);
        packet.opening(&opening);
        packet.options(&options);
        packet.payload(&hello.unwrap_or_default());
        packet.pad_to(size);
        let len = packet.finish();
        batch.push(len);
        Some(())
    }

    /// Builds the response to the peer's SYN in a simultaneous open.
    pub(super) fn poll_syn_ack(&mut self, _now: Time, batch: &mut Batch) -> Option<Transmit> {
        if self.phase == Phase::Closed {
            return None;
        }
        let rendezvous = self.rendezvous.as_deref_mut()?;
        let clock = rendezvous.syn_ack_due.take()?;
        let (token, incarnation) = (rendezvous.token, rendezvous.incarnation);
        let peer_cid = rendezvous.params.map(|params| params.cid)?;
        let (opening, options) = (
            self.opening(clock, token),
            self.opening_options(incarnation),
        );
        let room = batch.room(SYN_BYTES)?;
        let mut packet = PacketBuilder::new(room, Kind::SynAck, Some(peer_cid), self.local_first);
        packet.opening(&opening);
        packet.options(&options);
        let len = packet.finish();
        batch.push(len);
        Some(self.transmit(self.path.current()))
    }

    pub(super) fn poll_path(&mut self, now: Time, batch: &mut Batch) -> Option<Transmit> {
        // PATH packets are exempt from cwnd, because packets sent to the peer's former address may
        // have filled it. Instead, `Path` limits the number of PATH packets, so that a flood of
        // challenges cannot exhaust memory.
        if self.phase != Phase::Open || !self.path.has_message() {
            return None;
        }
        let room = batch.room(DATAGRAM_MIN)?;
        let (route, message) = self.path.take_message(now, self.recovery.pto())?;
        let mut packet = self.builder(room, Kind::Path);
        let (aux, nonce) = match message {
            PathMessage::Challenge(nonce) => (0, nonce),
            PathMessage::Response(nonce) => (1, nonce),
        };
        packet.aux(aux);
        packet.offset(nonce);
        if matches!(message, PathMessage::Challenge(_)) && self.is_answering_udp_check() {
            packet.pad_to(DATAGRAM_MIN);
        }
        let len = packet.finish();
        batch.push(len);
        let contents = Contents {
            path_probe: true,
            ..Contents::default()
        };
        self.on_numbered_sent(now, len, true, contents);
        self.arm_path();
        self.path.departure = route.transport;
        Some(self.transmit(route))
    }

    /// Builds a PROBE without an ACK block or ECN mark. Its loss is no sign of congestion.
    pub(in crate::connection) fn build_bare_probe(
        &mut self,
        now: Time,
        batch: &mut Batch,
    ) -> Option<()> {
        self.mark = None;
        let mut packet = self.builder(batch.room(DATAGRAM_MIN)?, Kind::Probe);
        packet.flags(Flags {
            imm: true,
            ..Flags::default()
        });
        self.put_cookie(&mut packet);
        let len = packet.finish();
        batch.push(len);
        let contents = Contents {
            path_probe: true,
            ..Contents::default()
        };
        self.on_numbered_sent(now, len, true, contents);
        Some(())
    }

    /// Adds one DGRAM packet to the batch. Returns false if it does not fit.
    pub(super) fn build_datagram(&mut self, now: Time, batch: &mut Batch) -> bool {
        let len = self.datagrams.next_len();
        let room = batch.room(usize::from(self.datagram_packet_max()));
        let Some(room) = room.filter(|room| room.len() >= self.overhead() + len) else {
            return false;
        };
        let mut packet = self.builder(room, Kind::Dgram);
        // The datagram has priority over the ACK block, which can be sent separately.
        let has_room = packet.room() >= len + ACK_BLOCK_BYTES;
        let with_ack = has_room && self.put_ack(now, &mut packet, len, false);
        let Some((count, data)) = self.datagrams.take() else {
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
        self.idle.has_unacked_datagram = true;
        self.idle.used_at = now;
        self.on_numbered_sent(now, len, false, contents);
        if with_ack {
            self.acks.on_reported();
        }
        true
    }

    /// Builds an MTU probe, if one is wanted and the handshake is confirmed.
    pub(super) fn poll_mtu_probe(&mut self, now: Time, batch: &mut Batch) -> Option<Transmit> {
        let opened = self.phase == Phase::Open && matches!(self.handshake, Handshake::Done);
        let size = self.wanted_mtu_probe(now).filter(|_| opened)?;
        let room = batch.room(usize::from(size))?;
        self.mark = self.recovery.mark();
        let mut packet = self.builder(room, Kind::Probe);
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
        self.on_numbered_sent(now, len, true, contents);
        Some(self.transmit(self.path.current()))
    }
}
