//! Counts packet-timed round trips (section 5.5.1). A round ends when a packet sent after its start
//! is acknowledged. Unlike a clock, the count does not advance while the application is idle.

use serde::{Deserialize, Serialize};

/// The count of round trips.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Rounds {
    /// Round trips so far.
    pub(super) round_count: u64,
    /// Whether the current ACK is the first of a new round trip.
    pub(super) round_start: bool,
    /// The current round trip ends with the ACK of a packet that was sent when at least this many
    /// bytes had been delivered.
    next_round_delivered: u64,
}

impl Rounds {
    /// Records an ACK. `prior_delivered` is the total bytes delivered when its packet was sent, and
    /// `delivered` is the total now.
    pub(super) fn update(&mut self, prior_delivered: u64, delivered: u64) {
        self.round_start = prior_delivered >= self.next_round_delivered;
        if self.round_start {
            self.begin(delivered);
            self.round_count += 1;
        }
    }

    /// Restarts the current round trip without incrementing the count. `delivered` is the total
    /// bytes delivered so far.
    pub(super) fn begin(&mut self, delivered: u64) {
        self.next_round_delivered = delivered;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_ends_on_ack_of_packet_sent_during_it() {
        let mut rounds = Rounds::default();
        rounds.update(0, 1_000);
        assert!(
            rounds.round_start,
            "nothing was delivered before: this is a valid first round"
        );
        rounds.update(0, 5_000);
        rounds.update(999, 9_000);
        assert!(!rounds.round_start);
        rounds.update(1_000, 10_000);
        assert!(rounds.round_start);
        assert_eq!(rounds.round_count, 2);
    }
}
