//! Tracks how much of the congestion window is used. The window may grow only if it was full, and
//! after an idle period it is limited to the bytes delivered in one round trip (RFC 9002 s7.8, RFC
//! 7661 s4).
//!
//! A full window is recorded by packet number at send time, because it no longer looks full when
//! the ACKs arrive.

use serde::{Deserialize, Serialize};

use crate::wire::PacketNumber;

/// The sender's use of its window in recent round trips.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct WindowUsage {
    /// The last packet that filled the window. ACKs of later packets do not show that a larger
    /// window would have been used.
    full_through: Option<PacketNumber>,
    /// The first packet sent in the current round trip. Its ACK starts the next round trip.
    round_from: PacketNumber,
    /// Total bytes delivered when the current round trip began.
    round_began: u64,
    /// Bytes delivered in the previous round trip.
    last_round: u64,
}

impl WindowUsage {
    /// Creates the state for a new path whose first packet number is `first`.
    pub(super) fn new(first: PacketNumber) -> Self {
        WindowUsage {
            full_through: None,
            round_from: first,
            round_began: 0,
            last_round: 0,
        }
    }

    /// Records that sending packet `number` filled the window.
    pub(super) fn on_full(&mut self, number: PacketNumber) {
        self.full_through = Some(number);
    }

    /// Starts a new round trip if the acknowledged packet `largest` ends the current one. `next` is
    /// the next packet number, and `before` is the total bytes delivered before this ACK.
    pub(super) fn on_acked(&mut self, largest: PacketNumber, next: PacketNumber, before: u64) {
        if largest >= self.round_from {
            self.last_round = before - self.round_began;
            self.round_began = before;
            self.round_from = next;
        }
    }

    /// Returns whether the window has been full at any time since this packet was sent.
    pub(super) fn was_full_since(&self, number: PacketNumber) -> bool {
        Some(number) <= self.full_through
    }

    /// Returns the bytes delivered in the current or the previous round trip, whichever is more.
    /// `delivered` is the total so far.
    pub(super) fn recent_round_bytes(&self, delivered: u64) -> u64 {
        self.last_round.max(delivered - self.round_began)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number(n: u64) -> PacketNumber {
        PacketNumber::new(n)
    }

    #[test]
    fn filling_cwnd_marks_packets_already_sent_as_cwnd_limited() {
        let mut usage = WindowUsage::new(number(0));
        assert!(!usage.was_full_since(number(0)));
        usage.on_full(number(9));
        assert!(usage.was_full_since(number(0)) && usage.was_full_since(number(9)));
        assert!(!usage.was_full_since(number(10)));
    }

    #[test]
    fn window_usage_is_maximum_of_last_two_round_trips() {
        let mut usage = WindowUsage::new(number(0));
        // One flight of ten 1,000-byte packets is acknowledged in pairs.
        for pair in 0..5 {
            usage.on_acked(number(pair * 2 + 1), number(10), pair * 2_000);
        }
        assert_eq!(usage.recent_round_bytes(10_000), 10_000);
        // The next round trip delivers only three packets, so the result is still the larger total
        // of the previous one.
        for n in 10..13 {
            usage.on_acked(number(n), number(13), n * 1_000);
            assert_eq!(usage.recent_round_bytes((n + 1) * 1_000), 10_000);
        }
        // After a second round trip with three packets, the one with ten is forgotten.
        for n in 13..16 {
            usage.on_acked(number(n), number(16), n * 1_000);
        }
        assert_eq!(usage.recent_round_bytes(16_000), 3_000);
    }
}
