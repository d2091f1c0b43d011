//! Counts losses together with the variance that their bursts cause.
//!
//! A burst is a run of consecutive lost packets. If bursts occur independently, the variance of the
//! bytes lost is about the sum of their squared sizes. One long burst is thus weak evidence of a
//! high loss rate, whereas the many short ones of an overflowing queue are strong evidence.

use serde::{Deserialize, Serialize};

/// A difference of up to this many standard deviations is attributed to chance.
const DEVIATIONS: f64 = 2.5;
/// An estimate of loss remembers this many packets.
pub(super) const MEMORY_PACKETS: f64 = 1_024.0;

/// The losses among some packets. Sizes are in bytes.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Tally {
    pub(super) lost: f64,
    /// Bytes lost or acknowledged.
    pub(super) all: f64,
    /// The sum of the squared sizes of the bursts.
    pub(super) squares: f64,
    /// The number of bursts.
    pub(super) bursts: f64,
}

impl Tally {
    /// Returns the sum of `other` and the fraction `kept` of this tally.
    pub(super) fn blend(self, kept: f64, other: Tally) -> Tally {
        Tally {
            lost: self.lost * kept + other.lost,
            all: self.all * kept + other.all,
            squares: self.squares * kept + other.squares,
            bursts: self.bursts * kept + other.bursts,
        }
    }

    /// Adds `other`, and lets earlier losses fade so that they cover at most `memory` bytes.
    pub(super) fn add(&mut self, other: Tally, memory: f64) {
        *self = self.blend(memory / self.all.max(memory), other);
    }

    /// Returns the fraction that was lost.
    pub(super) fn rate(&self) -> f64 {
        self.lost / self.all.max(1.0)
    }

    /// Returns the mean size of the burst to which a lost byte belongs.
    pub(super) fn burst(&self) -> f64 {
        self.squares / self.lost.max(1.0)
    }

    /// Returns the highest loss rate that could have led to this tally, with bursts of `burst`.
    pub(super) fn rate_at_most(&self, burst: f64) -> f64 {
        let margin = DEVIATIONS * (burst * (self.lost + burst)).sqrt();
        (self.lost + margin) / self.all.max(1.0)
    }

    /// Returns whether random loss at `rate` could have led to this tally.
    pub(super) fn is_within(&self, rate: f64) -> bool {
        self.lost - rate * self.all <= DEVIATIONS * self.squares.sqrt()
    }
}
