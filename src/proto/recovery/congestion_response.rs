//! The sender's response to congestion. A loss or CE mark starts a recovery period, and
//! proportional rate reduction (PRR) shrinks the flight to the new window. The reduction is undone
//! if every loss of the period proves spurious.
//!
//! This module also schedules the skipped packet numbers of `skip.rs`, which depend on the window.

use super::Recovery;
use super::period::RecoveryPeriod;
use super::prr::{Progress, Reduction};
use crate::congestion::{Cause, Controller};
use crate::time::Time;
use crate::trace::Event;
use crate::wire::PacketNumber;

impl Recovery {
    /// Starts a recovery period. `first` is the first lost packet, or the newest one that may have
    /// been CE-marked.
    pub(super) fn begin_recovery_period(&mut self, cause: Cause, first: PacketNumber) {
        self.period = RecoveryPeriod::begin(cause, first, self.next_number());
    }

    /// Starts PRR toward the window that the controller has just reduced. `flight` is the bytes in
    /// flight before the congestion event.
    ///
    /// PRR needs the ACK clock, which has stopped after a probe timeout or with nothing in flight.
    /// In those cases only the window and the pacer limit sending (RFC 9002 s7.7).
    pub(super) fn begin_reduction(&mut self, flight: u64) {
        let mtu = u64::from(self.mtu);
        let is_clocked =
            self.controller.uses_prr() && self.has_ack_clock && self.bytes_in_flight > 0;
        self.reduction = is_clocked.then(|| Reduction::new(self.controller.cwnd(), flight, mtu));
    }

    /// Updates PRR for an ACK of `delivered` bytes. `largest` is the newest packet acknowledged,
    /// and `is_clean` means that the ACK revealed no loss.
    ///
    /// An ACK is safe if it reveals no loss and acknowledges a packet sent since the reduction.
    /// Like an advance of SND.UNA in TCP, this shows that retransmissions get through (RFC 9937 s6,
    /// SafeACK). PRR ends when every packet sent before the reduction is acknowledged or lost, and
    /// PRR allows the whole new window.
    #[inline(always)]
    pub(super) fn update_prr(&mut self, delivered: u64, largest: PacketNumber, is_clean: bool) {
        let Some(reduction) = &mut self.reduction else {
            return;
        };
        let first_after_reduction = self.period.first_after_reduction();
        reduction.on_delivered(Progress {
            bytes: delivered,
            inflight: self.bytes_in_flight,
            is_safe: is_clean && largest >= first_after_reduction,
            mtu: u64::from(self.mtu),
        });
        let oldest = self.sent.oldest_in_flight();
        let is_resolved = oldest.is_none_or(|packet| packet.number >= first_after_reduction);
        if is_resolved && reduction.is_complete(self.bytes_in_flight) {
            self.reduction = None;
        }
    }

    /// Ends PRR if nothing is in flight, because no further ACK could drive it. This can follow an
    /// ACK, the loss timer or a path change. The controller's window then applies, as it does after
    /// a retransmission timeout in RFC 9937.
    pub(super) fn end_reduction_without_flight(&mut self) {
        if self.bytes_in_flight == 0 {
            self.reduction = None;
        }
    }

    /// Restores the window after every loss of the recovery period proved spurious (RFC 4015, RFC
    /// 9438 s4.9).
    pub(super) fn undo(&mut self, now: Time) {
        self.reduction = None;
        self.log.record(now, || Event::Undone);
        self.controller.on_undo(now);
    }

    /// Skips a packet number if one is due, which is about once per window (RFC 9000 s21.4).
    #[inline(always)]
    pub(super) fn skip_number_if_due(&mut self) {
        let next = self.next_number();
        if self.skips.is_due(next, self.sent.in_flight()) {
            self.sent.leave_out();
            self.skips.on_skipped(next);
        }
    }

    /// Forgets the last skipped packet number once it no longer affects loss detection, and chooses
    /// the next packet number to skip.
    #[inline(always)]
    pub(super) fn retire_skipped_number(&mut self) {
        let next = self.sent.next_number();
        if self.skips.is_overdue(next) {
            return;
        }
        let (window, oldest) = (self.window_packets(), self.sent.oldest_tracked());
        self.skips.on_window(next, window);
        let retired = self.skips.retire(oldest, self.largest_acked, next, window);
        if let Some(number) = retired {
            self.lost_run.skip_over(number);
        }
    }
}

/// Returns how many full datagrams fit in `window` bytes.
pub(super) fn packets(window: u64, mtu: u16) -> u64 {
    window / u64::from(mtu).max(1)
}
