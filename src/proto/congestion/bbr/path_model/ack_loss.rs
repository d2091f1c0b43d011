//! Measures the loss of ACK-only packets, from the gaps in their sequence numbers.
//!
//! ACKs are small and travel the other way, so the flow's own data does not crowd them out. A radio
//! link loses them as it loses data, whereas a policer or a full queue on the way out does not.
//!
//! A path may also lose ACKs for one reason and data for another. Clearly more loss of data than of
//! ACKs shows that, and the ACKs are then ignored for a long time.
//!
//! Tests: `lost_acks_show_that_loss_is_random`, `lost_acks_do_not_excuse_congestion_loss`.

use serde::{Deserialize, Serialize};

use super::tally::{MEMORY_PACKETS, Tally};
use crate::congestion::bbr::arithmetic::float;

/// A longer gap is an outage or an overflowing socket buffer, and counts as this many ACKs.
const GAP_MAX: u64 = 32;
/// Fewer gaps than this are no evidence.
const GAPS_MIN: f64 = 3.0;
/// The memory grows with the length of the gaps, up to this factor. At the same rate of loss, longer
/// gaps are rarer, and a fixed memory would often hold too few of them.
///
/// Test: `rare_bursts_remain_evidence_between_them`.
const MEMORY_FACTOR_MAX: f64 = 4.0;
/// Lost ACKs are evidence for random loss of data at up to this multiple of their rate.
const TOLERANCE: f64 = 1.2;
/// Lost ACKs are no evidence for this many packets after the loss of data exceeded them.
const IGNORED_PACKETS: f64 = 16_384.0;

/// The recent losses of ACKs.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct AckLoss {
    /// The ACKs that the peer has sent, and those that were lost. Each counts as 1, whatever its size.
    tally: Tally,
    /// The number of data packets for which lost ACKs are still ignored.
    ignored_for: f64,
    /// The ACKs since [`AckLoss::end_round`] was last called.
    round: Tally,
}

impl AckLoss {
    /// Starts again from these ACKs.
    pub(super) fn of(tally: Tally) -> Self {
        AckLoss {
            tally,
            ..AckLoss::default()
        }
    }

    /// Forgets the lost ACKs, but not that they have failed to explain the loss of data.
    pub(super) fn forgotten(&self) -> Self {
        AckLoss {
            ignored_for: self.ignored_for,
            ..AckLoss::default()
        }
    }

    /// Returns the ACKs of the round trip that has just ended.
    pub(super) fn end_round(&mut self) -> Tally {
        std::mem::take(&mut self.round)
    }

    /// Records an ACK, and how many are missing just before it. `None` means that it arrived late,
    /// so that it was counted as lost by mistake.
    pub(super) fn on_packet(&mut self, missing: Option<u64>) {
        let Some(missing) = missing else {
            self.tally.lost = (self.tally.lost - 1.0).max(0.0);
            self.round.lost = (self.round.lost - 1.0).max(0.0);
            return;
        };
        let lost = float(missing.min(GAP_MAX));
        let gap = Tally {
            lost,
            all: lost + 1.0,
            squares: lost * lost,
            bursts: lost.min(1.0),
        };
        self.round = self.round.blend(1.0, gap);
        if missing == 0 && self.tally.lost == 0.0 {
            self.tally.all = (self.tally.all + 1.0).min(MEMORY_PACKETS);
            return;
        }
        let factor = self.tally.burst().clamp(1.0, MEMORY_FACTOR_MAX);
        self.tally.add(gap, MEMORY_PACKETS * factor);
    }

    /// Returns the fraction of ACKs that were lost, or 0 if too few were lost to tell.
    pub(super) fn rate(&self) -> f64 {
        match self.tally.bursts.min(self.tally.lost) >= GAPS_MIN {
            true => self.tally.rate(),
            false => 0.0,
        }
    }

    /// Compares the lost ACKs with the lost `data`, after a round trip of this many packets.
    pub(super) fn compare(&mut self, data: &Tally, packets: f64) {
        let most = TOLERANCE * self.tally.rate_at_most(self.tally.burst().max(1.0));
        self.ignored_for = match self.rate() > 0.0 && !data.is_within(most) {
            true => IGNORED_PACKETS,
            false => (self.ignored_for - packets).max(0.0),
        };
    }

    /// Returns the highest rate of random data loss for which the lost ACKs are evidence.
    pub(super) fn evidence(&self) -> f64 {
        match self.ignored_for > 0.0 {
            true => 0.0,
            false => TOLERANCE * self.rate(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(pattern: &[Option<u64>], times: usize) -> AckLoss {
        let mut acks = AckLoss::default();
        for missing in pattern.repeat(times) {
            acks.on_packet(missing);
        }
        acks
    }

    #[test]
    fn gaps_give_the_loss_rate() {
        let rate = after(&[Some(0), Some(0), Some(0), Some(1)], 1_000).rate();
        assert!((rate - 0.2).abs() < 0.01, "{rate}");
    }

    #[test]
    fn reordered_acks_are_not_lost() {
        assert!(after(&[Some(0), Some(1), None], 1_000).rate() < 0.001);
    }

    #[test]
    fn one_outage_is_no_evidence() {
        assert!(after(&[Some(0), Some(u64::MAX), Some(0)], 1).rate() < 0.001);
    }

    #[test]
    fn old_losses_are_forgotten() {
        let mut acks = after(&[Some(1)], 1_000);
        for _ in 0..6_000 {
            acks.on_packet(Some(0));
        }
        assert!(acks.rate() < 0.001);
    }

    #[test]
    fn rare_bursts_remain_evidence_between_them() {
        let mut pattern = vec![Some(0); 400];
        pattern[0] = Some(8);
        let rate = after(&pattern, 20).rate();
        assert!((rate - 0.02).abs() < 0.003, "{rate}");
    }

    #[test]
    fn old_outages_are_forgotten() {
        let mut acks = after(&[Some(u64::MAX)], 4);
        for _ in 0..6_000 {
            acks.on_packet(Some(0));
        }
        assert!(acks.rate() < 0.001);
    }
}
