//! Saturating integer arithmetic on rates, durations and fractions, and a small RNG.

use crate::congestion::SECOND;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The value of a bound that is not set.
pub(super) const UNBOUNDED: u64 = u64::MAX;

/// Returns `value * numerator / denominator`, rounded down.
pub(super) fn part(value: u64, numerator: u64, denominator: u64) -> u64 {
    saturate(u128::from(value) * u128::from(numerator) / u128::from(denominator))
}

/// Returns `value * percent / 100`, rounded down.
pub(super) fn percent(value: u64, percent: u64) -> u64 {
    part(value, percent, 100)
}

/// Returns the bytes sent in `time` at `rate` bytes per second.
pub(super) fn bytes_in(rate: u64, time: Duration) -> u64 {
    saturate(u128::from(rate).saturating_mul(time.as_nanos()) / SECOND)
}

/// Returns the rate of `bytes` over `time`, in bytes per second. A time below one microsecond
/// counts as one, because no path is faster and a coarse clock may report zero.
pub(super) fn rate_of(bytes: u64, time: Duration) -> u64 {
    saturate(u128::from(bytes) * SECOND / time.as_nanos().max(1_000))
}

/// Converts a size or a rate for use in statistics.
#[expect(clippy::as_conversions, reason = "rounding does not matter here")]
pub(crate) fn float(value: u64) -> f64 {
    value as f64
}

/// Rounds `value` down to a size or a rate.
#[expect(clippy::as_conversions, reason = "the conversion saturates")]
pub(crate) fn whole(value: f64) -> u64 {
    value as u64
}

fn saturate(value: u128) -> u64 {
    u64::try_from(value).unwrap_or(u64::MAX)
}

/// A seeded SplitMix64 generator. It only desynchronizes flows, so it need not be secure.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Random(u64);

impl Random {
    /// Creates a generator from `seed`.
    pub(super) fn new(seed: u64) -> Self {
        Random(seed)
    }

    /// Returns a random number in `0..=most`.
    pub(super) fn up_to(&mut self, most: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^= mixed >> 31;
        mixed % most.saturating_add(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_product_of_rate_and_time_overflows() {
        assert_eq!(bytes_in(u64::MAX, Duration::MAX), u64::MAX);
        assert_eq!(bytes_in(12_500_000, Duration::from_millis(40)), 500_000);
        assert_eq!(rate_of(u64::MAX, Duration::ZERO), u64::MAX);
        assert_eq!(rate_of(500_000, Duration::from_millis(40)), 12_500_000);
        assert_eq!(percent(u64::MAX, 277), u64::MAX);
        assert_eq!(percent(1_000, 277), 2_770);
    }

    #[test]
    fn rng_is_deterministic_and_covers_its_range() {
        let draw = |seed| {
            let mut random = Random::new(seed);
            (0..100).map(|_| random.up_to(9)).collect::<Vec<_>>()
        };
        assert_eq!(draw(7), draw(7));
        assert_ne!(draw(7), draw(8));
        assert!((0..10).all(|number| draw(7).contains(&number)));
    }
}
