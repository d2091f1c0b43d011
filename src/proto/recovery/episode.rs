//! A recovery period and its undo state, which is kept from a window reduction until that is undone
//! or the next one starts (RFC 9002 s7.3.2, RFC 4015, RFC 9438 s4.9).
//!
//! ```text
//!   lost in earlier periods  | lost in this one | sent since the reduction
//!                            ^ first            ^ until
//! ```
//! Losses are declared oldest first, so each period covers a range of packet numbers. Every
//! transmission has its own number, so a late ACK proves that this exact copy arrived. Spurious
//! losses are therefore counted exactly, without heuristics.

use serde::{Deserialize, Serialize};

use crate::congestion::Cause;
use crate::wire::PacketNumber;

/// Means that no packet sent since the reduction has been acknowledged yet.
const NOT_YET: PacketNumber = PacketNumber::new(u64::MAX);

/// Tracks the losses behind the last window reduction, and whether they were all spurious.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Episode {
    /// The first packet declared lost in this period.
    first: PacketNumber,
    /// The first packet sent since the reduction. Losing an older one causes no further reduction.
    until: PacketNumber,
    /// How many packets were declared lost in this period and have not been acknowledged since.
    lost: u32,
    /// Whether the reduction can be undone: it was caused only by loss, and has not been undone
    /// yet.
    can_undo: bool,
    /// The first packet sent after recovery ended with an ACK at or above `until`, or `NOT_YET`.
    heard: PacketNumber,
}

impl Episode {
    /// Returns the state before any reduction. `first` is the first packet number.
    pub(super) fn none(first: PacketNumber) -> Self {
        Episode {
            first,
            until: first,
            lost: 0,
            can_undo: false,
            heard: first,
        }
    }

    /// Starts a period after a reduction. `first` is the first lost packet, and `next` the next one
    /// to be sent.
    pub(super) fn begin(cause: Cause, first: PacketNumber, next: PacketNumber) -> Self {
        Episode {
            first,
            until: next,
            lost: 0,
            can_undo: cause != Cause::Mark,
            heard: NOT_YET,
        }
    }

    /// Returns whether the packet was sent after the last reduction, so that its loss calls for
    /// another.
    pub(super) fn is_news(&self, number: PacketNumber) -> bool {
        number >= self.until
    }

    /// Returns whether the packet was sent before any ACK could show the effect of the reduction.
    ///
    /// A retransmission sent that early may meet the same full queue as the original, so its loss
    /// does not reduce the window again. Kernels also reduce no further until recovery completes.
    /// Lost new data always counts.
    pub(super) fn is_too_early(&self, number: PacketNumber) -> bool {
        number < self.heard
    }

    /// Returns the first packet sent since the reduction.
    pub(super) fn until(&self) -> PacketNumber {
        self.until
    }

    /// Adds `packets` losses to this period.
    pub(super) fn on_lost(&mut self, packets: u32) {
        self.lost = self.lost.saturating_add(packets);
    }

    /// Records an ACK for a packet that was declared lost. Returns true if every loss of this
    /// period has now proved spurious.
    pub(super) fn on_spurious(&mut self, number: PacketNumber) -> bool {
        if !self.can_undo || number < self.first || number >= self.until || self.lost == 0 {
            return false;
        }
        self.lost -= 1;
        if self.lost == 0 {
            // The reduction is undone, so any further loss must start a new period.
            *self = Episode::none(self.first);
        }
        self.lost == 0
    }

    /// Prevents undo, because a CE mark in the same round trip or a lost retransmission shows that
    /// the congestion was real.
    pub(super) fn confirm(&mut self) {
        self.can_undo = false;
    }

    /// Records an acknowledged packet, where `next` is the next one to be sent. Returns true for
    /// the first ACK of a packet sent after the reduction, which ends recovery (RFC 9002 s7.3.2).
    pub(super) fn on_acked(&mut self, number: PacketNumber, next: PacketNumber) -> bool {
        let ends = self.heard == NOT_YET && number >= self.until;
        if ends {
            self.heard = next;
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

    /// Returns a period in which three of ten packets were lost, starting at number 4.
    fn episode(cause: Cause) -> Episode {
        let mut episode = Episode::begin(cause, number(4), number(10));
        episode.on_lost(3);
        episode
    }

    #[test]
    fn only_packets_sent_after_reduction_trigger_another() {
        let none = Episode::none(number(1));
        assert!(none.is_news(number(1)));
        let episode = episode(Cause::Loss);
        assert!(!episode.is_news(number(9)));
        assert!(episode.is_news(number(10)));
    }

    #[test]
    fn reduction_is_undone_when_all_losses_are_spurious() {
        let mut episode = episode(Cause::Loss);
        assert!(!episode.on_spurious(number(4)));
        assert!(!episode.on_spurious(number(6)));
        assert!(episode.on_spurious(number(5)));
        episode.on_lost(1);
        assert!(!episode.on_spurious(number(7)), "at most once");
        assert!(episode.is_news(number(7)), "a true loss is answered");
    }

    #[test]
    fn one_real_loss_prevents_undo() {
        let mut episode = Episode::begin(Cause::Loss, number(0), number(1_000));
        episode.on_lost(1_000);
        assert!((0..999).all(|n| !episode.on_spurious(number(n))));
    }

    #[test]
    fn spurious_loss_outside_recovery_period_is_ignored() {
        let mut episode = episode(Cause::Loss);
        for n in [0, 1, 2, 3, 10, 11] {
            assert!(!episode.on_spurious(number(n)), "{n}");
        }
        assert!(!episode.on_spurious(number(4)));
        assert!(!episode.on_spurious(number(5)));
        assert!(episode.on_spurious(number(6)));
    }

    #[test]
    fn reduction_for_ce_mark_is_never_undone() {
        let mut episode = episode(Cause::Mark);
        assert!((4..7).all(|n| !episode.on_spurious(number(n))));
    }

    #[test]
    fn ce_mark_during_recovery_prevents_undo() {
        let mut episode = episode(Cause::Loss);
        episode.confirm();
        assert!((4..7).all(|n| !episode.on_spurious(number(n))));
    }

    #[test]
    fn ack_of_packet_sent_after_reduction_ends_recovery() {
        let mut episode = episode(Cause::Loss);
        let next = number(20);
        assert!(!episode.on_acked(number(9), next));
        assert!(episode.on_acked(number(10), next));
        assert!(!episode.on_acked(number(11), next));
        assert!(!Episode::none(number(1)).on_acked(number(1), next));
    }

    #[test]
    fn packets_count_as_early_until_recovery_ends() {
        let mut episode = episode(Cause::Loss);
        assert!(episode.is_too_early(number(1_000)));
        assert!(episode.on_acked(number(10), number(20)));
        assert!(episode.is_too_early(number(19)) && !episode.is_too_early(number(20)));
        assert!(!Episode::none(number(1)).is_too_early(number(1)));
    }
}
