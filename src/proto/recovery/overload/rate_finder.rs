//! Finds the lowest sending rate that delivers as much as the path can.
//!
//! Loss and delay do not show whose fault they are, so the finder watches the delivery rate. At a
//! link that these connections fill, it stays the same when they send less, and the rate settles
//! near it. Under random loss or beside other traffic, it follows the sending rate. The rate then
//! rises until it no longer limits anything.

/// The factors of consecutive increases that each raise the delivery rate.
const STEPS: [f64; 4] = [1.12, 1.2, 1.5, 2.0];
/// A decrease ends at this share of the delivery rate, which drains the queue.
const DRAIN: f64 = 0.9;
/// The factor of the largest decrease.
const DECREASE: f64 = 0.75;
/// A rate of at least this share of another counts as equal to it.
const EQUAL: f64 = 0.93;
/// A round has gained nothing if the one before delivered at least this share of its rate.
const UNCHANGED: f64 = 0.96;
/// One round that delivers less than this share of what was sent causes a decrease. With less loss,
/// it takes two in a row.
const HEAVY_LOSS: f64 = 0.8;
/// A round that sends more than this share of the rate is limited by it.
const LIMITED: f64 = 0.85;
/// A full link that delivers less than this share of what it did is shared, or has become slower.
const DISPLACED: f64 = 0.85;
/// The increase after that, and the rounds without a decrease. They outweigh the decreases before,
/// so that other traffic cannot push the rate down.
const REGAIN: f64 = 1.4;
const REGAIN_ROUNDS: u8 = 3;
/// Each round multiplies the highest delivery rate by this, to forget an outlier.
const DECAY: f64 = 0.97;
/// The limit ends after this many rounds in a row that used less than half of it.
const UNUSED_MAX: u8 = 3;

/// The result of one round. Rates are in bytes per second.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub(super) sent: f64,
    pub(super) delivered: f64,
    /// Whether every RTT of the round included queuing delay.
    pub(super) has_queue: bool,
}

/// What the previous round did to the rate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Decrease,
    /// An increase by the factor at this index of [`STEPS`].
    Increase(usize),
}

#[derive(Debug)]
pub(super) struct RateFinder {
    rate: f64,
    /// The moving average of the delivery rate, and its highest recent value.
    delivered: f64,
    best: f64,
    /// The delivery rate of the previous round.
    previous: f64,
    step: Step,
    was_lossy: bool,
    /// The consecutive rounds that used less than half of the rate.
    unused: u8,
    /// The rounds until the rate may decrease again.
    hold: u8,
}

impl RateFinder {
    pub(super) fn new(delivered: f64) -> Self {
        RateFinder {
            rate: delivered,
            delivered,
            best: delivered,
            previous: delivered,
            step: Step::Increase(0),
            was_lossy: false,
            unused: 0,
            hold: 0,
        }
    }

    /// Returns the sending rate in bytes per second.
    pub(super) fn rate(&self) -> f64 {
        self.rate
    }

    /// Chooses the rate of the next round, or returns false if no limit is needed any more.
    pub(super) fn on_sample(&mut self, sample: Sample) -> bool {
        self.delivered = self.delivered.midpoint(sample.delivered);
        self.hold = self.hold.saturating_sub(1);
        let is_lossy = sample.delivered < sample.sent * EQUAL;
        if sample.sent.max(sample.delivered) < self.rate / 2.0 {
            (self.unused, self.step) = (self.unused + 1, Step::Increase(0));
        } else {
            self.unused = 0;
            self.adjust(sample, is_lossy);
        }
        (self.was_lossy, self.previous) = (is_lossy, sample.delivered);
        self.rate = self.rate.max(self.delivered * DRAIN);
        self.best = self.delivered.max(self.best * DECAY);
        self.unused < UNUSED_MAX
    }

    fn adjust(&mut self, sample: Sample, is_lossy: bool) {
        let (delivered, best) = (self.delivered, self.best);
        let has_risen = delivered * EQUAL > best;
        let is_level = !has_risen && delivered >= best * EQUAL;
        let is_wasteful = is_lossy && (self.was_lossy || delivered < sample.sent * HEAVY_LOSS);
        // The average would hide half of the effect of a decrease.
        let latest = match self.step {
            Step::Decrease => sample.delivered,
            Step::Increase(_) => delivered,
        };
        if latest < best * DISPLACED && (sample.has_queue || is_lossy) {
            self.rate *= REGAIN;
            (self.best, self.hold) = (delivered, REGAIN_ROUNDS);
        } else if is_wasteful && is_level && self.hold == 0 {
            (self.rate, self.step) = (self.rate * DECREASE, Step::Decrease);
        } else {
            let has_room = !is_lossy && sample.sent > self.rate * LIMITED;
            // After a dip, the average keeps rising for some rounds at a constant delivery rate.
            let has_gained = has_risen && sample.delivered * UNCHANGED > self.previous;
            let index = match self.step {
                Step::Increase(index) if has_gained || has_room => index + 1,
                Step::Decrease if has_risen => 1,
                _ => 0,
            };
            let index = index.min(STEPS.len() - 1);
            (self.rate, self.step) = (self.rate * STEPS[index], Step::Increase(index));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_slow_round_does_not_multiply_the_rate() {
        const LINK: f64 = 1_000_000.0;
        let mut finder = RateFinder::new(LINK * 0.86);
        for round in 0..20 {
            let capacity = if round == 1 { LINK * 0.57 } else { LINK };
            assert!(finder.on_sample(Sample {
                sent: finder.rate(),
                delivered: finder.rate().min(capacity),
                has_queue: true,
            }));
            assert!(finder.rate() < 3.0 * LINK, "{finder:?}");
        }
    }
}
