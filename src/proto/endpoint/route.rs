//! Routes a datagram to its connection, or handles it statelessly, as docs/WIRE.md specifies.

use super::cookie::{BadCookie, Proof, Said};
use super::reset::{ANSWER_BYTES, Answer, check_unicast, is_odd, may_answer};
use super::time_wait::{ACK_BYTES, Late, Verdict};
use super::{Arrival, DropReason, Endpoint, Handle, Listening, Route};
use crate::connection::PassiveOpen;
use crate::error::ResetCode;
use crate::limits::{DATAGRAM_MIN, SYN_BYTES};
use crate::time::Time;
use crate::wire::{
    self, Batch, Body, ConnectionId, DecodeError, ForeignSyn, Kind, Meta, Opening, Options, Packet,
    PacketBuilder, PacketNumber, Transmit, TruncatedNumber,
};

/// A received datagram, and the batch for a reply to it.
pub(super) struct Arrived<'a, 'd> {
    pub(super) now: Time,
    pub(super) meta: &'a Meta,
    pub(super) datagram: &'d [u8],
    pub(super) reply: &'a mut Batch,
}

impl<'d> Arrived<'_, 'd> {
    /// Verifies the checksum and decodes the datagram.
    fn packet(&self) -> Result<Packet<'d>, DropReason> {
        self.check_integrity()?;
        wire::decode(self.datagram).map_err(|_| DropReason::Malformed)
    }

    fn check_integrity(&self) -> Result<(), DropReason> {
        if wire::integrity::is_intact(self.datagram) {
            return Ok(());
        }
        Err(DropReason::Checksum)
    }

    /// Builds a reply of at most `max` bytes with `write`, addressed to the datagram's source.
    fn answer(
        &mut self,
        max: usize,
        write: impl FnOnce(&mut [u8]) -> Option<usize>,
    ) -> Result<Route<'d>, DropReason> {
        self.reply.clear();
        let room = self.reply.room(max).ok_or(DropReason::Unanswerable)?;
        let len = write(room).ok_or(DropReason::NoConnection)?;
        debug_assert!(
            len <= self.datagram.len() || max == ACK_BYTES,
            "no answer to a stranger is longer than what it answers"
        );
        Ok(self.reply_with(len))
    }

    /// Sends the `len` bytes that were written to the batch back to the source.
    fn reply_with(&mut self, len: usize) -> Route<'d> {
        self.reply.push(len);
        Route::Reply(Transmit {
            to: self.meta.from,
            from_ip: self.meta.to_ip,
            ecn: None,
        })
    }
}

impl Endpoint {
    /// Routes the datagram, or returns the reason for dropping it.
    pub(super) fn route<'d>(
        &mut self,
        arrived: &mut Arrived<'_, 'd>,
    ) -> Result<Route<'d>, DropReason> {
        let glance = match wire::glance(arrived.datagram) {
            Ok(glance) => glance,
            Err(DecodeError::ForeignSyn(syn)) => return self.foreign_syn(arrived, syn),
            Err(_) => return Err(DropReason::Malformed),
        };
        let Some(dcid) = glance.dcid else {
            return self.syn(arrived);
        };
        let handle = match glance.kind {
            // UNKNOWN echoes the ID from a packet that this side sent, which is the peer's ID.
            Kind::Unknown => self.table.find_by_peer(dcid),
            _ => self.find(dcid),
        };
        if let Some(handle) = handle {
            return Ok(Route::Connection(handle, arrived.packet()?));
        }
        let is_secure = self.offer.is_secure() || self.has_connected_securely;
        if is_secure && wire::is_sealed(arrived.datagram) {
            return self.sealed(arrived, dcid);
        }
        if glance.kind.is_numbered() {
            return self.numbered(arrived, dcid);
        }
        // TIME_WAIT ignores a RST (RFC 1337). It also ignores an ACK, or two peers in TIME_WAIT
        // would acknowledge each other forever.
        match self.time_wait.contains(arrived.now, dcid) {
            true => Err(DropReason::TimeWait),
            false => Err(DropReason::NoConnection),
        }
    }

    /// Looks up a connection by its local ID.
    pub(super) fn find(&mut self, dcid: ConnectionId) -> Option<Handle> {
        let is_its = |handle: &Handle| {
            let entry = self.table.get(*handle);
            entry.is_some_and(|entry| entry.cid == dcid)
        };
        if self.latest.as_ref().is_some_and(is_its) {
            return self.latest;
        }
        let handle = self.table.find(dcid)?;
        self.latest = Some(handle);
        self.latest
    }

    /// Handles a SYN of an unsupported version.
    fn foreign_syn<'d>(
        &mut self,
        arrived: &mut Arrived<'_, 'd>,
        syn: ForeignSyn,
    ) -> Result<Route<'d>, DropReason> {
        if self.listening == Listening::Full {
            return Err(DropReason::BacklogFull);
        }
        arrived.check_integrity()?;
        let answer = Answer::Versions { of: syn.version };
        self.answer(arrived, answer, syn.cid, widen(syn.pn))
    }

    fn syn<'d>(&mut self, arrived: &mut Arrived<'_, 'd>) -> Result<Route<'d>, DropReason> {
        let packet = arrived.packet()?;
        let Body::Syn(opening) = packet.body else {
            return Err(DropReason::Malformed);
        };
        let mut rendezvous = None;
        if opening.service != 0 {
            let handle = self.table.find_by_token(opening.service);
            rendezvous = Some(handle.ok_or(DropReason::UnknownToken)?);
        }
        match (rendezvous, self.listening) {
            (None, Listening::Full) => return Err(DropReason::BacklogFull),
            (None, Listening::No) => {
                let refused = Answer::Reset(ResetCode::REFUSED);
                return self.answer(arrived, refused, opening.cid, widen(packet.pn));
            }
            (None, Listening::Yes) if self.budget.is_exhausted() => {
                return Err(DropReason::OutOfMemory);
            }
            _ => {}
        }
        let is_too_small = usize::from(opening.max_datagram) < DATAGRAM_MIN;
        if is_too_small || packet.options.unknown_critical {
            let unsupported = Answer::Reset(ResetCode::UNSUPPORTED);
            return self.answer(arrived, unsupported, opening.cid, widen(packet.pn));
        }
        let is_secure = packet.options.features.unwrap_or(0) & Options::SECURE != 0;
        match rendezvous {
            None if self.offer.is_secure() && !is_secure => {
                let refused = Answer::Reset(ResetCode::MODE);
                self.answer(arrived, refused, opening.cid, widen(packet.pn))
            }
            Some(handle) => Ok(Route::Connection(handle, packet)),
            None => self.syn_ack(arrived, &packet, &opening),
        }
    }

    /// Replies to a SYN without keeping any state.
    ///
    /// SYNACKs are not rate-limited, because a SYN flood could then lock out legitimate clients.
    /// They cannot amplify an attack, since a SYNACK is shorter than its SYN.
    fn syn_ack<'d>(
        &mut self,
        arrived: &mut Arrived<'_, 'd>,
        packet: &Packet<'_>,
        syn: &Opening,
    ) -> Result<Route<'d>, DropReason> {
        may_answer(arrived.meta)?;
        let offer = self.offer.narrowed(self.budget.is_tight());
        let said = Said::new(packet, syn);
        let minted = self
            .cookies
            .mint(arrived.now, arrived.meta.from, &said, offer.window);
        arrived.answer(SYN_BYTES, |room| {
            let mut packet = PacketBuilder::new(room, Kind::SynAck, Some(syn.cid), minted.first);
            packet.reserved_bit(is_odd(syn.cid));
            packet.opening(&Opening {
                cid: minted.cid,
                max_datagram: offer.max_datagram,
                window: offer.window,
                clock: syn.clock,
                service: syn.service,
            });
            packet.options(&Options {
                cookie: Some(&minted.cookie),
                ..offer.options
            });
            Some(packet.finish())
        })
    }

    /// Handles an encrypted packet for which there is no connection, and so no key to verify it.
    fn sealed<'d>(
        &mut self,
        arrived: &mut Arrived<'_, 'd>,
        dcid: ConnectionId,
    ) -> Result<Route<'d>, DropReason> {
        let number = wire::sealed::number(arrived.datagram).ok_or(DropReason::NoConnection)?;
        if !self.time_wait.contains(arrived.now, dcid) {
            return self.answer(arrived, Answer::Unknown, dcid, widen(number));
        }
        self.may_answer_late(arrived.meta, dcid)?;
        let len = arrived.datagram.len();
        let late = Late {
            from: arrived.meta.from.ip(),
            len,
            fin: false,
        };
        let verdict = self.time_wait.on_late(arrived.now, dcid, late);
        let ack = self
            .time_wait
            .sealed_ack(dcid)
            .filter(|_| verdict == Verdict::Answer);
        let ack = ack.ok_or(DropReason::TimeWait)?;
        arrived.reply.clear();
        let room = arrived
            .reply
            .room(ack.len())
            .ok_or(DropReason::Unanswerable)?;
        room.copy_from_slice(ack);
        Ok(arrived.reply_with(ack.len()))
    }

    /// Handles a numbered packet for which there is no live connection.
    fn numbered<'d>(
        &mut self,
        arrived: &mut Arrived<'_, 'd>,
        dcid: ConnectionId,
    ) -> Result<Route<'d>, DropReason> {
        let packet = arrived.packet()?;
        if self.time_wait.contains(arrived.now, dcid) {
            return self.late(arrived, dcid, &packet);
        }
        match packet.options.cookie {
            Some(cookie) => self.third_packet(arrived, dcid, cookie, packet),
            None => self.answer(arrived, Answer::Unknown, dcid, widen(packet.pn)),
        }
    }

    /// Handles a numbered packet in TIME_WAIT. The peer may have missed the final ACK.
    fn late<'d>(
        &mut self,
        arrived: &mut Arrived<'_, 'd>,
        dcid: ConnectionId,
        packet: &Packet<'_>,
    ) -> Result<Route<'d>, DropReason> {
        self.may_answer_late(arrived.meta, dcid)?;
        let late = Late {
            from: arrived.meta.from.ip(),
            len: arrived.datagram.len(),
            fin: packet.flags.fin,
        };
        match self.time_wait.on_late(arrived.now, dcid, late) {
            Verdict::Ignore => Err(DropReason::TimeWait),
            Verdict::Answer => {
                arrived.answer(ACK_BYTES, |room| self.time_wait.write_ack(dcid, room))
            }
        }
    }

    /// Like [`may_answer`], but a peer that was connected at a reflector port gets its last ACK.
    fn may_answer_late(&self, meta: &Meta, dcid: ConnectionId) -> Result<(), DropReason> {
        if meta.from.port() != 0 && self.time_wait.was_at_reflector(dcid, meta.from.ip()) {
            return check_unicast(meta);
        }
        may_answer(meta)
    }

    /// Handles a packet that carries a cookie and may complete a handshake.
    fn third_packet<'d>(
        &mut self,
        arrived: &mut Arrived<'_, 'd>,
        dcid: ConnectionId,
        cookie: &[u8],
        packet: Packet<'d>,
    ) -> Result<Route<'d>, DropReason> {
        let proof = self
            .cookies
            .verify(arrived.now, arrived.meta.from, dcid, cookie)
            .map_err(|bad| match bad {
                BadCookie::Forged => DropReason::CookieForged,
                BadCookie::Expired => DropReason::CookieExpired,
            })?;
        // A replayed cookie would reopen a closed connection and deliver its request twice. The
        // UNKNOWN reply also informs a client that missed the reset.
        if self.spent.contains(dcid) {
            return self.answer(arrived, Answer::Unknown, dcid, widen(packet.pn));
        }
        match self.listening {
            Listening::Full => return Err(DropReason::BacklogFull),
            Listening::No => {
                let refused = Answer::Reset(ResetCode::REFUSED);
                return self.answer(arrived, refused, proof.said.cid, proof.first);
            }
            Listening::Yes if self.budget.is_exhausted() => return Err(DropReason::OutOfMemory),
            Listening::Yes => {}
        }
        // Every accepted connection will need an entry in `spent` when it closes.
        if self.passive.saturating_add(self.spent.len()) >= self.spent_max {
            return Err(DropReason::SpentFull);
        }
        let mut open = passive_open(arrived.meta, dcid, &proof);
        // Take no RTT sample from a retransmission (Karn's algorithm). The client's first packet
        // may have been lost, or dropped because the backlog was full.
        if packet.pn != open.peer_first.truncate() {
            open.rtt = None;
        }
        Ok(Route::Arrival(Arrival { open }, packet))
    }

    /// Sends a stateless reply, subject to the rate limits.
    fn answer<'d>(
        &mut self,
        arrived: &mut Arrived<'_, 'd>,
        answer: Answer,
        dcid: ConnectionId,
        pn: PacketNumber,
    ) -> Result<Route<'d>, DropReason> {
        self.limit.take(arrived.now, arrived.meta)?;
        arrived.answer(ANSWER_BYTES, |room| Some(answer.write(room, dcid, pn)))
    }
}

/// Builds the parameters of an incoming connection from its verified cookie.
fn passive_open(meta: &Meta, local_cid: ConnectionId, proof: &Proof) -> PassiveOpen {
    let said = &proof.said;
    PassiveOpen {
        remote: meta.from,
        local_ip: meta.to_ip,
        local_cid,
        peer_cid: said.cid,
        local_first: proof.first,
        peer_first: said.first,
        window: said.window,
        promised_window: proof.promised,
        max_datagram: said.max_datagram,
        rtt: Some(proof.age),
        max_ack_delay: said.max_ack_delay,
        idle_timeout: said.idle_timeout,
        dgram_max: said.dgram_max,
        features: said.features,
        incarnation: said.incarnation,
    }
}

/// Zero-extends a packet number. This is enough for an echo, which is truncated again when sent.
fn widen(number: TruncatedNumber) -> PacketNumber {
    PacketNumber::new(u64::from(number.get()))
}
