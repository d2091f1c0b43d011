//! Congestion control of the current path: the controller, its inputs, and the pacer.
//!
//! It decides how much may be in flight, and when the next packet may leave. It owns no packets, so
//! its methods take the bytes in flight (`inflight`) as an argument.
//!
//! Invariant: a restart constructs a new [`Control`], so nothing outlasts it but the configuration.

mod auto_choice;
mod congestion_response;
mod pacing;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::delivery::Delivery;
use super::pacer::Pacer;
use super::period::RecoveryPeriod;
use super::prr::Reduction;
use super::reorder::Reordering;
use super::rtt::{INITIAL_RTT, RttEstimator};
use super::sent_packets::{Resolved, Snapshot};
use super::types::{Limit, SentPacket};
use super::window_usage::WindowUsage;
use crate::congestion::{
    AckSample, Algorithm, Congestion, Controller, LostPacket, PeerTiming, Sent, Setup,
};
use crate::time::{Nanos, Time};
use crate::wire::PacketNumber;

/// The congestion window and the pacing of one path.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Control {
    controller: Algorithm,
    #[serde(skip)]
    choice: Congestion,
    setup: Setup,
    mtu: u16,
    pacer: Pacer,
    delivery: Delivery,
    usage: WindowUsage,
    period: RecoveryPeriod,
    /// The proportional rate reduction in progress, if any.
    reduction: Option<Reduction>,
    reordering: Reordering,
    /// Whether to treat the current path as having a low RTT, regardless of the RTT samples. A
    /// low-RTT path is not paced.
    is_low_rtt: bool,
    /// A score that rises with evidence that CUBIC does not suit the path. See `auto_choice.rs`.
    bbr_score: u8,
}

/// What one ACK has shown about the current path. Sizes are in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct AckSummary<'a> {
    /// The newest acknowledged packet that was still in flight, and its delivery state.
    pub(super) newest: Option<&'a (PacketNumber, Snapshot)>,
    pub(super) acked: u64,
    /// The part of `acked` that may grow the congestion window.
    pub(super) growth: u64,
    pub(super) lost: u64,
    /// Packets newly reported as CE-marked.
    pub(super) congested: u64,
    pub(super) inflight_before: u64,
    pub(super) inflight: u64,
    pub(super) rtt: Option<Nanos>,
    pub(super) peer: PeerTiming,
    /// The next packet to be sent.
    pub(super) next: PacketNumber,
}

/// The state that sending changes. The controller is not part of it, because it learns of a packet
/// only through [`Control::report_sent`].
#[derive(Clone, Debug)]
pub(super) struct Checkpoint {
    pacer: Pacer,
    delivery: Delivery,
    usage: WindowUsage,
    reduction: Option<Reduction>,
}

impl Default for Checkpoint {
    fn default() -> Self {
        Checkpoint {
            pacer: Pacer::new(0),
            delivery: Delivery::default(),
            usage: WindowUsage::new(PacketNumber::default()),
            reduction: None,
        }
    }
}

impl Control {
    /// Starts with the initial window at the packet number `first`.
    pub(super) fn new(first: PacketNumber, choice: Congestion, setup: Setup) -> Self {
        Control {
            controller: Algorithm::new(&choice, setup),
            choice,
            setup,
            mtu: setup.mtu,
            pacer: Pacer::new(setup.mtu).with_burst_max(setup.max_burst_segments),
            delivery: Delivery::default(),
            usage: WindowUsage::new(first),
            period: RecoveryPeriod::none(first),
            reduction: None,
            reordering: Reordering::new(first),
            is_low_rtt: false,
            bbr_score: 0,
        }
    }

    /// Starts again with the same configuration, and datagrams of up to `mtu` bytes.
    pub(super) fn restart(&mut self, first: PacketNumber, mtu: u16) {
        *self = Control::new(first, self.choice.clone(), Setup { mtu, ..self.setup });
    }

    pub(super) fn controller(&self) -> &Algorithm {
        &self.controller
    }

    pub(super) fn pacer(&self) -> &Pacer {
        &self.pacer
    }

    pub(super) fn delivery(&self) -> &Delivery {
        &self.delivery
    }

    pub(super) fn period(&self) -> &RecoveryPeriod {
        &self.period
    }

    pub(super) fn reordering(&self) -> &Reordering {
        &self.reordering
    }

    /// Returns the configured algorithm.
    pub(super) fn choice(&self) -> &Congestion {
        &self.choice
    }

    /// Sets the configured algorithm, which is not serialized.
    pub(super) fn set_choice(&mut self, choice: Congestion) {
        self.choice = choice;
    }

    pub(super) fn mtu(&self) -> u16 {
        self.mtu
    }

    pub(super) fn set_mtu(&mut self, mtu: u16) {
        self.mtu = mtu;
        self.controller.on_mtu(mtu);
        self.pacer.set_mtu(mtu);
    }

    /// Returns the congestion window in bytes.
    #[inline(always)]
    pub(super) fn cwnd(&self) -> u64 {
        self.controller.cwnd()
    }

    /// Returns how many full datagrams the congestion window holds.
    pub(super) fn window_packets(&self) -> u64 {
        self.cwnd() / u64::from(self.mtu).max(1)
    }

    /// Returns the unused bytes of the congestion window. During proportional rate reduction (PRR),
    /// returns the bytes that PRR allows instead.
    #[inline]
    pub(super) fn cwnd_room(&self, inflight: u64) -> u64 {
        match &self.reduction {
            Some(reduction) => reduction.allowance(),
            None => self.cwnd().saturating_sub(inflight),
        }
    }

    /// Returns how many bytes may be sent before the next ACK arrives. On a path without pacing,
    /// this limit keeps a large window from being sent in one burst.
    pub(super) fn burst_room(&self, inflight: u64) -> u64 {
        self.cwnd_room(inflight).min(self.pacer.burst_room())
    }

    /// Returns whether the window has no room for another full datagram.
    pub(super) fn is_window_full(&self, inflight: u64) -> bool {
        self.cwnd_room(inflight) < u64::from(self.mtu)
    }

    /// Records a sent packet, which `inflight` excludes. `last` is true if nothing more is queued
    /// behind it. Returns its delivery state, and whether it has filled the window.
    #[inline(always)]
    pub(super) fn on_sent(
        &mut self,
        now: Time,
        packet: &SentPacket,
        inflight: u64,
        last: bool,
    ) -> (Snapshot, bool) {
        if inflight == 0 {
            self.renew_burst();
        }
        let size = u64::from(packet.size);
        let snapshot = self.delivery.on_sent(now, packet.number, size, inflight);
        let is_full = self.is_window_full(inflight + size);
        if is_full {
            self.usage.on_full(packet.number);
        }
        self.pacer.on_sent(now, packet.size, last);
        if let Some(reduction) = &mut self.reduction {
            reduction.on_sent(size);
        }
        (snapshot, is_full)
    }

    /// Records `count` packets of the size of `first`, which [`Control::room_for_more`] has allowed.
    /// Returns the delivery state of the first one.
    #[inline]
    pub(super) fn on_more_sent(
        &mut self,
        now: Time,
        first: &SentPacket,
        inflight: u64,
        count: u64,
    ) -> Snapshot {
        let size = u64::from(first.size);
        // The packets belong to one batch, whose total size fits in a `u16`.
        let all = u16::try_from(size * count).unwrap_or(u16::MAX);
        self.pacer.on_sent(now, all, false);
        self.delivery.on_sent(now, first.number, size, inflight)
    }

    /// Tells the controller of a packet that can no longer be rolled back.
    #[inline]
    pub(super) fn report_sent(&mut self, sent: &Sent) {
        self.controller.on_sent(sent);
    }

    /// Records that `limit` prevents sending more.
    #[inline(always)]
    pub(super) fn on_drained(&mut self, now: Time, limit: Limit, inflight: u64) {
        let begins_gap = self.delivery.may_begin_gap(limit);
        let open_at = begins_gap.then(|| self.open_at(now, inflight)).flatten();
        self.delivery.on_drained(limit, open_at);
        self.pacer.on_drained(limit == Limit::Pacing);
    }

    /// Tells the controller that its window is stale after a long idle period.
    pub(super) fn restart_from_idle(&mut self, now: Time) {
        let delivered = self.usage.recent_round_bytes(self.delivery.delivered());
        self.controller.on_restart_from_idle(now, delivered);
    }

    /// Handles a NAT rebinding, which keeps the window but abandons the packets in flight.
    pub(super) fn on_rebound(&mut self, now: Time) {
        self.reduction = None;
        // Late ACKs of old packets no longer count as spurious losses, so undo is impossible.
        self.period.forbid_undo();
        // The path has stalled, so mark the next rate samples as application-limited.
        self.delivery.on_drained(Limit::Application, Some(now));
    }

    /// Records an ACK-only packet, and how many such packets are missing just before it.
    pub(super) fn on_ack_packet(&mut self, missing: Option<u64>) {
        self.controller.on_ack_packet(missing);
    }

    /// Returns whether the ACK of this packet may grow the congestion window.
    #[inline(always)]
    pub(super) fn may_grow(&self, number: PacketNumber) -> bool {
        self.period.is_after_reduction(number) && self.usage.was_full_since(number)
    }

    /// Counts the `bytes` that an ACK newly acknowledges.
    pub(super) fn on_delivered(&mut self, now: Time, bytes: u64) {
        self.delivery.on_delivered(now, bytes);
    }

    /// Tells the controller of a lost packet.
    pub(super) fn on_lost(&mut self, now: Time, number: PacketNumber, packet: &Resolved) {
        let (size, sent) = (u64::from(packet.size), &packet.sent);
        self.delivery.on_lost(size);
        self.controller.on_lost(&LostPacket {
            now,
            number,
            size,
            sent_at: sent.sent_at,
            prior_delivered: sent.delivered,
            tx_in_flight: sent.tx_in_flight,
            lost: self.delivery.lost() - sent.lost,
            app_limited: sent.app_limited,
        });
    }

    /// Passes an ACK to the controller, after [`Control::on_delivered`] and the losses that it has
    /// revealed. Returns whether `Auto` has revised its choice.
    #[inline(always)]
    #[must_use]
    pub(super) fn on_ack(&mut self, now: Time, ack: AckSummary<'_>, rtt: &RttEstimator) -> bool {
        let (delivery, min_rtt) = (&mut self.delivery, rtt.min_nanos());
        let rate = ack
            .newest
            .map(|(number, sent)| delivery.sample(*number, sent, min_rtt.unwrap_or(Nanos::ZERO)));
        let mut cwnd_limited = false;
        if let Some(&(newest, _)) = ack.newest {
            let delivered_before = self.delivery.delivered() - ack.acked;
            self.usage.on_acked(newest, ack.next, delivered_before);
            cwnd_limited = self.usage.was_full_since(newest);
        }
        let sample = AckSample {
            now,
            newly_acked: ack.acked,
            growth: ack.growth,
            newly_lost: ack.lost,
            newly_marked: ack.congested,
            inflight_before: ack.inflight_before,
            inflight: ack.inflight,
            delivered: self.delivery.delivered(),
            lost: self.delivery.lost(),
            rtt: ack.rtt.map(Nanos::duration),
            srtt: rtt_or_initial(rtt.smoothed_nanos()),
            min_rtt: rtt_or_initial(min_rtt),
            rate,
            cwnd_limited,
        };
        self.controller.on_stamped_ack(&sample, ack.peer);
        let is_revised = match (cwnd_limited, ack.newest) {
            (true, Some((_, sent))) => self.reconsider_on_ack(now, sent, rtt),
            _ => false,
        };
        // This ACK may have switched `Auto` to BBR, just after CUBIC started PRR for a loss.
        if self.reduction.is_some() && !self.controller.uses_prr() {
            self.reduction = None;
        }
        is_revised
    }

    /// Overwrites `saved`, because building a new value would copy each field twice.
    #[inline(always)]
    pub(super) fn save(&self, saved: &mut Checkpoint) {
        saved.pacer = self.pacer.clone();
        saved.delivery = self.delivery;
        saved.usage = self.usage;
        saved.reduction = self.reduction;
    }

    pub(super) fn restore(&mut self, saved: &Checkpoint) {
        self.pacer = saved.pacer.clone();
        self.delivery = saved.delivery;
        self.usage = saved.usage;
        self.reduction = saved.reduction;
    }
}

/// Returns `rtt`, or the initial RTT before the first sample.
#[inline(always)]
fn rtt_or_initial(rtt: Option<Nanos>) -> Duration {
    rtt.unwrap_or(Nanos::of(INITIAL_RTT)).duration()
}
