//! The sender's response to congestion. A loss or CE mark starts a recovery period, and
//! proportional rate reduction (PRR) shrinks the flight to the new window. The reduction is undone
//! if every loss of the period proves spurious.

use super::Control;
use crate::congestion::{Congested, Controller};
use crate::recovery::in_flight::InFlight;
use crate::recovery::period::RecoveryPeriod;
use crate::recovery::prr::{Progress, Reduction};
use crate::time::Time;
use crate::wire::PacketNumber;

impl Control {
    /// Starts a recovery period, and lets the controller reduce its window. `first` is the first
    /// lost packet, or the newest one that may have been CE-marked. `next` is the next packet to be
    /// sent.
    pub(in crate::recovery) fn begin_recovery_period(
        &mut self,
        event: &Congested,
        first: PacketNumber,
        next: PacketNumber,
    ) {
        self.period = RecoveryPeriod::begin(event.cause, first, next);
        self.controller.on_congestion(event);
    }

    /// Starts PRR toward the window that the controller has just reduced. `flight` is the bytes in
    /// flight before the congestion event.
    ///
    /// PRR needs the ACK clock (`is_clocked`), which has stopped after a probe timeout or with
    /// nothing in flight. In those cases only the window and the pacer limit sending (RFC 9002 s7.7).
    pub(in crate::recovery) fn begin_reduction(&mut self, flight: u64, is_clocked: bool) {
        let uses_prr = self.controller.uses_prr() && is_clocked;
        self.reduction = uses_prr.then(|| Reduction::new(self.cwnd(), flight, self.mtu.into()));
    }

    /// Returns whether PRR is in progress.
    pub(in crate::recovery) fn is_reducing(&self) -> bool {
        self.reduction.is_some()
    }

    /// Updates PRR for an ACK of `delivered` bytes. `largest` is the newest packet acknowledged,
    /// and `is_clean` means that the ACK revealed no loss.
    ///
    /// An ACK is safe if it reveals no loss and acknowledges a packet sent since the reduction.
    /// Like an advance of SND.UNA in TCP, this shows that retransmissions get through (RFC 9937 s6,
    /// SafeACK). PRR ends when every packet sent before the reduction is acknowledged or lost, and
    /// PRR allows the whole new window.
    #[inline(always)]
    pub(in crate::recovery) fn update_prr(
        &mut self,
        delivered: u64,
        largest: PacketNumber,
        is_clean: bool,
        in_flight: &InFlight,
    ) {
        let Some(reduction) = &mut self.reduction else {
            return;
        };
        let first_after_reduction = self.period.first_after_reduction();
        reduction.on_delivered(Progress {
            bytes: delivered,
            inflight: in_flight.bytes(),
            is_safe: is_clean && largest >= first_after_reduction,
            mtu: u64::from(self.mtu),
        });
        let oldest = in_flight.oldest();
        let is_resolved = oldest.is_none_or(|packet| packet.number >= first_after_reduction);
        if is_resolved && reduction.is_complete(in_flight.bytes()) {
            self.reduction = None;
        }
    }

    /// Ends PRR if nothing is in flight, because no further ACK could drive it. This can follow an
    /// ACK, the loss timer or a path change. The controller's window then applies, as it does after
    /// a retransmission timeout in RFC 9937.
    pub(in crate::recovery) fn end_reduction_without_flight(&mut self, inflight: u64) {
        if inflight == 0 {
            self.reduction = None;
        }
    }

    /// Collapses the window after persistent congestion (RFC 9002 s7.6).
    pub(in crate::recovery) fn on_persistent_congestion(&mut self, event: &Congested) {
        self.controller.on_congestion(event);
        self.reduction = None;
    }

    /// Adds lost `packets` to the recovery period. All must prove spurious for an undo.
    pub(in crate::recovery) fn on_lost_in_period(&mut self, packets: u32) {
        self.period.on_lost(packets);
    }

    /// Makes the last reduction final, because a further sign of congestion has caused none.
    pub(in crate::recovery) fn forbid_undo(&mut self) {
        self.period.forbid_undo();
    }

    /// Ends the recovery period if `largest` was sent after it began. `next` is the next packet to
    /// be sent.
    #[inline(always)]
    pub(in crate::recovery) fn on_largest_acked(
        &mut self,
        largest: PacketNumber,
        next: PacketNumber,
    ) {
        if self.period.on_acked(largest, next) {
            self.reordering.on_recovered();
        }
    }

    /// Records that a packet was acknowledged after a later one.
    pub(in crate::recovery) fn on_overtaken(&mut self) {
        self.reordering.on_overtaken();
    }

    /// Handles the ACK of a packet that was declared lost. Returns whether every loss of the recovery
    /// period has now proved spurious. The loss of a probe belongs to no period.
    pub(in crate::recovery) fn on_spurious(
        &mut self,
        number: PacketNumber,
        is_probe: bool,
        next: PacketNumber,
    ) -> bool {
        self.reordering.on_spurious(number, next);
        !is_probe && self.period.on_spurious(number)
    }

    /// Restores the window after every loss of the recovery period proved spurious (RFC 4015, RFC
    /// 9438 s4.9).
    pub(in crate::recovery) fn undo(&mut self, now: Time) {
        self.reduction = None;
        self.controller.on_undo(now);
    }
}
