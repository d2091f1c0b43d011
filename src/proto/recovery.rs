//! Loss detection, RTT estimation and pacing (RFC 9002).
//!
//! This module tracks packets and their sizes, not stream contents. `docs/ARCHITECTURE.md`
//! describes step by step how a lost packet is handled.

mod acknowledgement;
mod admission;
mod auto_choice;
mod congestion_response;
mod delivery;
mod detection;
mod ecn;
mod idle;
mod loss;
mod loss_rate;
mod overload;
mod pacer;
mod packet_run;
mod path;
mod peer;
mod period;
mod prr;
mod pto;
mod reorder;
mod rtt;
mod sent_packets;
mod skip;
mod types;
mod unsend;
mod window_usage;

use std::num::{NonZeroU32, NonZeroU64};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::congestion::{Algorithm, Congestion, Controller, Sent, Setup};
use crate::time::{Nanos, Time};
use crate::trace::Log;
use crate::wire::{Clock, Ecn, PacketNumber, TruncatedNumber};

use delivery::Delivery;
use loss::LostRun;
pub(crate) use loss_rate::Counts as LossCounts;
use loss_rate::LossRate;
use peer::Sharing;
pub(crate) use peer::{SharedPeer, Wait};
use period::RecoveryPeriod;
use prr::Reduction;
pub(crate) use pto::STEADY_ACK_DELAY;
use pto::{AckTiming, ProbeTimer};
use reorder::Reordering;
use skip::Skips;
use unsend::PendingBatch;
use window_usage::WindowUsage;

pub use ecn::EcnState;
pub(crate) use ecn::EcnValidation;
pub use overload::{PacerLock, PeerPacer};
pub(crate) use pacer::Pacer;
pub(crate) use rtt::{INITIAL_RTT, RttEstimator};
pub(crate) use sent_packets::{SentPackets, Snapshot};
pub(crate) use types::{Admission, Contents, Limit, Outcome, RecoverySnapshot, SentPacket};

/// The congestion window is stale after an idle period that is longer than both this duration and
/// the probe timeout (PTO).
const IDLE_MIN: Nanos = Nanos::of(Duration::from_secs(1));

/// Loss recovery, congestion control and pacing of one connection.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Recovery {
    sent: SentPackets,
    rtt: RttEstimator,
    probe_timer: ProbeTimer,
    controller: Algorithm,
    #[serde(skip)]
    choice: Congestion,
    setup: Setup,
    pacer: Pacer,
    delivery: Delivery,
    usage: WindowUsage,
    ecn: EcnValidation,
    /// Whether the peer reports ECN counts.
    is_counting_marks: bool,
    lost_run: LostRun,
    loss_rate: LossRate,
    #[serde(skip)]
    sharing: Sharing,
    reordering: Reordering,
    period: RecoveryPeriod,
    /// The proportional rate reduction in progress, if any.
    reduction: Option<Reduction>,
    /// Whether ACKs are arriving steadily enough to trigger new sends (the "ACK clock"). It is
    /// false if a probe timeout expired between the previous ACK and the latest ACK.
    has_ack_clock: bool,
    /// Whether to treat the current path as having a low RTT, regardless of the RTT samples. A
    /// low-RTT path is not paced.
    is_low_rtt: bool,
    skips: Skips,
    mtu: u16,
    max_ack_delay_nanos: u32,
    /// Bytes in flight on the current path.
    bytes_in_flight: u64,
    largest_acked: Option<PacketNumber>,
    /// The first packet sent on the current path. Older packets give no information about this
    /// path.
    path_from: PacketNumber,
    /// The first packet sent since this process was last suspended. Earlier ones give no RTT sample.
    resumed_from: PacketNumber,
    /// The probe timeout before a pause of the path or the peer, in nanoseconds. It is set until an
    /// RTT sample is that short again.
    pto_before_pause: Option<NonZeroU32>,
    /// The low bits of the first packet that cannot have waited for the end of the latest pause.
    first_after_pause: u32,
    /// The first packet sent after the first RTT sample. Older packets do not count toward
    /// persistent congestion. The value is that number plus one, so that the option fits in a word.
    sampled_from: Option<NonZeroU64>,
    /// When the last packet in flight was acknowledged or declared lost. It is `None` while packets
    /// are in flight, and before any packet has been sent.
    idle_since: Option<Time>,
    #[serde(skip)]
    pending: Option<Box<PendingBatch>>,
    counts: Counts,
    /// Counts lost packets whose size suggests an unusually small path MTU. See
    /// [`Recovery::take_lost_above_floor`].
    lost_above_floor: u8,
    /// A score that rises with evidence that CUBIC does not suit the path. See `auto_choice.rs`.
    bbr_score: u8,
    /// The connection's trace log. Other modules also record their events here, so that all events
    /// stay in order.
    #[serde(skip)]
    log: Log,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Counts {
    sent: u64,
    acked: u64,
    lost: u64,
    spurious: u64,
    bytes_lost: u64,
    bytes_spurious: u64,
}

impl Recovery {
    /// Creates the recovery state for a connection whose first packet number is `first`.
    pub(crate) fn new(first: PacketNumber, choice: Congestion, setup: Setup) -> Self {
        let mtu = setup.mtu;
        let controller = Algorithm::new(&choice, setup);
        let window = congestion_response::packets(controller.cwnd(), mtu);
        Recovery {
            sent: SentPackets::new(first),
            rtt: RttEstimator::default(),
            probe_timer: ProbeTimer::default(),
            controller,
            choice,
            setup,
            pacer: Pacer::new(mtu).with_burst_max(setup.max_burst_segments),
            delivery: Delivery::default(),
            usage: WindowUsage::new(first),
            ecn: EcnValidation::default(),
            is_counting_marks: false,
            lost_run: LostRun::default(),
            loss_rate: LossRate::default(),
            sharing: Sharing::default(),
            reordering: Reordering::new(first),
            period: RecoveryPeriod::none(first),
            reduction: None,
            has_ack_clock: true,
            is_low_rtt: false,
            skips: Skips::new(setup.seed, first, window),
            mtu,
            max_ack_delay_nanos: 0,
            bytes_in_flight: 0,
            largest_acked: None,
            path_from: first,
            resumed_from: first,
            pto_before_pause: None,
            first_after_pause: 0,
            sampled_from: None,
            idle_since: None,
            pending: None,
            counts: Counts::default(),
            lost_above_floor: 0,
            bbr_score: 0,
            log: Log::default(),
        }
    }

    /// Returns the number that the next numbered packet must use.
    pub(crate) fn next_number(&self) -> PacketNumber {
        self.sent.next_number()
    }

    /// Returns the oldest packet number that is in flight or still remembered as lost. If there is
    /// no such packet, returns `next_number()`.
    pub(crate) fn oldest_tracked(&self) -> PacketNumber {
        self.sent.oldest_tracked()
    }

    /// Records the RTT that the handshake measured.
    pub(crate) fn on_handshake_rtt(&mut self, rtt: Duration) {
        self.sample_rtt(Nanos::of(rtt), Nanos::ZERO);
        self.update_pacing(Time::ZERO);
    }

    /// Sets the peer's maximum ACK delay, which is capped at about 4 s.
    pub(crate) fn set_max_ack_delay(&mut self, delay: Duration) {
        self.max_ack_delay_nanos = u32::try_from(delay.as_nanos()).unwrap_or(u32::MAX);
    }

    /// Records that the peer may hold the ACKs of a steady transfer until one is requested.
    pub(crate) fn allow_steady_acks(&mut self) {
        self.probe_timer.peer_holds_acks = true;
    }

    /// Records that the peer may hold the ACK of a repair packet.
    pub(crate) fn allow_late_repair_acks(&mut self) {
        self.probe_timer.peer_holds_repair_acks = true;
    }

    /// Sets the peer's timestamp for the next [`Recovery::on_ack`].
    #[inline]
    pub(crate) fn set_arrival(&mut self, arrival: Option<Clock>) {
        if let Algorithm::Bbr(bbr) = &mut self.controller {
            bbr.set_arrival(arrival);
        }
    }

    /// Returns whether ACKs wait in a queue. Their loss is then no sign of a lossy link, and asking for
    /// more would make it worse.
    pub(crate) fn are_acks_queued(&self) -> bool {
        match (&self.controller, self.rtt.min_rtt()) {
            (Algorithm::Bbr(bbr), Some(min_rtt)) => bbr.reverse_delay() > min_rtt,
            _ => false,
        }
    }

    /// Returns whether to request ACKs twice as often. The named controllers were designed for the
    /// ACKs of TCP, and any sender must learn of its losses soon.
    pub(crate) fn needs_more_acks(&self) -> bool {
        !self.has_chosen_bbr() || self.has_recent_loss() && !self.are_acks_queued()
    }

    /// Enables ECN. Call this once the peer is known to report ECN counts. Packets are marked as
    /// ECN-capable only once a congestion controller that responds to CE marks is in use.
    pub(crate) fn start_ecn(&mut self) {
        self.is_counting_marks = true;
        self.begin_marking();
    }

    /// Starts ECN validation if ECN is still off and both the peer and the congestion controller
    /// support it. With [`Congestion::Auto`], the controller is chosen only after the first ACK.
    fn begin_marking(&mut self) {
        let is_off = self.is_counting_marks && self.ecn.state() == EcnState::Off;
        if is_off && self.controller.responds_to_ecn() {
            self.ecn.start(self.next_number());
        }
    }

    /// Returns the ECN codepoint for the next packet.
    pub(crate) fn mark(&self) -> Option<Ecn> {
        self.ecn.may_mark().then_some(Ecn::Ect0)
    }

    /// Sets the maximum datagram size to `mtu` bytes.
    ///
    /// The congestion window keeps its size in bytes, but grows to two datagrams if it is smaller.
    /// If no packet has been sent yet, congestion control starts over.
    pub(crate) fn set_mtu(&mut self, mtu: u16) {
        self.commit_batch();
        if self.counts.sent == 0 {
            self.restart_congestion(mtu);
        } else {
            self.mtu = mtu;
            self.controller.on_mtu(mtu);
            self.pacer.set_mtu(mtu);
        }
        self.update_pacing(Time::ZERO);
    }

    /// Records a sent packet. `last` is true if nothing more is queued behind it.
    ///
    /// # Panics
    /// If the packet's number is not `next_number()`.
    #[inline(always)]
    pub(crate) fn on_sent(&mut self, now: Time, packet: SentPacket, last: bool) {
        self.checkpoint_batch();
        let idle = self.end_idle(now);
        let (size, inflight) = (u64::from(packet.size), self.bytes_in_flight);
        if inflight == 0 {
            self.pacer.renew_burst(self.controller.cwnd());
        }
        let snapshot = self.delivery.on_sent(now, packet.number, size, inflight);
        self.sent.push(&packet, &snapshot);
        self.counts.sent += 1;
        if packet.contents.marked {
            self.ecn.on_marked_sent();
        }
        self.bytes_in_flight += size;
        // The trials of an outage must not delay its retransmissions.
        if !packet.contents.path_probe || self.pto_count() == 0 {
            let timing = match (packet.imm, last) {
                (true, _) => AckTiming::Immediate,
                (false, true) => AckTiming::Delayed,
                (false, false) => AckTiming::WithMore,
            };
            self.probe_timer.on_sent(now, timing);
        }
        let is_full = self.is_window_full();
        if is_full {
            self.usage.on_full(packet.number);
        }
        self.pacer.on_sent(now, packet.size, last);
        if let Some(reduction) = &mut self.reduction {
            reduction.on_sent(size);
        }
        let event = Sent {
            now,
            size,
            inflight,
            app_limited: last && !is_full,
            idle,
        };
        self.queue_sent_event(event, packet.imm, last);
    }

    /// Records that the connection has sent all that it currently may, and that the socket has
    /// accepted those packets. `limit` is what prevents sending more.
    #[inline(always)]
    pub(crate) fn on_drained(&mut self, now: Time, limit: Limit) {
        let begins_gap = self.delivery.may_begin_gap(limit);
        let open_at = begins_gap.then(|| self.open_at(now)).flatten();
        self.delivery.on_drained(limit, open_at);
        self.pacer.on_drained(limit == Limit::Pacing);
        // A packet number is sometimes skipped to detect forged ACKs. Do that only between batches,
        // because the packet numbers of a batch must be consecutive.
        self.skip_number_if_due();
    }

    /// Returns when the pacer allows a full datagram, or `None` if the window does not.
    #[inline(always)]
    fn open_at(&self, now: Time) -> Option<Time> {
        let room = self.cwnd_room();
        (room >= self.mtu.into()).then(|| self.pacer.ready_at(now, self.mtu, room).unwrap_or(now))
    }

    /// Returns the number of probe timeouts since a packet was last acknowledged.
    pub(crate) fn pto_count(&self) -> u32 {
        self.probe_timer.count()
    }

    /// Returns whether loss recovery is in progress. That is the case while a probe is
    /// unacknowledged. It is also the case after a window reduction, until the peer acknowledges a
    /// packet that was sent after the reduction.
    pub(crate) fn is_repairing(&self) -> bool {
        let repaired = self.largest_acked >= Some(self.period.first_after_reduction());
        self.probe_timer.count() > 0 || (self.largest_acked.is_some() && !repaired)
    }

    /// Returns whether the window has no room for another full datagram.
    fn is_window_full(&self) -> bool {
        self.cwnd_room() < u64::from(self.mtu)
    }

    /// Returns whether the packet was sent, is unacknowledged, and is still being tracked.
    pub(crate) fn is_outstanding(&self, number: PacketNumber) -> bool {
        self.sent.is_outstanding(number)
    }

    /// Expands a packet number that an error report quotes, if that packet awaits an ACK. During a
    /// backoff, this includes the packets that were dropped from loss detection.
    pub(crate) fn outstanding(&self, number: TruncatedNumber) -> Option<PacketNumber> {
        let number = number.expand(self.next_number());
        let was_sent = self.next_number().since(number) <= self.counts.sent;
        let is_unacked = was_sent && self.largest_acked < Some(number);
        let was_dropped = self.pto_count() > 0 && is_unacked && number < self.path_from;
        (self.is_outstanding(number) || was_dropped).then_some(number)
    }

    /// Returns when a packet was sent, if loss detection still tracks it.
    pub(crate) fn sent_at(&self, number: PacketNumber) -> Option<Time> {
        self.sent.sent_at(number)
    }

    /// Returns when the oldest packet in flight was sent.
    pub(crate) fn oldest_in_flight(&self) -> Option<Time> {
        self.sent.oldest_in_flight().map(|packet| packet.sent_at)
    }

    /// Returns the probe timeout without backoff: `srtt + max(4 * rttvar, G) + max_ack_delay`,
    /// where `G` is the timer granularity.
    pub(crate) fn pto(&self) -> Duration {
        self.pto_nanos().duration()
    }

    fn pto_nanos(&self) -> Nanos {
        pto::timeout(&self.rtt, self.ack_delay_limit())
    }

    /// Forgets all packets in flight, after the connection was reset.
    pub(crate) fn clear(&mut self) {
        self.commit_batch();
        self.sent.clear();
        self.bytes_in_flight = 0;
    }

    /// Returns the current statistics.
    pub(crate) fn snapshot(&self) -> RecoverySnapshot {
        RecoverySnapshot {
            srtt: self.rtt.srtt(),
            rttvar: self.rtt.rttvar(),
            min_rtt: self.rtt.min_rtt(),
            latest_rtt: self.rtt.latest(),
            cwnd: self.controller.cwnd(),
            ssthresh: self.controller.ssthresh(),
            bytes_in_flight: self.bytes_in_flight,
            pacing_rate: self.pacer.rate(),
            packets_sent: self.counts.sent,
            packets_acked: self.counts.acked,
            packets_lost: self.counts.lost,
            packets_spurious: self.counts.spurious,
            bytes_lost: self.counts.bytes_lost,
            bytes_spurious: self.counts.bytes_spurious,
            delivery_rate: self.delivery.latest_rate(),
            algorithm: self.controller.name(),
            state: self.controller.state(),
            packets_in_flight: u64::try_from(self.sent.in_flight()).unwrap_or(u64::MAX),
            pto_count: self.probe_timer.count(),
            ecn: self.ecn.state(),
            packets_marked: self.ecn.ce(),
        }
    }

    /// Returns the connection's trace log.
    pub(crate) fn log(&mut self) -> &mut Log {
        &mut self.log
    }

    #[inline]
    pub(crate) fn is_traced(&self) -> bool {
        self.log.is_on()
    }

    /// Returns the peer's maximum ACK delay, as capped by [`Recovery::set_max_ack_delay`].
    pub(crate) fn max_ack_delay(&self) -> Duration {
        self.ack_delay_limit().duration()
    }

    fn ack_delay_limit(&self) -> Nanos {
        Nanos(self.max_ack_delay_nanos.into())
    }

    /// Returns the fraction of recent packets lost on the current path, or `None` without recent
    /// loss.
    pub(crate) fn loss_rate(&self) -> Option<f64> {
        self.loss_rate.get()
    }

    /// Returns whether any packet is neither acknowledged nor declared lost.
    pub(crate) fn has_packets_in_flight(&self) -> bool {
        self.sent.in_flight() > 0
    }

    pub(crate) fn packets_in_flight(&self) -> usize {
        self.sent.in_flight()
    }

    #[inline]
    pub(crate) fn has_shared_peer(&self) -> bool {
        self.sharing.peer.is_some()
    }

    /// Returns the state that this connection shares with the others to its peer.
    pub(crate) fn shared_peer(&mut self) -> &mut Option<SharedPeer> {
        &mut self.sharing.peer
    }

    /// Returns the RTT estimator.
    pub(crate) fn rtt(&self) -> &RttEstimator {
        &self.rtt
    }

    /// Returns how many numbered packets have been sent.
    pub(crate) fn packets_sent(&self) -> u64 {
        self.counts.sent
    }

    /// Returns the bytes in flight on the current path.
    pub(crate) fn bytes_in_flight(&self) -> u64 {
        self.bytes_in_flight
    }

    /// Returns how many full datagrams the congestion window holds.
    pub(crate) fn window_packets(&self) -> u64 {
        congestion_response::packets(self.controller.cwnd(), self.mtu)
    }

    /// Returns the congestion window in bytes.
    #[inline(always)]
    pub(crate) fn cwnd(&self) -> u64 {
        self.controller.cwnd()
    }

    /// Returns the pacing rate in bytes per second, or 0 if pacing is off.
    pub(crate) fn pacing_rate(&self) -> u64 {
        self.pacer.rate()
    }

    /// Returns the unused bytes of the congestion window. During proportional rate reduction (PRR),
    /// returns the bytes that PRR allows instead.
    #[inline]
    pub(crate) fn cwnd_room(&self) -> u64 {
        match &self.reduction {
            Some(reduction) => reduction.allowance(),
            None => self.controller.cwnd().saturating_sub(self.bytes_in_flight),
        }
    }

    /// Returns how many bytes may be sent before the next ACK arrives. On a path without pacing,
    /// this limit keeps a large window from being sent in one burst.
    pub(crate) fn burst_room(&self) -> u64 {
        self.cwnd_room().min(self.pacer.burst_room())
    }

    fn sample_rtt(&mut self, rtt: Nanos, ack_delay: Nanos) {
        self.rtt.sample_nanos(rtt, ack_delay);
        if self.sampled_from.is_none() {
            self.sampled_from = NonZeroU64::new(self.next_number().next().get());
        }
    }

    /// Does the housekeeping that follows every ACK and timeout.
    #[inline(always)]
    fn after_event(&mut self, now: Time) {
        self.forget_old_losses(now);
        self.retire_skipped_number();
        self.end_reduction_without_flight();
        if self.sent.in_flight() == 0 && self.idle_since.is_none() {
            self.idle_since = Some(now);
            self.probe_timer.on_flight_ended();
        }
        self.update_pacing(now);
        self.pacer.renew_burst(self.controller.cwnd());
    }

    /// Ends the idle period, if any, before a packet is sent, and returns the period's length.
    /// After a long idle period the window is stale, so the controller and the pacer restart.
    #[inline(always)]
    fn end_idle(&mut self, now: Time) -> Option<Duration> {
        let since = self.idle_since.take()?;
        let idle = now.since(since);
        if idle > IDLE_MIN && idle > self.pto_nanos() {
            if self.is_new_idle_period(since) {
                let delivered = self.usage.recent_round_bytes(self.delivery.delivered());
                self.controller.on_restart_from_idle(now, delivered);
            }
            self.update_pacing(now);
            self.pacer.restart(now);
        }
        Some(idle.duration())
    }

    /// Forgets lost packets once it is too late for an ACK to prove their loss spurious.
    #[inline]
    fn forget_old_losses(&mut self, now: Time) {
        if self.sent.remembers_losses() {
            self.expire_losses(now);
        }
    }

    #[cold]
    fn expire_losses(&mut self, now: Time) {
        let age = (self.rtt.srtt().unwrap_or(INITIAL_RTT) * 2).max(self.pto());
        self.sent.forget_lost(|| now - age);
    }

    fn restart_congestion(&mut self, mtu: u16) {
        self.mtu = mtu;
        self.setup.mtu = mtu;
        (self.is_low_rtt, self.bbr_score) = (false, 0);
        self.controller = Algorithm::new(&self.choice, self.setup);
        self.pacer = Pacer::new(mtu).with_burst_max(self.setup.max_burst_segments);
        self.delivery = Delivery::default();
        self.usage = WindowUsage::new(self.next_number());
        self.period = RecoveryPeriod::none(self.next_number());
        self.reordering = Reordering::new(self.next_number());
        self.reduction = None;
    }
}

#[cfg(test)]
mod tests;
