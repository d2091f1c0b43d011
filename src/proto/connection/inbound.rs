//! Handles received packets.
//!
//! ```text
//! SYN, SYNACK, VERSIONS  -> opening.rs
//! RST, UNKNOWN           -> close.rs
//! ACK, numbered packets  -> ACK block -> body -> record the number -> timers and path
//! ```
//! Invariant: a packet is acknowledged only if all of its contents were accepted.

#![deny(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::arithmetic_side_effects,
    clippy::as_conversions
)]

mod packet_run;
mod repair;

use std::sync::Arc;

use super::ack::{PacketStatus, ReceivedPackets};
use super::{Connection, Phase};
use crate::error::{CloseReason, PeerFault, ResetCode};
use crate::fec::Repair;
use crate::handshake::Handshake;
use crate::limits::{UNSENT_ACKS_MAX, heap_total};
use crate::reach::{Acked, PacketInfo, Reach};
use crate::recovery::AckReport;
use crate::stream::{Receiver, Refusal};
use crate::time::{Time, Timer};
use crate::wire::{
    AckFields, Body, Data, Meta, Offset, Packet, PacketNumber, ProbeKind, Slab, len_u64,
};

/// This many consecutive probe timeouts indicate an outage rather than random loss.
const OUTAGE_PTO_COUNT: u32 = 2;
/// How far a packet number may be ahead of the largest one received.
const NUMBER_AHEAD_MAX: u64 = 1 << 24;
/// The exclusive upper bound of packet numbers, as in QUIC (RFC 9000 s12.3).
const NUMBER_MAX: u64 = 1 << 62;

/// The packet is invalid or cannot be buffered. It is dropped, and not acknowledged.
struct Rejected;

/// When the accepted body of a numbered packet needs its ACK.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AckDue {
    Now,
    /// The usual ACK delay applies.
    Soon,
    /// The sender does not wait for the ACK.
    Late,
}

impl Connection {
    /// Starts a receive (GRO) batch. Until [`Connection::end_receive_batch`], all packets must lie within
    /// the first `len` bytes of `slab`. The connection may then keep references into `slab` instead
    /// of copying their data.
    #[inline]
    pub(crate) fn begin_receive_batch(&mut self, slab: &Arc<Slab>, len: usize) {
        self.receiver.begin_batch(slab, len);
    }

    /// Ends the receive batch that [`Connection::begin_receive_batch`] started.
    #[inline]
    pub(crate) fn end_receive_batch(&mut self) {
        self.receiver.end_batch();
    }

    /// Handles an unencrypted datagram of `len` bytes whose checksum has been verified.
    #[inline]
    pub(crate) fn handle_packet(
        &mut self,
        now: Time,
        meta: &Meta,
        packet: &Packet<'_>,
        len: usize,
    ) {
        match self.is_secure() {
            true => self.on_unsealed(now, meta, packet, len),
            false => self.process_packet(now, meta, packet, len),
        }
    }

    /// Handles a packet that has passed the checksum or, in secure mode, authentication.
    pub(super) fn process_packet(
        &mut self,
        now: Time,
        meta: &Meta,
        packet: &Packet<'_>,
        len: usize,
    ) {
        self.advance(now);
        if self.phase == Phase::Closed {
            return;
        }
        let via = self.arrival;
        if self.reach.routing.screens(via, packet)
            && !self.with_reach(now, move |reach, cx| reach.admits(via, packet, cx))
        {
            return;
        }
        let arrival = self.trace_received(now, meta, packet, len);
        match &packet.body {
            Body::Syn(_) | Body::SynAck(_) | Body::Versions(_) => {
                self.on_handshake_packet(now, meta, packet, len);
            }
            Body::Rst { code, .. } => self.on_rst(packet.pn, *code),
            Body::Unknown => self.on_unknown(meta.from, packet.pn),
            Body::Ack { number } => self.on_bare_ack(now, meta, packet, *number, len),
            Body::Data(_) | Body::Dgram { .. } | Body::Probe(_) | Body::Path(_) => {
                self.on_numbered(now, meta, packet, len);
            }
        }
        self.close_if_finished(now);
        self.trace_outcome(now, arrival);
    }

    /// Handles an ACK-only packet. Its sequence number is used to count lost ACKs, and to keep a
    /// reordered ACK from changing the peer's address.
    fn on_bare_ack(
        &mut self,
        now: Time,
        meta: &Meta,
        packet: &Packet<'_>,
        number: u64,
        len: usize,
    ) {
        if self.phase != Phase::Open || self.process_ack(now, packet).is_err() {
            return;
        }
        let is_newest = self.on_ack_number(number);
        self.on_peer_packet(now);
        self.check_path(
            now,
            meta,
            PacketInfo {
                len: len_u64(len),
                is_newest,
                is_probing: false,
            },
        );
    }

    /// Handles a numbered packet: DATA, DGRAM, PROBE or PATH.
    fn on_numbered(&mut self, now: Time, meta: &Meta, packet: &Packet<'_>, len: usize) {
        self.with_handshake(now, Handshake::on_numbered);
        if self.phase != Phase::Open || packet.options.unknown_critical {
            return;
        }
        let number = self.acks.expand(packet.pn);
        if self.acks.status(number) == PacketStatus::Duplicate {
            self.counters.packets_duplicate = self.counters.packets_duplicate.saturating_add(1);
            self.acks.schedule_now();
            return;
        }
        let is_newest = number > self.acks.largest();
        // No correct sender skips more than `NUMBER_AHEAD_MAX` packet numbers. The limits also keep
        // packet numbers from overflowing.
        if number.since(self.acks.largest()) > NUMBER_AHEAD_MAX || number.get() >= NUMBER_MAX {
            self.counters.packets_rejected = self.counters.packets_rejected.saturating_add(1);
            return;
        }
        // A trial says nothing about the route in use. It gets no ACK either, because its
        // sender would take that ACK as proof of that route.
        let is_probe = matches!(packet.body, Body::Probe(ProbeKind::Liveness));
        let is_bare = is_probe && packet.ack.is_none();
        let is_probing = is_bare && !self.reach.routing.is_current(self.arrival, meta);
        if is_probing {
            self.acks.on_trial(number);
            // The challenge that follows has no room for a cookie.
            self.with_handshake(now, Handshake::confirm);
        } else {
            if self
                .process_numbered(now, meta, packet, number, len)
                .is_err()
            {
                self.counters.packets_rejected = self.counters.packets_rejected.saturating_add(1);
                return;
            }
            self.on_peer_packet(now);
            let is_waiting = || self.is_in_flight() && self.has_data_outstanding();
            let lacks_ack = is_bare || (is_probe && self.recovery.pto_count() > 0);
            if lacks_ack && is_waiting() && !self.reach.wants_probe() {
                self.with_reach(now, |reach, cx| reach.on_probe_without_ack(is_bare, cx));
            }
        }
        self.check_path(
            now,
            meta,
            PacketInfo {
                len: len_u64(len),
                is_newest,
                is_probing,
            },
        );
    }

    fn process_numbered(
        &mut self,
        now: Time,
        meta: &Meta,
        packet: &Packet<'_>,
        number: PacketNumber,
        len: usize,
    ) -> Result<(), Rejected> {
        self.process_ack(now, packet)?;
        let due = self.process_body(now, meta, packet)?;
        let is_requested = packet.flags.imm || packet.options.cookie.is_some();
        let received = ReceivedPackets {
            number,
            count: 1,
            size: len,
            is_data: matches!(packet.body, Body::Data(_)),
            is_pushed: packet.flags.push,
            ack_immediately: is_requested || due == AckDue::Now,
            may_wait: due == AckDue::Late,
            ecn: meta.ecn,
        };
        let srtt = self.recovery.rtt().smoothed_nanos();
        self.acks
            .on_received(now, received, srtt, self.receiver.window());
        if let Body::Data(data) = &packet.body {
            self.arm_housekeeping(now);
            let is_last = packet.flags.push || packet.flags.fin;
            let pushed = is_last.then(|| data.offset.plus_len(data.payload.len()));
            self.reach.on_data(now, 1, pushed, &mut self.timers);
            self.expect_data(now);
            self.forget_untracked(number, data.tracked);
        }
        Ok(())
    }

    /// Records a valid packet that is neither a SYNACK nor a trial.
    #[inline(always)]
    fn on_peer_packet(&mut self, now: Time) {
        self.with_handshake(now, Handshake::confirm);
        if self.recovery.pto_count() >= OUTAGE_PTO_COUNT && self.is_in_flight() {
            self.with_reach(now, Reach::on_heard_in_backoff);
        }
        self.reach.on_heard(now, &mut self.timers);
    }

    /// Stops listing in ACKs the packet numbers that the sender no longer tracks
    /// (docs/spec/WIRE.md, DATA `aux`).
    fn forget_untracked(&mut self, number: PacketNumber, tracked: u16) {
        if tracked < u16::MAX {
            self.acks.raise_floor(number.minus(u64::from(tracked)));
        }
    }

    fn process_body(
        &mut self,
        now: Time,
        meta: &Meta,
        packet: &Packet<'_>,
    ) -> Result<AckDue, Rejected> {
        match &packet.body {
            Body::Data(data) => self.process_data(data, packet.flags.fin),
            Body::Probe(_) => Ok(AckDue::Now),
            Body::Path(message) => {
                let via = self.arrival;
                self.with_reach(now, |reach, cx| {
                    reach.on_path_message(via, meta, *message, cx)
                });
                Ok(AckDue::Now)
            }
            Body::Dgram { id, payload } if self.fec.codes.is_some() && Repair::is_marked(*id) => {
                self.process_repair(now, *id, payload)
            }
            Body::Dgram { payload, .. } if self.process_datagram(payload) => Ok(AckDue::Soon),
            // The datagram exceeds the DGRAM_MAX that this side announced.
            _ => Err(Rejected),
        }
    }

    // --- acknowledgements ---

    /// Validates and applies the packet's ACK block, if it has one.
    fn process_ack(&mut self, now: Time, packet: &Packet<'_>) -> Result<(), Rejected> {
        let Some(block) = &packet.ack else {
            return Ok(());
        };
        let next = self.recovery.next_number();
        let ranges = block
            .expand(next.prev(), self.local_first)
            .map_err(|_| Rejected)?;
        if ranges.largest() >= next || block.fields.ack_offset > self.sender.sent_end() {
            return self.on_ack_of_unsent();
        }
        let AckFields { delay, ecn, .. } = block.fields;
        let report = AckReport {
            delay,
            counts: ecn,
            arrival: block.arrival,
        };
        let timeouts = self.recovery.pto_count();
        let is_in_first_step = self.recovery.is_in_first_step();
        let (recovery, out) = (&mut self.recovery, &mut self.outcome);
        let result = match ranges.single().filter(|_| self.config.fast_paths) {
            Some(range) => recovery.on_ack(now, std::iter::once(range), report, out),
            None => recovery.on_ack(now, ranges.iter(), report, out),
        };
        if result.is_err() {
            return self.on_ack_of_unsent();
        }
        let packets = self.outcome.acked.len();
        if packets > 0 {
            self.receiver.on_rtt_sample(now);
            self.sender.tune(&self.account, self.send_conditions());
            if self.recovery.has_measured_pause() {
                if timeouts > 0 {
                    // Only a new RTT sample can show that the pause is over.
                    self.reach.request_probe();
                }
                // The peer may acknowledge its backlog in several parts.
                let is_backlog =
                    is_in_first_step || timeouts > 0 && !self.recovery.has_ack_after_pause();
                if is_backlog && block.fields.ack_offset < self.sender.sent_end() {
                    self.recovery.repeat_pause_probe();
                }
            }
        }
        let snd_una = self.sender.snd_una();
        let largest_size = self.outcome.largest_size;
        self.sender.before_ack(&self.account, || {
            let rtt = self.recovery.rtt().expected_nanos();
            now.since(self.reach.progress().advanced_at.plus(rtt))
        });
        self.apply_recovery_outcome();
        if self.mtu.check_base(largest_size, timeouts) {
            self.recovery.set_mtu(self.mtu.size());
        }
        self.process_cumulative(&block.fields);
        let acked = Acked {
            packets,
            has_advanced: self.sender.snd_una() > snd_una,
            is_peer_short: block.fields.dropped,
            has_unacked_data: self.sender.snd_una() < self.sender.snd_nxt(),
            has_flight: self.is_in_flight(),
        };
        self.reach.on_ack(now, self.arrival, acked);
        if acked.has_advanced {
            self.recheck_stall(now);
        }
        Ok(())
    }

    /// Rejects an ACK of something that was never sent. Too many such ACKs reset the connection.
    fn on_ack_of_unsent(&mut self) -> Result<(), Rejected> {
        self.unsent_acks = self.unsent_acks.saturating_add(1);
        if self.unsent_acks > UNSENT_ACKS_MAX {
            self.reset_for(PeerFault::AcknowledgedUnsent);
        }
        Err(Rejected)
    }

    /// Applies the results of loss detection: frees acknowledged data, and queues lost data for
    /// retransmission.
    #[inline]
    pub(super) fn apply_recovery_outcome(&mut self) {
        match &self.outcome.acked[..] {
            [only] if only.mtu_probe.is_none() && self.config.fast_paths => {
                self.pending.wake(self.sender.on_acked(only.data.clone()));
            }
            _ => self.free_acked(),
        }
        self.outcome.acked.clear();
        if !self.outcome.lost.is_empty() || self.mtu.has_lost_large() {
            self.requeue_lost();
        }
        if let Some(newest) = self.outcome.largest_newly_acked.take() {
            self.probes_due = 0;
            self.on_acked_sizes(newest, self.outcome.largest_size);
        }
        let is_waiting = match self.ending.is_released() {
            true => !self.is_all_acked(),
            false => self.is_in_flight() && self.has_data_outstanding(),
        };
        if !is_waiting {
            self.timers.stop(Timer::User);
        }
        self.probes_due = self
            .probes_due
            .max(std::mem::take(&mut self.outcome.probes));
        let wake = {
            let it = self.sending();
            it.sender.poll_writer(it.path)
        };
        self.pending.wake(wake);
    }

    /// Frees the data of the acknowledged packets. Only the cumulative offset acknowledges the FIN,
    /// because the FIN's packet may arrive while earlier data is still missing.
    #[inline(never)]
    fn free_acked(&mut self) {
        let acked = std::mem::take(&mut self.outcome.acked);
        let mut run = Offset::ZERO..Offset::ZERO;
        for contents in &acked {
            if let Some(size) = contents.mtu_probe {
                self.on_mtu_probe_acked(size);
            } else if contents.data.end == run.start {
                // Packets are listed newest first. Merge adjacent ranges, to update the buffer
                // once.
                run.start = contents.data.start;
            } else {
                let merged = std::mem::replace(&mut run, contents.data.clone());
                self.pending.wake(self.sender.on_acked(merged));
            }
        }
        self.pending.wake(self.sender.on_acked(run));
        self.outcome.acked = acked;
    }

    #[cold]
    fn requeue_lost(&mut self) {
        let mut lost = std::mem::take(&mut self.outcome.lost);
        for contents in lost.drain(..) {
            self.mtu
                .on_data_lost(contents.data.end.since(contents.data.start));
            self.sender.on_lost(contents.data, contents.fin);
            if contents.dgram {
                self.datagrams.on_lost();
            }
            if let Some(size) = contents.mtu_probe {
                self.on_mtu_probe_lost(size);
            }
        }
        self.outcome.lost = lost;
        self.mtu
            .on_lost(std::mem::take(&mut self.outcome.lost_large));
        self.mtu
            .on_lost_above_floor(std::mem::take(&mut self.outcome.lost_above_floor));
    }

    /// Applies the cumulative fields of an ACK block: offset, window and unread count.
    #[inline(always)]
    fn process_cumulative(&mut self, fields: &AckFields) {
        if fields.dropped != self.sender.is_peer_short() {
            self.pace_for_short_peer(fields.dropped);
        }
        let effect = {
            let it = self.sending();
            it.sender.on_cumulative(fields, it.account, it.path)
        };
        self.pending.wake(effect.wake);
        if effect.has_window_advanced {
            self.timers.stop(Timer::ZeroWindow);
        }
    }

    // --- stream data ---

    #[inline(always)]
    fn process_data(&mut self, data: &Data<'_>, fin: bool) -> Result<AckDue, Rejected> {
        let (receiver, reserve) = self.receiving();
        let received = receiver.on_data(data, fin, reserve);
        let received = received.map_err(|refusal| {
            match refusal {
                Refusal::NoRoom => self.acks.on_dropped(),
                Refusal::Fault(fault) => self.reset_for(fault),
            }
            Rejected
        })?;
        self.pending.wake(received.wake);
        if received.is_duplicate && !self.is_in_flight() {
            self.reach.on_duplicate_data();
        }
        if received.is_out_of_order {
            // A gap suggests a loss, to which the peer may respond with FEC repair packets. Keep
            // recent data, because decoding them needs it.
            self.receiver
                .keep_history(self.is_fec_useful() && self.account.has_spare_share());
        }
        if self.receiver.is_complete() {
            self.ending.on_peer_fin();
        }
        if self.ending.is_released() && received.has_new_bytes {
            self.ending.on_unread_data();
            self.pending.wake(self.receiver.abandon());
        }
        // A steady sender requests enough ACKs to follow the gaps in between.
        let is_urgent = received.is_urgent
            || (received.is_among_gaps && (!self.acks.is_steady() || self.acks.next_proves_loss()));
        Ok(if is_urgent { AckDue::Now } else { AckDue::Soon })
    }

    /// Returns the receiver, and the function with which it reserves memory.
    #[inline(always)]
    fn receiving(&mut self) -> (&mut Receiver, impl FnOnce(usize) -> bool) {
        let reserve = |memory: usize| {
            let others = [
                self.sender.memory(),
                self.datagrams.memory(),
                self.fec.memory(),
            ];
            self.account
                .admits(memory.saturating_add(heap_total(others)))
        };
        (&mut self.receiver, reserve)
    }

    // --- path changes ---

    #[inline(always)]
    fn check_path(&mut self, now: Time, meta: &Meta, info: PacketInfo) {
        let via = self.arrival;
        if !self.reach.routing.is_current(via, meta) || self.reach.path().is_changing() {
            self.with_reach(now, move |reach, cx| reach.on_source(via, meta, info, cx));
        }
    }

    /// Resets the connection because the peer violated the protocol.
    fn reset_for(&mut self, fault: PeerFault) {
        self.ending.queue_reset(ResetCode::PROTOCOL);
        self.fail(CloseReason::Protocol(fault));
    }
}
