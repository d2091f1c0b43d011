//! A packet goes out: candidates in order of priority, each a short function.
//!
//! ```text
//! alone in their batch:  RST, SYN, SYNACK, PATH, MTU probe
//! side by side:          probe (timeout), datagram, lost data, new data, FIN, repair, liveness PROBE, bare ACK
//! ```
//! The first candidate that has something to say and may leave is built into the batch; an owed
//! acknowledgement rides along; recovery hears of each packet once.

mod alone;
mod coalesce;
mod data;
mod plan;
mod repair;
pub(super) mod succession;

use super::handshake::Handshake;
use super::lifecycle::SendHalf;
use super::path::Route;
use super::{Connection, Phase, Turn};
use plan::Plan;

use crate::limits::DATAGRAM_MIN;
use crate::recovery::{Admission, Contents, Limit, SentPacket};
use crate::time::{Time, Timer};
use crate::wire::{
    AckFields, Batch, Ecn, Flags, Kind, Options, PacketBuilder, PacketNumber, Transmit, Window,
    len_u64,
};

/// The base header, an ACK block with ECN counters, and a tag.
const SEALED_ACK_BYTES: usize = 32 + 28 + 12 + 16;

impl Connection {
    /// Fills an empty batch with datagrams for one destination; `None` when nothing may leave now.
    pub fn poll_transmit(&mut self, now: Time, batch: &mut Batch) -> Option<Transmit> {
        self.poll_unsealed(now, batch).filter(|_| self.seal(batch))
    }

    /// The first half of [`Connection::poll_transmit`]. [`Connection::seal`] must follow.
    #[doc(hidden)]
    pub fn poll_unsealed(&mut self, now: Time, batch: &mut Batch) -> Option<Transmit> {
        debug_assert!(
            batch.is_empty(),
            "the driver sends or clears a batch before the next"
        );
        self.advance(now);
        self.note_outstanding(now);
        self.mark = None;
        self.batch_from = self.recovery.next_number();
        let probes = self.wants.probes;
        self.recovery.begin_batch(now);
        let clear = self
            .poll_syn(now, batch)
            .or_else(|| self.poll_syn_ack(now, batch))
            .or_else(|| self.poll_tls(batch));
        let transmit = clear
            .or_else(|| self.poll_reset(now, batch))
            .or_else(|| self.poll_path(now, batch))
            .or_else(|| self.poll_mtu_probe(now, batch))
            .or_else(|| self.poll_stream(now, batch));
        batch.set_wants_seal(self.is_secure() && clear.is_none());
        self.note_limit(now, transmit.is_some());
        self.settle(now);
        let timeout_probes = usize::from(probes.saturating_sub(self.wants.probes));
        self.note_departure(now, transmit.is_some(), batch, timeout_probes);
        self.account.settle(self.memory());
        transmit
    }

    /// Notes what holds this side back. Once there is nothing to transmit, everything that may leave has
    /// left, and the driver found room for it in the socket: then recovery hears of it too.
    fn note_limit(&mut self, now: Time, is_busy: bool) {
        let is_done = self.phase == Phase::Over || self.send_half == SendHalf::FinAcked;
        if is_done {
            self.limits.end(now);
            return;
        }
        if !is_busy && self.is_held_by_path() {
            // An address that has not proved itself leaves its path unused, as an application would.
            self.limits.note(now, None);
            return self.recovery.on_drained(now, Limit::Application);
        }
        let limit = if is_busy { None } else { self.limit(now) };
        if self.phase == Phase::Open {
            self.limits.note(now, limit);
        }
        if let Some(limit) = limit {
            self.recovery.on_drained(now, limit);
        }
    }

    /// What keeps this side from sending more; `None` if it is not free to send, or about to. Decided by what
    /// waits to be sent, never by how full the window is.
    fn limit(&self, now: Time) -> Option<Limit> {
        if self.phase != Phase::Open {
            return None;
        }
        // A datagram that waits is held back as a repair is: by cwnd and pacer alone.
        let fin = self.fin_plan().is_some() || self.datagrams.is_waiting();
        let unsent = self.send.end() > self.send.snd_nxt();
        if !self.send.has_lost() && !fin && !unsent {
            return Some(Limit::Application);
        }
        if !self.send.has_lost() && !fin && !self.may_send_new() {
            return Some(Limit::Window);
        }
        let waits = self.turn == Turn::Wait || self.gathers();
        if !self.send.has_lost() && !fin && waits {
            return Some(Limit::Application);
        }
        match self.admission(now, self.datagram_size()) {
            Admission::Send => None,
            Admission::AwaitAck if self.recovery.cwnd_room() < self.mss() => Some(Limit::Cwnd),
            Admission::At(_) | Admission::AwaitAck => Some(Limit::Pacing),
        }
    }

    /// Bytes of a full datagram: to an address that has not proved itself none is larger than every path carries, so
    /// that what came from there pays for some.
    pub(super) fn datagram_size(&self) -> u16 {
        let size = self.mtu.size();
        let least = u16::try_from(DATAGRAM_MIN).unwrap_or(u16::MAX);
        if self.path.is_unproven() {
            size.min(least)
        } else {
            size
        }
    }

    /// Whether the address must prove itself before another full datagram goes there.
    fn is_held_by_path(&self) -> bool {
        self.phase == Phase::Open && !self.path.may_send(self.datagram_size().into())
    }

    fn transmit(&self, route: Route) -> Transmit {
        Transmit {
            to: route.remote,
            from_ip: route.local_ip,
            ecn: self.mark,
        }
    }

    fn builder<'b>(&self, room: &'b mut [u8], kind: Kind) -> PacketBuilder<'b> {
        self.numbered_builder(self.recovery.next_number(), room, kind)
    }

    fn numbered_builder<'b>(
        &self,
        number: PacketNumber,
        room: &'b mut [u8],
        kind: Kind,
    ) -> PacketBuilder<'b> {
        let dcid = self.peer.map(|peer| peer.cid);
        let mut packet = PacketBuilder::new(room, kind, dcid, number);
        if self.is_secure() {
            packet.reserve_tag();
        }
        // One bit that receivers must ignore, at random, from the number: it needs no secrecy.
        packet.reserved_bit(number.get().wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 63 == 1);
        packet
    }

    fn poll_stream(&mut self, now: Time, batch: &mut Batch) -> Option<Transmit> {
        if self.phase != Phase::Open {
            return None;
        }
        self.timers.stop(Timer::Pacing);
        self.tune_receive(now);
        if self.wants_window_update() {
            self.acks.owe_now();
        }
        self.owe_read_report(now);
        while let Some(plan) = self.next_plan(now, batch) {
            let mark = self.mark_for(plan);
            // All datagrams of a batch have the same mark.
            if mark != self.mark && !batch.is_empty() {
                break;
            }
            self.mark = mark;
            if !self.build(now, plan, batch) {
                break;
            }
            if plan == Plan::New {
                self.build_succession(now, batch);
            }
        }
        (!batch.is_empty()).then(|| self.transmit(self.path.current()))
    }

    /// The ECN mark of a packet. A bare ACK has none, for nobody would answer its congestion (RFC 3168
    /// s6.1.4); nor has what a probe timeout sends, which must get through a path that drops marked packets.
    fn mark_for(&self, plan: Plan) -> Option<Ecn> {
        match plan {
            Plan::TimeoutProbe | Plan::Ack => None,
            Plan::Liveness if self.idle_probe.is_unanswered() => None,
            Plan::Lost
            | Plan::New
            | Plan::Fin
            | Plan::Datagram
            | Plan::Repair
            | Plan::FinCopy
            | Plan::Liveness => self.recovery.mark(),
        }
    }

    fn wants_window_update(&self) -> bool {
        let (rcv_nxt, start) = (self.assembler.rcv_nxt(), self.window_start());
        let (highest, edge) = (self.assembler.highest(), self.recv_credit.edge());
        self.recv_half.final_size().is_none()
            && (self.recv_credit.wants_update(rcv_nxt, start, self.mss())
                || self.receive_limit.wants_update(highest, edge))
    }

    /// Bytes of the stream that were sent at least once.
    pub fn sent(&self) -> u64 {
        self.send.snd_nxt().get()
    }

    /// Bytes of the stream that were never sent.
    pub fn unsent(&self) -> u64 {
        self.send.end().since(self.send.snd_nxt())
    }

    /// Bytes of packets that are neither acknowledged nor lost.
    pub fn bytes_in_flight(&self) -> u64 {
        self.recovery.bytes_in_flight()
    }

    /// Whether nothing of the stream waits to be sent, and what was read is no news to the peer: a connection that was drained
    /// before a call of the application need not be drained after it then.
    pub fn is_quiet(&self) -> bool {
        let is_sending = self.send.snd_nxt() < self.send.end()
            || self.send.has_lost()
            || self.fin_plan().is_some()
            || self.datagrams.is_waiting();
        let is_news = self.reported_unread > 0 && self.assembler.never_read() == 0;
        !is_sending && !is_news && !self.wants_window_update() && !self.standing.is_told()
    }

    /// The application has read all that the peer was told to be unread: the peer may wait to hear it.
    fn owe_read_report(&mut self, now: Time) {
        // A peer that waits for its turn learns it from the next grant.
        let is_waiting = self.receive_limit.is_applied() && self.peer_has_more();
        if self.reported_unread > 0 && self.assembler.never_read() == 0 && !is_waiting {
            self.reported_unread = 0;
            self.acks.owe_by(now + self.config.max_ack_delay());
        }
    }

    fn build(&mut self, now: Time, plan: Plan, batch: &mut Batch) -> bool {
        match plan {
            Plan::TimeoutProbe => self.build_timeout_probe(now, batch),
            Plan::Lost | Plan::New | Plan::Fin => {
                self.build_data(now, plan, usize::from(self.datagram_size()), batch)
            }
            Plan::Datagram => self.build_datagram(now, batch),
            Plan::Repair => self.build_repair(now, batch),
            Plan::FinCopy => self.build_fin_copy(now, batch),
            Plan::Liveness => self.build_liveness(now, usize::from(self.datagram_size()), batch),
            Plan::Ack => self.build_ack(now, batch),
        }
    }

    /// New data if the window has room, else the oldest in flight, else the FIN, else a PROBE (RFC 9002 s6.2.4). The last one of a
    /// timeout rather takes the oldest: if that was lost, its reader need not wait for the answer.
    fn build_timeout_probe(&mut self, now: Time, batch: &mut Batch) -> bool {
        let timeouts = self.recovery.pto_count();
        let floor = self.mtu.floor_probe_size(timeouts);
        let size = floor
            .filter(|_| self.wants.probes == 1)
            .unwrap_or(self.mtu.timeout_probe_size(timeouts));
        let size = usize::from(size.min(self.datagram_size()));
        // A router that forwards a batch unsegmented drops all of it if its segments are too large.
        if !batch.is_empty() && size < batch.segment_size() {
            return false;
        }
        let in_flight = self.send.snd_una() < self.send.snd_nxt();
        let unsent = self.send.end().min(self.send_credit.limit()) > self.send.snd_nxt();
        let built = if unsent && !(in_flight && self.wants.probes == 1) {
            self.build_data(now, Plan::New, size, batch)
        } else if in_flight {
            self.build_data(now, Plan::TimeoutProbe, size, batch)
        } else if self.send_half == SendHalf::FinSent || self.fin_plan().is_some() {
            self.build_data(now, Plan::Fin, size, batch)
        } else {
            self.build_liveness(now, size, batch)
        };
        if built {
            self.wants.probes -= 1;
        }
        built
    }

    /// Builds a PROBE, or the empty DATA that replaces it while a remainder is handed over.
    fn build_liveness(&mut self, now: Time, size: usize, batch: &mut Batch) -> bool {
        let Some(room) = whole_room(size, batch) else {
            return false;
        };
        let mut packet = match self.remainder_end() {
            None => self.builder(room, Kind::Probe),
            Some(end) => {
                let mut packet = self.builder(room, Kind::Data);
                packet.offset(end.get());
                packet.aux(u16::MAX);
                packet
            }
        };
        packet.flags(Flags {
            imm: true,
            ..Flags::default()
        });
        let with_ack = self.put_ack(now, &mut packet, ack_reserve(size), true);
        self.put_cookie(&mut packet);
        if self.silence.is_asking() {
            packet.pad_to(super::path::silence::QUESTION_BYTES);
        }
        let len = packet.finish();
        batch.push(len);
        self.wants.liveness = false;
        // The loss of an idle probe is no sign of congestion, and a paused peer's late response is
        // no RTT sample.
        let contents = Contents {
            path_probe: self.idle_probe.is_unanswered(),
            ..Contents::default()
        };
        self.on_numbered_sent(now, len, true, contents);
        if with_ack {
            self.acks.on_reported();
        }
        true
    }

    fn build_ack(&mut self, now: Time, batch: &mut Batch) -> bool {
        let size = usize::from(self.datagram_size());
        let Some(room) = whole_room(size, batch) else {
            return false;
        };
        let number = self.acks.take_ack_number();
        let mut packet = self.builder(room, Kind::Ack);
        packet.offset(number);
        self.put_ack(now, &mut packet, ack_reserve(size), true);
        let len = packet.finish();
        batch.push(len);
        self.path.on_sent(len_u64(len));
        self.acks.on_reported();
        true
    }

    /// Seals an ACK in advance, because TIME_WAIT keeps no keys.
    pub(super) fn prepare_sealed_ack(&mut self) {
        let (mut room, number) = ([0; SEALED_ACK_BYTES], self.acks.take_ack_number());
        let mut packet = self.builder(&mut room, Kind::Ack);
        packet.offset(number);
        self.put_ack(self.latest, &mut packet, 0, true);
        let len = packet.finish();
        let is_sealed = self.seal_datagram(&mut room[..len]);
        if let Some(secure) = self.secure.as_mut().filter(|_| is_sealed) {
            secure.last_ack = Some(room[..len].into());
        }
    }

    /// Writes the ACK block if one is owed or `always`; whether it did. It leaves `reserve` bytes, if it can.
    fn put_ack(
        &mut self,
        now: Time,
        packet: &mut PacketBuilder<'_>,
        reserve: usize,
        always: bool,
    ) -> bool {
        if !always && !self.acks.is_owed() && !self.is_proving() {
            return false;
        }
        let ack_offset = self.ack_offset();
        let was_shut_out = self.is_peer_shut_out();
        let edge = self.recv_credit.advertise(self.window_start(), self.mss());
        let offered = self.receive_limit.offer(edge);
        if was_shut_out && !self.is_peer_shut_out() {
            self.expect_data(now);
        }
        // The flag stays on throughout a turn, but not for a peer that waits for the application.
        let has_window = edge.since(ack_offset) >= self.recv_credit.window() / 2;
        let is_rationed = offered < edge || (self.receive_limit.is_set() && has_window);
        let unread = u32::try_from(self.assembler.never_read()).unwrap_or(u32::MAX);
        let fields = AckFields {
            delay: self.acks.age_of_largest(now),
            dropped: self.acks.has_dropped() || is_rationed,
            ack_offset,
            window: Window::saturating(offered.since(ack_offset)),
            unread,
            ecn: self.acks.ecn_counts().filter(|_| self.counts_marks),
        };
        self.reported_unread = unread;
        packet.ack(&fields, self.acks.ranges(), reserve);
        true
    }

    fn is_proving(&self) -> bool {
        matches!(self.handshake, Handshake::Proving { .. })
    }

    /// Until the peer is heard every packet carries its cookie.
    fn put_cookie(&self, packet: &mut PacketBuilder<'_>) {
        if let Handshake::Proving { cookie } = &self.handshake {
            if !cookie.is_empty() {
                packet.options(&Options {
                    cookie: Some(cookie),
                    ..Options::default()
                });
            }
        }
    }

    /// Whether what is built now answers an expired probe timeout, be it with old bytes or with new ones.
    pub(super) fn is_probing_timeout(&self) -> bool {
        self.wants.probes > 0
    }

    /// Every numbered packet that left is told to recovery, to the timers and to the path.
    fn on_numbered_sent(&mut self, now: Time, len: usize, imm: bool, contents: Contents) {
        // What was given up with a port is awaited still: a peer that takes turns between two puts no timeout off.
        if !self.is_in_flight() && !self.follows_unacknowledged(&contents) {
            self.idle.progress_at = now;
        }
        let number = self.recovery.next_number();
        let size = u16::try_from(len).unwrap_or(u16::MAX);
        let last = self.send.snd_nxt() == self.send.end() && !self.send.has_lost();
        if contents.mtu_probe.is_none() {
            self.mtu.on_sent(number, size);
        }
        self.recovery.on_sent(
            now,
            SentPacket {
                number,
                size,
                imm,
                contents: Contents {
                    marked: self.mark.is_some(),
                    ..contents
                },
            },
            last,
        );
        self.path.on_sent(len_u64(len));
        if self.has_data_outstanding() {
            self.arm_user_timer(self.idle.progress_at);
        }
    }

    /// Whether bytes of the stream that were sent before these are not acknowledged, in flight or not.
    fn follows_unacknowledged(&self, contents: &Contents) -> bool {
        let before = match &contents.data {
            data if data.is_empty() => self.send.snd_nxt(),
            data => data.start,
        };
        contents.repair || self.send.snd_una() < before
    }
}

/// Room for any packet of the stream. A batch that began with a small packet has none: what follows could
/// not even hold its acknowledgement, and goes into the next batch.
fn whole_room(size: usize, batch: &mut Batch) -> Option<&mut [u8]> {
    let least = size.min(DATAGRAM_MIN);
    batch.room(size).filter(|room| room.len() >= least)
}

/// Returns the bytes that an ACK block leaves free in a datagram of `size` bytes.
fn ack_reserve(size: usize) -> usize {
    size.min(DATAGRAM_MIN) / 2
}
