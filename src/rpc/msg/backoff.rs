//! Exponential backoff, with jitter so that clients do not retry in lockstep.

use std::time::Duration;

/// Exponential backoff with ±20% jitter.
#[derive(Clone, Debug)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    failures: u32,
    rng: fastrand::Rng,
}

impl Backoff {
    /// Creates a backoff with delays from `min` to `max`. The same seed yields the same delays.
    pub fn new(min: Duration, max: Duration, seed: u64) -> Self {
        Backoff {
            min,
            max: max.max(min),
            failures: 0,
            rng: fastrand::Rng::with_seed(seed),
        }
    }

    /// Returns the delay after another failure.
    pub fn next_delay(&mut self) -> Duration {
        let doubled = self.min.saturating_mul(1 << self.failures.min(20));
        self.failures = self.failures.saturating_add(1);
        let thousandths = self.rng.u32(800..=1_200);
        doubled.min(self.max).saturating_mul(thousandths) / 1_000
    }

    /// Returns to the shortest delay after a success.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_to_its_limit_until_a_reset() {
        let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1), 7);
        let delays: Vec<u128> = (0..6).map(|_| backoff.next_delay().as_millis()).collect();
        assert!((40..=60).contains(&delays[0]) && (80..=120).contains(&delays[1]));
        assert!((800..=1_200).contains(&delays[5]));
        backoff.reset();
        assert!(backoff.next_delay() <= Duration::from_millis(60));
    }
}
