//! Loss detection, RTT estimation and pacing (RFC 9002).
//!
//! This module tracks packets and their sizes, not stream contents. `docs/internals/ARCHITECTURE.md`
//! describes step by step how a lost packet is handled.
//!
//! The state belongs to the parts of [`Recovery`]. Its own methods pass each event from one part to
//! the next: a sent packet in `sending` and `unsend`, an ACK in `acknowledgement`, a loss or a
//! timeout in `detection`, and a change of the path in `path`.

mod acknowledgement;
mod control;
mod delivery;
mod detection;
mod ecn;
mod idle;
mod in_flight;
mod loss;
mod loss_history;
mod loss_rate;
mod overload;
mod pacer;
mod path;
mod peer;
mod period;
mod prr;
mod pto;
mod reorder;
mod rtt;
mod sending;
mod sent_packets;
mod sharing;
mod skip;
mod timing;
mod types;
mod unsend;
mod window_usage;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::congestion::{Algorithm, Congestion, Controller, Setup};
use crate::time::{Nanos, Time};
use crate::trace::Log;
use crate::wire::{Ecn, PacketNumber, TruncatedNumber};

use control::Control;
use ecn::EcnValidation;
use in_flight::InFlight;
use loss_history::LossHistory;
use peer::Sharing;
use rtt::INITIAL_RTT;
use timing::Timing;
use unsend::PendingBatch;

pub use ecn::EcnState;
pub(crate) use loss_rate::Counts as LossCounts;
pub use overload::{PacerLock, PeerPacer};
pub(crate) use peer::{SharedPeer, Wait};
pub(crate) use pto::STEADY_ACK_DELAY;
pub(crate) use rtt::RttEstimator;
pub(crate) use types::{
    AckReport, Admission, Contents, Limit, Outcome, RecoverySnapshot, SentPacket,
};

/// Loss recovery, congestion control and pacing of one connection.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Recovery {
    in_flight: InFlight,
    timing: Timing,
    control: Control,
    losses: LossHistory,
    ecn: EcnValidation,
    #[serde(skip)]
    sharing: Sharing,
    /// What the parts above need to roll back the last batch.
    #[serde(skip)]
    pending: Option<Box<PendingBatch>>,
    /// The buffers that [`Recovery::lend_outcome`] reuses.
    #[serde(skip)]
    spare_outcome: Option<Box<Outcome>>,
    /// The connection's trace log. Other modules also record their events here, so that all events
    /// stay in order.
    #[serde(skip)]
    log: Log,
}

impl Recovery {
    /// Creates the recovery state for a connection whose first packet number is `first`.
    pub(crate) fn new(first: PacketNumber, choice: Congestion, setup: Setup) -> Self {
        let control = Control::new(first, choice, setup);
        Recovery {
            in_flight: InFlight::new(first, setup.seed, control.window_packets()),
            timing: Timing::new(first),
            control,
            losses: LossHistory::default(),
            ecn: EcnValidation::default(),
            sharing: Sharing::default(),
            pending: None,
            spare_outcome: None,
            log: Log::default(),
        }
    }

    /// Returns the number that the next numbered packet must use.
    pub(crate) fn next_number(&self) -> PacketNumber {
        self.in_flight.next_number()
    }

    /// Returns the oldest packet number that is in flight or still remembered as lost. If there is
    /// no such packet, returns `next_number()`.
    pub(crate) fn oldest_tracked(&self) -> PacketNumber {
        self.in_flight.sent().oldest_tracked()
    }

    /// Records the RTT that the handshake measured.
    pub(crate) fn on_handshake_rtt(&mut self, rtt: Duration) {
        self.timing
            .sample(Nanos::of(rtt), Nanos::ZERO, self.next_number());
        self.update_pacing(Time::ZERO);
    }

    /// Sets the peer's maximum ACK delay, which is capped at about 4 s.
    pub(crate) fn set_max_ack_delay(&mut self, delay: Duration) {
        self.timing.set_max_ack_delay(delay);
    }

    /// Records that the peer may hold the ACKs of a steady transfer until one is requested.
    pub(crate) fn allow_steady_acks(&mut self) {
        self.timing.allow_steady_acks();
    }

    /// Records that the peer may hold the ACK of a repair packet.
    pub(crate) fn allow_late_repair_acks(&mut self) {
        self.timing.allow_late_repair_acks();
    }

    /// Returns whether ACKs wait in a queue. Their loss is then no sign of a lossy link, and asking for
    /// more would make it worse.
    pub(crate) fn are_acks_queued(&self) -> bool {
        match (self.control.controller(), self.rtt().min_rtt()) {
            (Algorithm::Bbr(bbr), Some(min_rtt)) => bbr.reverse_delay() > min_rtt,
            _ => false,
        }
    }

    /// Returns whether to request ACKs twice as often. NewReno and CUBIC were designed for the
    /// ACKs of TCP, and any sender must learn of its losses soon.
    pub(crate) fn needs_more_acks(&self) -> bool {
        !self.control.uses_bbr() || self.has_recent_loss() && !self.are_acks_queued()
    }

    /// Enables ECN. Call this once the peer is known to report ECN counts. Packets are marked as
    /// ECN-capable only once a congestion controller that responds to CE marks is in use.
    pub(crate) fn start_ecn(&mut self) {
        self.ecn.set_peer_counting(true);
        self.begin_marking();
    }

    /// Stops marking packets until [`Recovery::start_ecn`], because TCP carries no marks.
    pub(crate) fn stop_ecn(&mut self) {
        self.ecn.set_peer_counting(false);
    }

    /// Starts ECN validation if ECN is still off and both the peer and the congestion controller
    /// support it. With [`Congestion::Auto`], the controller is chosen only after the first ACK.
    fn begin_marking(&mut self) {
        if self.ecn.may_start() && self.control.controller().responds_to_ecn() {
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
        if self.in_flight.counts().sent == 0 {
            self.control.restart(self.next_number(), mtu);
        } else {
            self.control.set_mtu(mtu);
        }
        self.update_pacing(Time::ZERO);
    }

    /// Sets whether the current path is a low-RTT path, whatever the RTT samples show. Such a path
    /// is not paced, unless the configuration limits the burst size.
    pub(crate) fn set_low_rtt(&mut self, now: Time, is_low_rtt: bool) {
        if self.control.is_low_rtt() != is_low_rtt {
            self.control.set_low_rtt(is_low_rtt);
            self.update_pacing(now);
        }
    }

    pub(crate) fn is_low_rtt(&self) -> bool {
        self.control.is_low_rtt()
    }

    /// Returns the number of probe timeouts since a packet was last acknowledged.
    pub(crate) fn pto_count(&self) -> u32 {
        self.timing.probe_timer().count()
    }

    /// Returns whether loss recovery is in progress. That is the case while a probe is
    /// unacknowledged. It is also the case after a window reduction, until the peer acknowledges a
    /// packet that was sent after the reduction.
    pub(crate) fn is_repairing(&self) -> bool {
        let largest = self.in_flight.largest_acked();
        let is_before_reduction = |it| !self.control.period().is_after_reduction(it);
        self.pto_count() > 0 || largest.is_some_and(is_before_reduction)
    }

    /// Returns whether the packet was sent, is unacknowledged, and is still being tracked.
    pub(crate) fn is_outstanding(&self, number: PacketNumber) -> bool {
        self.in_flight.sent().is_outstanding(number)
    }

    /// Expands a packet number that an error report quotes, if that packet awaits an ACK. During a
    /// backoff, this includes the packets that were dropped from loss detection.
    pub(crate) fn outstanding(&self, number: TruncatedNumber) -> Option<PacketNumber> {
        let number = number.expand(self.next_number());
        let was_dropped = self.pto_count() > 0 && self.in_flight.was_left_unacked(number);
        (self.is_outstanding(number) || was_dropped).then_some(number)
    }

    /// Returns when a packet was sent, if loss detection still tracks it.
    pub(crate) fn sent_at(&self, number: PacketNumber) -> Option<Time> {
        self.in_flight.sent().sent_at(number)
    }

    pub(crate) fn largest_acked(&self) -> Option<PacketNumber> {
        self.in_flight.largest_acked()
    }

    /// Returns when the oldest packet in flight was sent.
    pub(crate) fn oldest_in_flight(&self) -> Option<Time> {
        self.in_flight.oldest().map(|packet| packet.sent_at)
    }

    /// Returns the probe timeout without backoff: `srtt + max(4 * rttvar, G) + max_ack_delay`,
    /// where `G` is the timer granularity.
    pub(crate) fn pto(&self) -> Duration {
        self.timing.pto().duration()
    }

    /// Forgets all packets in flight, after the connection was reset.
    pub(crate) fn clear(&mut self) {
        self.commit_batch();
        self.in_flight.clear();
    }

    /// Returns the current statistics.
    pub(crate) fn snapshot(&self) -> RecoverySnapshot {
        let (rtt, counts) = (self.rtt(), self.in_flight.counts());
        let controller = self.control.controller();
        RecoverySnapshot {
            srtt: rtt.srtt(),
            rttvar: rtt.rttvar(),
            min_rtt: rtt.min_rtt(),
            latest_rtt: rtt.latest(),
            cwnd: controller.cwnd(),
            ssthresh: controller.ssthresh(),
            bytes_in_flight: self.in_flight.bytes(),
            pacing_rate: self.control.pacer().rate(),
            packets_sent: counts.sent,
            packets_acked: counts.acked,
            packets_lost: counts.lost,
            packets_spurious: counts.spurious,
            bytes_lost: counts.bytes_lost,
            bytes_spurious: counts.bytes_spurious,
            delivery_rate: self.control.delivery().latest_rate(),
            algorithm: controller.name(),
            state: controller.state(),
            packets_in_flight: u64::try_from(self.in_flight.packets()).unwrap_or(u64::MAX),
            pto_count: self.pto_count(),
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
        self.timing.max_ack_delay().duration()
    }

    /// Returns the fraction of recent packets lost on the current path, or `None` without recent
    /// loss.
    pub(crate) fn loss_rate(&self) -> Option<f64> {
        self.losses.rate().get()
    }

    /// Returns the highest rate of random loss for which lost ACKs are evidence.
    pub(crate) fn loss_shown_by_acks(&self) -> f64 {
        self.control.controller().loss_shown_by_acks()
    }

    /// Returns false if [`Recovery::loss_rate`] is certain to be `None`.
    pub(crate) fn has_recent_loss(&self) -> bool {
        self.losses.rate().has_recent_loss()
    }

    /// Returns whether this connection has ever declared a packet lost.
    pub(crate) fn has_lost_packets(&self) -> bool {
        self.in_flight.counts().lost > 0
    }

    /// Returns whether any packet is neither acknowledged nor declared lost.
    pub(crate) fn has_packets_in_flight(&self) -> bool {
        self.in_flight.packets() > 0
    }

    pub(crate) fn packets_in_flight(&self) -> usize {
        self.in_flight.packets()
    }

    /// Returns the RTT estimator.
    pub(crate) fn rtt(&self) -> &RttEstimator {
        self.timing.rtt()
    }

    /// Returns how many numbered packets have been sent.
    pub(crate) fn packets_sent(&self) -> u64 {
        self.in_flight.counts().sent
    }

    /// Returns the bytes in flight on the current path.
    pub(crate) fn bytes_in_flight(&self) -> u64 {
        self.in_flight.bytes()
    }

    /// Returns the total bytes delivered since congestion control last restarted.
    pub(crate) fn bytes_delivered(&self) -> u64 {
        self.control.delivery().delivered()
    }

    /// Returns the congestion window in bytes.
    #[inline]
    pub(crate) fn cwnd(&self) -> u64 {
        self.control.cwnd()
    }

    /// Returns the pacing rate in bytes per second, or 0 if pacing is off.
    pub(crate) fn pacing_rate(&self) -> u64 {
        self.control.pacer().rate()
    }

    /// Returns the unused bytes of the congestion window. During proportional rate reduction (PRR),
    /// returns the bytes that PRR allows instead.
    #[inline]
    pub(crate) fn cwnd_room(&self) -> u64 {
        self.control.cwnd_room(self.in_flight.bytes())
    }

    /// Returns how many bytes may be sent before the next ACK arrives. On a path without pacing,
    /// this limit keeps a large window from being sent in one burst.
    pub(crate) fn burst_room(&self) -> u64 {
        self.control.burst_room(self.in_flight.bytes())
    }

    #[inline(always)]
    fn update_pacing(&mut self, now: Time) {
        let is_shared = self.sharing.is_sharing_pacer();
        self.control
            .update_pacing(now, self.timing.rtt(), is_shared);
    }

    /// Does the housekeeping that follows every ACK and timeout.
    #[inline(always)]
    fn after_event(&mut self, now: Time) {
        self.forget_old_losses(now);
        let window = || self.control.window_packets();
        if let Some(number) = self.in_flight.retire_skipped(window) {
            self.losses.skip_over(number);
        }
        self.control
            .end_reduction_without_flight(self.in_flight.bytes());
        if self.in_flight.begin_idle(now) {
            self.timing.on_flight_ended();
        }
        self.update_pacing(now);
        self.control.renew_burst();
    }

    /// Forgets lost packets once it is too late for an ACK to prove their loss spurious.
    #[inline]
    fn forget_old_losses(&mut self, now: Time) {
        if self.in_flight.sent().remembers_losses() {
            self.expire_losses(now);
        }
    }

    #[cold]
    fn expire_losses(&mut self, now: Time) {
        let age = (self.rtt().srtt().unwrap_or(INITIAL_RTT) * 2).max(self.pto());
        self.in_flight.forget_lost(|| now - age);
    }
}

#[cfg(test)]
mod tests;
