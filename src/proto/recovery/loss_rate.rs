//! Estimates the share of recent packets that were lost, for forward error correction.

use serde::{Deserialize, Serialize};

use super::Contents;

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

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct LossRate {
    all: Counts,
    /// Packets without data, which on a lossy path are nearly all FEC repair packets.
    repairs: Counts,
    since_loss: u16,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Counts {
    lost: u16,
    packets: u16,
}

impl LossRate {
    pub(super) fn on_acked(&mut self, contents: &Contents) {
        self.since_loss = self.since_loss.saturating_add(1);
        if u32::from(self.since_loss) * u32::from(self.all.lost)
            > MISSED_MAX * u32::from(self.all.packets)
        {
            self.all.lost = 0;
        }
        self.count(contents, 0);
    }

    pub(super) fn on_lost(&mut self, contents: &Contents) {
        self.since_loss = 0;
        self.count(contents, 1);
    }

    /// Halves the estimate after a loss that came with a standing queue, because FEC packets would
    /// only lengthen the queue.
    pub(super) fn on_congestion(&mut self) {
        self.all.lost /= 2;
        self.repairs.lost /= 2;
    }

    /// Removes a loss that has proved spurious.
    pub(super) fn on_spurious(&mut self) {
        self.all.lost = self.all.lost.saturating_sub(1);
    }

    fn count(&mut self, contents: &Contents, lost: u16) {
        (self.all.lost, self.all.packets) = (self.all.lost + lost, self.all.packets + 1);
        if contents.data.is_empty() && !contents.dgram {
            (self.repairs.lost, self.repairs.packets) =
                (self.repairs.lost + lost, self.repairs.packets + 1);
        }
        if self.all.packets >= MEMORY {
            for counts in [&mut self.all, &mut self.repairs] {
                (counts.lost, counts.packets) = (counts.lost / 2, counts.packets / 2);
            }
        }
    }

    /// Returns the estimated loss rate, or `None` if there is no recent loss that FEC could
    /// recover.
    pub(super) fn get(&self) -> Option<f64> {
        if self.all.lost == 0 {
            return None;
        }
        let rate = f64::from(self.all.lost) / f64::from(self.all.packets.max(PACKETS_MIN));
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
