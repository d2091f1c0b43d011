//! A recovery period and its undo state (RFC 9002 s7.3.2, RFC 4015, RFC 9438 s4.9). The state is
//! kept from a window reduction until the reduction is undone or the next period starts.
//!
//! ```text
//!   lost in earlier periods  | lost in this one | sent since the reduction
//!                            ^ first            ^ first_after_reduction
//! ```
//! Losses are declared oldest first, so each period covers a range of packet numbers. Every
//! transmission has its own number, so a late ACK proves that this exact copy arrived. Spurious
//! losses are therefore counted exactly, without heuristics.

use serde::{Deserialize, Serialize};

use crate::congestion::Cause;
use crate::wire::PacketNumber;

/// The value of `first_after_recovery` until a packet sent since the window reduction is
/// acknowledged.
const NOT_YET: PacketNumber = PacketNumber::new(u64::MAX);

/// Tracks the losses behind the last window reduction, and whether they were all spurious.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct RecoveryPeriod {
    /// The first packet declared lost in this recovery period.
    first: PacketNumber,
    /// The first packet sent since the congestion window was reduced. Losing an older packet causes
    /// no further reduction.
    first_after_reduction: PacketNumber,
    /// How many packets were declared lost in this recovery period and have not been acknowledged
    /// since.
    lost: u32,
    /// Whether the reduction can be undone: it was caused only by loss, and has not been undone
    /// yet.
    can_undo: bool,
    /// The first packet sent after recovery ended, or `NOT_YET`. Recovery ends when a packet at or
    /// above `first_after_reduction` is acknowledged.
    first_after_recovery: PacketNumber,
}

impl RecoveryPeriod {
    /// Returns the state before any congestion window reduction. `first` is the first packet
    /// number.
    pub(super) fn none(first: PacketNumber) -> Self {
        RecoveryPeriod {
            first,
            first_after_reduction: first,
            lost: 0,
            can_undo: false,
            first_after_recovery: first,
        }
    }

    /// Starts a recovery period after a congestion window reduction. `first` is the first lost
    /// packet, and `next` is the next packet to be sent.
    pub(super) fn begin(cause: Cause, first: PacketNumber, next: PacketNumber) -> Self {
        RecoveryPeriod {
            first,
            first_after_reduction: next,
            lost: 0,
            can_undo: cause != Cause::Mark,
            first_after_recovery: NOT_YET,
        }
    }

    /// Returns whether the packet was sent after the last window reduction, so that its loss calls
    /// for a new reduction.
    pub(super) fn is_after_reduction(&self, number: PacketNumber) -> bool {
        number >= self.first_after_reduction
    }

    /// Returns whether the packet was sent before any ACK could show the effect of the reduction.
    ///
    /// A retransmission sent that early may meet the same full queue as the original, so its loss
    /// does not reduce the window again. Kernel TCP also reduces no further until recovery
    /// completes. The exemption is only for retransmissions, not for new data.
    pub(super) fn is_too_early(&self, number: PacketNumber) -> bool {
        number < self.first_after_recovery
    }

    /// Returns the first packet sent since the congestion window was reduced.
    pub(super) fn first_after_reduction(&self) -> PacketNumber {
        self.first_after_reduction
    }

    /// Adds `packets` lost packets to this recovery period.
    pub(super) fn on_lost(&mut self, packets: u32) {
        self.lost = self.lost.saturating_add(packets);
    }

    /// Records an ACK for a packet that was declared lost. Returns true if every loss of this
    /// recovery period has now proved spurious.
    pub(super) fn on_spurious(&mut self, number: PacketNumber) -> bool {
        if !self.can_undo
            || number < self.first
            || number >= self.first_after_reduction
            || self.lost == 0
        {
            return false;
        }
        self.lost -= 1;
        if self.lost == 0 {
            // The window reduction is undone, so any further loss must start a new recovery period.
            *self = RecoveryPeriod::none(self.first);
        }
        self.lost == 0
    }

    /// Prevents the window reduction from being undone, because a CE mark in the same round trip or
    /// a lost retransmission shows that the congestion was real.
    pub(super) fn forbid_undo(&mut self) {
        self.can_undo = false;
    }

    /// Records an acknowledged packet, where `next` is the next one to be sent. Returns true for
    /// the first ACK of a packet sent after the reduction, which ends recovery (RFC 9002 s7.3.2).
    pub(super) fn on_acked(&mut self, number: PacketNumber, next: PacketNumber) -> bool {
        let ends = self.first_after_recovery == NOT_YET && number >= self.first_after_reduction;
        if ends {
            self.first_after_recovery = next;
        }
        ends
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number(n: u64) -> PacketNumber {
        PacketNumber::new(n)
    }

    /// Returns a recovery period in which three of ten packets were lost, starting at number 4.
    fn period(cause: Cause) -> RecoveryPeriod {
        let mut period = RecoveryPeriod::begin(cause, number(4), number(10));
        period.on_lost(3);
        period
    }

    #[test]
    fn only_packets_sent_after_reduction_reduce_window_again() {
        let none = RecoveryPeriod::none(number(1));
        assert!(none.is_after_reduction(number(1)));
        let period = period(Cause::Loss);
        assert!(!period.is_after_reduction(number(9)));
        assert!(period.is_after_reduction(number(10)));
    }

    #[test]
    fn reduction_is_undone_when_all_losses_are_spurious() {
        let mut period = period(Cause::Loss);
        assert!(!period.on_spurious(number(4)));
        assert!(!period.on_spurious(number(6)));
        assert!(period.on_spurious(number(5)));
        period.on_lost(1);
        assert!(!period.on_spurious(number(7)), "at most once");
        assert!(
            period.is_after_reduction(number(7)),
            "a later loss reduces the window again"
        );
    }

    #[test]
    fn one_real_loss_prevents_undo() {
        let mut period = RecoveryPeriod::begin(Cause::Loss, number(0), number(1_000));
        period.on_lost(1_000);
        assert!((0..999).all(|n| !period.on_spurious(number(n))));
    }

    #[test]
    fn spurious_loss_outside_recovery_period_is_ignored() {
        let mut period = period(Cause::Loss);
        for n in [0, 1, 2, 3, 10, 11] {
            assert!(!period.on_spurious(number(n)), "{n}");
        }
        assert!(!period.on_spurious(number(4)));
        assert!(!period.on_spurious(number(5)));
        assert!(period.on_spurious(number(6)));
    }

    #[test]
    fn reduction_for_ce_mark_is_never_undone() {
        let mut period = period(Cause::Mark);
        assert!((4..7).all(|n| !period.on_spurious(number(n))));
    }

    #[test]
    fn ce_mark_during_recovery_prevents_undo() {
        let mut period = period(Cause::Loss);
        period.forbid_undo();
        assert!((4..7).all(|n| !period.on_spurious(number(n))));
    }

    #[test]
    fn ack_of_packet_sent_after_reduction_ends_recovery() {
        let mut period = period(Cause::Loss);
        let next = number(20);
        assert!(!period.on_acked(number(9), next));
        assert!(period.on_acked(number(10), next));
        assert!(!period.on_acked(number(11), next));
        assert!(!RecoveryPeriod::none(number(1)).on_acked(number(1), next));
    }

    #[test]
    fn retransmissions_sent_during_recovery_cannot_reduce_cwnd_again() {
        let mut period = period(Cause::Loss);
        assert!(period.is_too_early(number(1_000)));
        assert!(period.on_acked(number(10), number(20)));
        assert!(period.is_too_early(number(19)) && !period.is_too_early(number(20)));
        assert!(!RecoveryPeriod::none(number(1)).is_too_early(number(1)));
    }
}
