//! Builds outgoing packets. The kinds of packet are tried in this order:
//!
//! ```text
//! one per batch:   SYN, SYNACK, TLS handshake, RST, PATH, test of a route, MTU probe, timeout probe
//! share a batch:   datagram, lost data, new data, FIN, FEC, PROBE, ACK
//! ```
//! The first kind that is pending and allowed is added to the batch, with any pending ACK block.
//! Each numbered packet is recorded once for loss detection.

mod coalesce;
mod data;
mod drained;
mod header;
mod imm;
mod packet_run;
mod plan;
mod repair;
mod unbatched;

use super::{Connection, Phase};
use crate::stream::{Next, SendHalf};
use header::WithAck;
use plan::Plan;

use crate::limits::{DATAGRAM_FLOOR, DATAGRAM_MIN};
use crate::reach::{Action, Carrier, ProbeReason, late_data};
use crate::recovery::{Admission, Contents, Limit, SentPacket};
use crate::time::{Time, Timer};
use crate::wire::{Batch, Ecn, Flags, Kind, PacketNumber, Transmit, len_u64};

/// The size of an encrypted ACK: the base header, an ACK block with ECN counts, and a tag.
const SEALED_ACK_BYTES: usize = 32 + 28 + 12 + 16;

/// Later timeouts send no data, because their waits no longer double.
const DATA_TIMEOUTS_MAX: u32 = 5;

/// Where a batch goes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Departure {
    pub to: Transmit,
    pub carrier: Carrier,
}

impl Connection {
    /// Returns the number of the next packet. If a batch cannot be sent, its packets from some number
    /// on are taken back.
    #[inline]
    pub(crate) fn next_number(&self) -> PacketNumber {
        self.recovery.next_number()
    }

    /// Fills an empty batch for one destination, without encrypting it.
    pub(crate) fn fill_batch(&mut self, now: Time, batch: &mut Batch) -> Option<Departure> {
        let probes = self.probes_due;
        if self.buffers.datagrams.max_age().is_some() {
            self.keep_datagrams_fresh(now);
        }
        self.begin_batch(now);
        batch.set_wants_seal(self.is_secure());
        let is_usual = !self.may_send_unbatched() && !self.mtu.may_probe(self.unsent());
        let unbatched = (!is_usual).then(|| self.poll_unbatched(now, batch));
        let unbatched = unbatched.flatten();
        let is_sending = unbatched.is_some() || self.poll_stream(now, batch, is_usual);
        self.recovery.end_shared_batch(now);
        self.record_limit(now, is_sending);
        self.close_if_finished(now);
        if self.recovery.log().is_on() {
            let timeout_probes = usize::from(probes.saturating_sub(self.probes_due));
            self.trace_sent(now, is_sending, batch, timeout_probes);
        }
        self.settle_memory();
        match unbatched {
            None if is_sending => Some(self.on_route_in_use(batch)),
            unbatched => unbatched,
        }
    }

    #[inline]
    fn on_route_in_use(&self, batch: &Batch) -> Departure {
        Departure {
            to: self.reach.routing.route().transmit(batch.ecn()),
            carrier: self.reach.routing.carrier(),
        }
    }

    /// Reports the connection's memory to the endpoint's budget. While an ACK is pending, that is
    /// left to the poll that sends it. Growth has been admitted beforehand.
    #[inline(always)]
    fn settle_memory(&mut self) {
        if !self.acks.is_pending() {
            self.buffers.settle();
        }
    }

    #[inline(always)]
    fn begin_batch(&mut self, now: Time) {
        self.advance(now);
        let has_data = self.has_data_outstanding();
        // A long silence drops its probes from the flight, but keeps their backoff.
        let awaits_ack = self.is_in_flight() || self.recovery.pto_count() > 0;
        let follows_probes = self
            .reach
            .on_poll(now, has_data, awaits_ack, &mut self.timers);
        if follows_probes && self.recovery.pto_count() > 0 && self.is_confirmed() {
            // New data does not inherit the backoff of unanswered probes.
            self.apply(now, Action::ForgetFlight);
            self.recovery.reset_backoff();
        }
        self.recovery.begin_batch(now);
        if self.recovery.may_share_pacer() {
            self.recovery.begin_shared_batch(now, self.ready_bytes());
        }
    }

    /// Builds a packet of the handshake, a RST, or a packet that tests a path.
    #[inline(never)]
    fn poll_unbatched(&mut self, now: Time, batch: &mut Batch) -> Option<Departure> {
        if !self.may_send_unbatched() {
            return self.poll_mtu_probe(now, batch);
        }
        let clear = self.poll_handshake(now, batch);
        batch.set_wants_seal(self.is_secure() && clear.is_none());
        clear
            .or_else(|| self.poll_reset(batch))
            .or_else(|| self.poll_path(now, batch))
            .or_else(|| self.poll_route_test(now, batch))
            .or_else(|| self.poll_mtu_probe(now, batch))
    }

    /// Returns roughly how many bytes are ready to be sent, or `None` if the shared pacer does not
    /// apply. The kernel paces TCP, and a local receiver shares out its own capacity.
    fn ready_bytes(&self) -> Option<u64> {
        if self.phase != Phase::Open || self.reach.routing.is_over_tcp() || self.is_local() {
            return None;
        }
        Some(match self.buffers.sender.has_lost() {
            true => self
                .buffers
                .sender
                .end()
                .since(self.buffers.sender.snd_una()),
            false => self.unsent(),
        })
    }

    /// Records what limits the sender. If there is nothing to transmit, it also reports that limit
    /// to the congestion controller, because the socket is then known to have accepted all earlier
    /// packets.
    #[inline]
    fn record_limit(&mut self, now: Time, is_busy: bool) {
        let is_done =
            self.phase == Phase::Closed || self.buffers.sender.half() == SendHalf::FinAcked;
        if is_done {
            self.stats.on_sending_ended(now);
            return;
        }
        if !is_busy && self.is_amplification_limited() {
            // The anti-amplification limit leaves the path underused, so treat it as
            // application-limited.
            self.stats.record_limit(now, None);
            return self.recovery.on_drained(now, Limit::Application);
        }
        let limit = if is_busy { None } else { self.limit(now) };
        if self.phase == Phase::Open {
            self.stats.record_limit(now, limit);
        }
        if let Some(limit) = limit {
            let is_held = self.recovery.is_held_below_capacity();
            let limit = if is_held { Limit::Application } else { limit };
            self.recovery.on_drained(now, limit);
        }
    }

    /// Returns what prevents further sending, or `None` if the connection is not open or can send
    /// now. The result depends on what data is queued, not just on how full the congestion window
    /// is.
    #[inline(never)]
    fn limit(&self, now: Time) -> Option<Limit> {
        if self.phase != Phase::Open {
            return None;
        }
        match self.next_in_stream() {
            // Like a retransmission, a queued datagram is limited only by cwnd and pacing.
            _ if self.buffers.datagrams.is_ready() => {}
            Next::Nothing => return Some(Limit::Application),
            Next::Blocked => return Some(Limit::Window),
            Next::New if self.is_coalescing() => return Some(Limit::Application),
            Next::Lost | Next::New | Next::Fin => {}
        }
        match self.admission(now, self.datagram_size()) {
            Admission::Send => None,
            _ if self.reach.routing.is_over_tcp() => Some(Limit::Cwnd),
            Admission::AwaitAck if self.recovery.cwnd_room() < self.mss() => Some(Limit::Cwnd),
            Admission::At(_) | Admission::AwaitAck => Some(Limit::Pacing),
        }
    }

    /// Returns the size of a full datagram. For an unvalidated address it is at most the base size,
    /// so that some datagrams fit within the anti-amplification limit.
    pub(super) fn datagram_size(&self) -> u16 {
        let size = self.mtu.size();
        let least = u16::try_from(DATAGRAM_MIN).unwrap_or(u16::MAX);
        if self.reach.path().is_unvalidated() {
            size.min(least)
        } else {
            size
        }
    }

    /// Returns whether the anti-amplification limit blocks another full datagram.
    fn is_amplification_limited(&self) -> bool {
        self.phase == Phase::Open && !self.path_allows(self.datagram_size().into())
    }

    /// Returns whether the anti-amplification limit allows `len` more bytes.
    pub(super) fn path_allows(&self, len: u64) -> bool {
        // The size of a path challenge is just the packet overhead, because it has no payload.
        self.reach.path().may_send(len, len_u64(self.overhead()))
    }

    /// Builds the packets that share a batch. Returns false if there are none.
    #[inline(always)]
    fn poll_stream(&mut self, now: Time, batch: &mut Batch, is_usual: bool) -> bool {
        if self.phase != Phase::Open {
            return false;
        }
        self.timers.stop(Timer::Pacing);
        self.tune_receive(now);
        self.schedule_updates(now);
        while let Some(plan) = self.next_plan(now, batch) {
            let mark = self.mark_for(plan);
            // All datagrams of a batch share one ECN codepoint.
            if mark != batch.ecn() && !batch.is_empty() {
                break;
            }
            batch.set_ecn(mark);
            if !self.build(now, plan, batch) {
                break;
            }
            // A probe leaves alone, because a device or a router may be dropping whole batches.
            if plan == Plan::TimeoutProbe {
                break;
            }
            if plan == Plan::New && self.unsent() > 0 && !self.recovery.is_sharing_pacer() {
                self.build_packet_run(now, batch);
            }
            if self.config.fast_paths && !self.has_queued() && !self.reach.wants_probe() {
                batch.set_is_last(is_usual && !self.acks.is_pending());
                break;
            }
        }
        !batch.is_empty()
    }

    /// Returns the ECN codepoint for a packet. ACK-only packets have none, because they are not
    /// congestion-controlled (RFC 3168 s6.1.4). Neither do timeout probes, which must get through a
    /// path that drops ECN-capable packets.
    fn mark_for(&self, plan: Plan) -> Option<Ecn> {
        match plan {
            Plan::TimeoutProbe | Plan::Ack => None,
            Plan::Liveness if self.reach.probe_reason() == ProbeReason::Idle => None,
            Plan::Lost
            | Plan::New
            | Plan::Fin
            | Plan::Datagram
            | Plan::Repair
            | Plan::FinCopy
            | Plan::LostCopy
            | Plan::Liveness => self.recovery.mark(),
        }
    }

    /// Returns the number of stream bytes sent at least once.
    pub fn sent(&self) -> u64 {
        self.buffers.sender.snd_nxt().get()
    }

    /// Returns the number of stream bytes written but not yet sent.
    pub fn unsent(&self) -> u64 {
        self.buffers.sender.unsent()
    }

    /// Returns the bytes of all packets that are neither acknowledged nor declared lost.
    pub fn bytes_in_flight(&self) -> u64 {
        self.recovery.bytes_in_flight()
    }

    /// Returns whether no data is queued for sending, and the peer needs no update about data that
    /// was read. If so, a driver that flushed the connection before an application call need not
    /// flush it again afterwards.
    #[inline(always)]
    pub fn is_quiet(&self) -> bool {
        let is_sending = self.buffers.sender.snd_nxt() < self.buffers.sender.end()
            || self.buffers.sender.has_lost()
            || self.fin_plan().is_some()
            || self.buffers.datagrams.is_waiting();
        !is_sending
            && !self.buffers.receiver.has_read_report()
            && !self.buffers.wants_window_update(self.mss())
            && !self.buffers.has_reported_stall()
    }

    /// Schedules an ACK if the window has opened, or once the application has read all data that an
    /// earlier ACK reported as unread. The peer may be waiting for either.
    #[inline(always)]
    fn schedule_updates(&mut self, now: Time) {
        if self.buffers.wants_window_update(self.mss()) {
            self.acks.schedule_now();
        }
        let peer_has_more = |highest| self.reach.peer_has_more(highest);
        if self.buffers.receiver.take_read_report(peer_has_more) {
            self.acks
                .schedule_update(now, self.buffers.receiver.window());
        }
    }

    #[inline]
    fn build(&mut self, now: Time, plan: Plan, batch: &mut Batch) -> bool {
        match plan {
            Plan::TimeoutProbe => self.build_timeout_probe(now, batch),
            Plan::Lost | Plan::LostCopy | Plan::New | Plan::Fin => {
                self.build_data(now, plan, usize::from(self.datagram_size()), batch)
            }
            Plan::Datagram => self.build_datagram(now, batch),
            Plan::Repair => self.build_repair(now, batch),
            Plan::FinCopy => self.build_fin_copy(now, batch),
            Plan::Liveness => self.build_liveness(now, usize::from(self.datagram_size()), batch),
            Plan::Ack => self.build_ack(now, batch),
        }
    }

    /// Builds a packet after a probe timeout (RFC 9002 s6.2.4). In order of preference, it carries
    /// the oldest data in flight, new data, the FIN, or nothing (a PROBE).
    ///
    /// The reader waits for the oldest data, and a policer may pass only the first probe. A second
    /// one of the same size prefers new data. A smaller one repeats the oldest, because a lowered MTU
    /// drops the first. Over TCP, the kernel retransmits, so the packet is always a PROBE. It is a
    /// single PROBE too if the data is probably still in a queue, or the silence is long.
    ///
    /// Tests: `narrow_policer_does_not_stall_the_stream`, `mtu_drop_stalls_at_most_three_ptos`.
    #[inline(never)]
    fn build_timeout_probe(&mut self, now: Time, batch: &mut Batch) -> bool {
        let timeouts = self.recovery.pto_count();
        let floor = (self.mtu.floor_probe_size(timeouts)).filter(|_| self.probes_due == 1);
        let limit = floor.unwrap_or(self.mtu.timeout_probe_size(timeouts));
        let size = usize::from(limit.min(self.datagram_size()));
        let in_flight = self.buffers.sender.has_unacked();
        let unsent = self.buffers.sender.has_unsent_in_window();
        let built = if self.reach.routing.is_over_tcp() {
            self.build_liveness(now, size, batch)
        } else if timeouts > DATA_TIMEOUTS_MAX && self.is_confirmed() {
            self.probes_due = 1;
            match self.reach.probe_reason() {
                ProbeReason::LateData => self.build_liveness(now, size, batch),
                _ => self.build_bare_probe(now, batch).is_some(),
            }
        } else if self.recovery.is_path_full() {
            self.probes_due = 1;
            self.build_liveness(now, size, batch)
        } else if unsent && (!in_flight || self.first_probe_size == Some(limit)) {
            self.build_data(now, Plan::New, size, batch)
        } else if in_flight {
            self.build_data(now, Plan::TimeoutProbe, size, batch)
        } else if self.buffers.sender.half() == SendHalf::FinSent || self.fin_plan().is_some() {
            self.build_data(now, Plan::Fin, size, batch)
        } else {
            self.build_liveness(now, size, batch)
        };
        if built {
            // A second small probe would be a copy of the first, which pays only under random loss.
            // A handshake cannot know yet whether there is any.
            let is_small = batch.last().is_some_and(|it| it.len() <= DATAGRAM_FLOOR);
            let is_enough = is_small && !unsent && self.is_confirmed() && !self.may_need_repair();
            self.probes_due = if is_enough { 0 } else { self.probes_due - 1 };
            self.first_probe_size = (self.probes_due > 0).then_some(limit);
        }
        built
    }

    /// Builds a PROBE. While this side asks the peer to buffer the rest of the stream,
    /// it builds an empty DATA packet instead, which carries that request.
    #[inline(never)]
    fn build_liveness(&mut self, now: Time, size: usize, batch: &mut Batch) -> bool {
        let Some(room) = packet_space(size, batch) else {
            return false;
        };
        let reason = self.reach.probe_reason();
        let with_ack =
            matches!(reason, ProbeReason::Request | ProbeReason::LateData) || self.owes_ack();
        let ack = with_ack.then(|| ack_within(now, size));
        let mut packet = match self.buffers.sender.remainder_end() {
            None => self.start_packet(room, Kind::Probe, ack),
            Some(end) => {
                let mut packet = self.start_packet(room, Kind::Data, ack);
                packet.offset(end.get());
                packet.aux(u16::MAX);
                packet
            }
        };
        packet.flags(Flags {
            imm: true,
            ..Flags::default()
        });
        if reason == ProbeReason::LateData {
            packet.pad_to(late_data::PADDED_PROBE_BYTES);
        }
        let len = packet.finish();
        batch.push(len);
        self.reach.on_probe_sent();
        let contents = Contents {
            path_probe: reason == ProbeReason::Idle,
            ..Contents::default()
        };
        self.on_numbered_sent(now, batch, len, true, contents);
        if with_ack {
            self.acks.on_reported();
        }
        true
    }

    #[inline(never)]
    fn build_ack(&mut self, now: Time, batch: &mut Batch) -> bool {
        let size = usize::from(self.datagram_size());
        let Some(room) = packet_space(size, batch) else {
            return false;
        };
        let number = self.acks.take_ack_number();
        let mut packet = self.start_packet(room, Kind::Ack, Some(ack_within(now, size)));
        packet.offset(number);
        let len = packet.finish();
        batch.push(len);
        self.reach.routing.on_bytes_sent(len_u64(len));
        self.acks.on_reported();
        true
    }

    /// Encrypts an ACK in advance, because the TIME_WAIT entry keeps no keys.
    pub(super) fn prepare_sealed_ack(&mut self) {
        let (mut room, number) = ([0; SEALED_ACK_BYTES], self.acks.take_ack_number());
        let ack = WithAck {
            now: self.latest,
            reserve: 0,
        };
        let mut packet = self.start_packet(&mut room, Kind::Ack, Some(ack));
        packet.offset(number);
        let len = packet.finish();
        if let Some(keys) = &mut self.keys {
            keys.keep_last_ack(&mut room[..len], self.recovery.next_number());
        }
    }

    /// Returns whether the next packet is a probe after a probe timeout, whether its data is new or
    /// old.
    pub(super) fn is_probing_timeout(&self) -> bool {
        self.probes_due > 0
    }

    /// Records a sent numbered packet for loss detection, the timers and the anti-amplification
    /// limit.
    #[inline(always)]
    fn on_numbered_sent(
        &mut self,
        now: Time,
        batch: &Batch,
        len: usize,
        imm: bool,
        contents: Contents,
    ) {
        // Restart the user timeout only if no earlier data awaits an ACK. Checking for packets in
        // flight is not enough: when the peer's port changes, no packet counts as in flight any
        // more, but the data stays unacknowledged. A peer could then postpone the timeout by
        // alternating between two ports.
        let is_first = !self.is_in_flight() && !self.follows_unacknowledged(&contents);
        let number = self.recovery.next_number();
        // A packet that only tests a route takes no room from the data in the congestion window.
        let size = match contents.path_probe {
            true => 0,
            false => u16::try_from(len).unwrap_or(u16::MAX),
        };
        let last = self.buffers.sender.has_sent_all() && !self.buffers.sender.has_lost();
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
                    marked: batch.ecn().is_some(),
                    ..contents
                },
            },
            last,
        );
        self.reach.routing.on_bytes_sent(len_u64(len));
        let has_data = self.has_data_outstanding();
        self.reach
            .on_sent(now, is_first, has_data, &mut self.timers);
    }

    /// Returns whether stream data sent before this packet is unacknowledged, whether in flight or
    /// not.
    fn follows_unacknowledged(&self, contents: &Contents) -> bool {
        let before = match &contents.data {
            data if data.is_empty() => self.buffers.sender.snd_nxt(),
            data => data.start,
        };
        contents.repair || self.buffers.sender.snd_una() < before
    }
}

/// Returns space in the batch for a packet of up to `size` bytes. The first packet of a batch sets
/// its segment size. If that packet was small, even an ACK block may not fit, so this returns
/// `None` and the new packet waits for the next batch.
fn packet_space(size: usize, batch: &mut Batch) -> Option<&mut [u8]> {
    let least = size.min(DATAGRAM_MIN);
    batch.room(size).filter(|room| room.len() >= least)
}

/// Requests an ACK block that leaves room for other contents in a datagram of `size` bytes.
fn ack_within(now: Time, size: usize) -> WithAck {
    let reserve = size.min(DATAGRAM_MIN) / 2;
    WithAck { now, reserve }
}
