//! Estimates the share of recent packets that were lost, for forward error correction.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::types::Contents;
use crate::time::Time;

/// The counts of lost and total packets are both halved when the total reaches this.
const MEMORY: u16 = 1_024;
/// The loss count is divided by at least this many packets, so that one early loss does not look
/// like a high rate.
const PACKETS_MIN: u16 = 32;
/// The estimated loss rate is reset when no packet has been lost for so long that the rate predicts
/// more than this many losses in that time.
const MISSED_MAX: u32 = 32;
/// FEC is considered useless if its repair packets are lost at more than twice the overall rate.
/// This many extra losses are allowed for chance.
const REPAIRS_MARGIN: u32 = 4;
/// The most by which the count of late ACKs exceeds that of lost packets.
const LATE_LEAD_MAX: u16 = 8;
/// The most packets that cached counts stand for, so that a connection's own soon outweigh them.
const SEED_PACKETS_MAX: u16 = 64;
/// The minimum time between two updates of the path cache by an open connection.
const SHARE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct LossRate {
    all: Counts,
    /// Packets without data, which on a lossy path are nearly all FEC repair packets.
    repairs: Counts,
    since_loss: u16,
    /// The ACKs that took longer than a retransmission would on a steady path.
    late: u16,
    /// Whether the last packets of an outage have yet to be declared lost.
    pub(super) has_outage_gap: bool,
    /// The packets that the path cache has not been told about.
    unshared: Counts,
    shares_at: Time,
}

/// How many of the recent packets were lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Counts {
    pub(crate) lost: u16,
    pub(crate) packets: u16,
}

impl Counts {
    pub(crate) fn rate(self) -> f64 {
        f64::from(self.lost) / f64::from(self.packets.max(PACKETS_MIN))
    }

    /// Returns the sum, halved if it has reached `MEMORY` packets.
    pub(crate) fn merged(self, other: Counts) -> Counts {
        let (lost, packets) = (self.lost + other.lost, self.packets + other.packets);
        let halvings = u16::from(packets >= MEMORY);
        Counts {
            lost: lost >> halvings,
            packets: packets >> halvings,
        }
    }
}

impl LossRate {
    /// Starts the estimate from the counts of earlier connections.
    pub(super) fn seed(&mut self, counts: Counts) {
        let packets = counts.packets.min(SEED_PACKETS_MAX);
        let (scaled, all) = (
            u32::from(counts.lost) * u32::from(packets),
            counts.packets.max(1),
        );
        let lost = (scaled + u32::from(all / 2)) / u32::from(all);
        let lost = u16::try_from(lost).unwrap_or(packets);
        self.all = Counts { lost, packets };
    }

    /// Returns false if [`LossRate::get`] is certain to be `None`.
    pub(super) fn has_recent_loss(&self) -> bool {
        self.all.lost > 0
    }

    /// Returns whether the path cache has yet to learn of a loss.
    pub(super) fn has_unshared_loss(&self) -> bool {
        self.unshared.lost > 0
    }

    /// Returns whether an update about a loss is due, or with `is_final` whether there are any counts.
    pub(super) fn is_sharing_due(&self, now: Time, is_final: bool) -> bool {
        (self.unshared.lost > 0 && now >= self.shares_at) || (is_final && self.unshared.packets > 0)
    }

    /// Takes the counts since the last call, if [`LossRate::is_sharing_due`].
    pub(super) fn take_unshared(&mut self, now: Time, is_final: bool) -> Option<Counts> {
        if !self.is_sharing_due(now, is_final) {
            return None;
        }
        self.shares_at = now + SHARE_INTERVAL;
        let mut counts = std::mem::take(&mut self.unshared);
        // Loss that FEC cannot recover is no reason for redundancy in later connections either.
        counts.lost = self.get().map_or(0, |_| counts.lost);
        Some(counts)
    }

    #[inline(always)]
    pub(super) fn on_acked(&mut self, contents: &Contents) {
        self.since_loss = self.since_loss.saturating_add(1);
        let predicted = u32::from(self.since_loss) * u32::from(self.all.lost);
        if self.all.lost > 0 && predicted > MISSED_MAX * u32::from(self.all.packets) {
            self.all.lost = 0;
        }
        self.count(contents, 0);
    }

    pub(super) fn on_lost(&mut self, contents: &Contents) {
        self.since_loss = 0;
        self.count(contents, 1);
    }

    /// Handles the losses of an outage. They count as recent loss, so that the sender gets more ACKs
    /// while it finds its rate again. A late ACK offsets that loss, so that FEC stays idle.
    pub(super) fn on_outage(&mut self) {
        if self.all.lost == 0 {
            (self.all.lost, self.since_loss) = (1, 0);
            self.late = self.late.max(1);
        }
    }

    /// Halves the estimate after a loss that came with a standing queue, because FEC packets would
    /// only lengthen the queue.
    pub(super) fn on_congestion(&mut self) {
        self.all.lost /= 2;
        self.repairs.lost /= 2;
        self.unshared.lost /= 2;
    }

    /// Counts an ACK after more than twice the minimum RTT. The limit lets the losses outweigh a
    /// queue soon after it is gone.
    pub(super) fn on_late(&mut self) {
        self.late = (self.late + 1).min(self.all.lost + LATE_LEAD_MAX);
    }

    /// Removes a loss that has proved spurious.
    pub(super) fn on_spurious(&mut self) {
        self.all.lost = self.all.lost.saturating_sub(1);
        self.unshared.lost = self.unshared.lost.saturating_sub(1);
    }

    #[inline(always)]
    fn count(&mut self, contents: &Contents, lost: u16) {
        (self.all.lost, self.all.packets) = (self.all.lost + lost, self.all.packets + 1);
        self.unshared = self.unshared.merged(Counts { lost, packets: 1 });
        if contents.is_empty() {
            (self.repairs.lost, self.repairs.packets) =
                (self.repairs.lost + lost, self.repairs.packets + 1);
        }
        if self.all.packets >= MEMORY {
            self.late /= 2;
            for counts in [&mut self.all, &mut self.repairs] {
                (counts.lost, counts.packets) = (counts.lost / 2, counts.packets / 2);
            }
        }
    }

    /// Returns the estimated loss rate, or `None` if there is no recent loss that FEC could
    /// recover.
    pub(super) fn get(&self) -> Option<f64> {
        // If more packets are late than lost, repairing the losses hardly shortens the tail.
        if self.all.lost <= self.late {
            return None;
        }
        let rate = self.all.rate();
        // Repair packets come last in a burst, so a policer or a small buffer drops them first. If
        // they are lost far more often than other packets, FEC cannot help.
        let plausible = 2.0 * rate * f64::from(self.repairs.packets) + f64::from(REPAIRS_MARGIN);
        (f64::from(self.repairs.lost) <= plausible).then_some(rate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimate_tracks_steady_loss_and_forgets_bursts() {
        let (mut rate, packet) = (LossRate::default(), Contents::default());
        for _ in 0..500 {
            (0..19).for_each(|_| rate.on_acked(&packet));
            rate.on_lost(&packet);
        }
        assert!((0.045..0.055).contains(&rate.get().unwrap()), "{rate:?}");
        (0..200).for_each(|_| rate.on_lost(&packet));
        (0..250).for_each(|_| rate.on_acked(&packet));
        assert_eq!(rate.get(), None);
    }
}
