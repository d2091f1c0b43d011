//! The pause before another attempt.

use std::time::{Duration, Instant};

/// Doubles a short pause at first. If the failure persists, the pause is an eighth of its duration.
/// So a long failure costs little, and its end is not noticed much later.
#[derive(Default)]
pub(crate) struct Backoff {
    /// The first failure in a row, and the number of them.
    failures: Option<(Instant, u32)>,
}

impl Backoff {
    pub(crate) const FIRST: Duration = Duration::from_millis(250);
    const DOUBLINGS: u32 = 4;
    const MAX: Duration = Duration::from_mins(5);

    pub(crate) fn next(&mut self) -> Duration {
        self.next_at(Instant::now())
    }

    /// Like [`Backoff::next`], for an attempt that sends nothing, so that the pause stays short.
    pub(crate) fn next_local(&mut self) -> Duration {
        self.next().min(Self::FIRST * 8)
    }

    fn next_at(&mut self, now: Instant) -> Duration {
        let (since, count) = self.failures.unwrap_or((now, 0));
        self.failures = Some((since, Self::DOUBLINGS.min(count + 1)));
        ((now - since) / 8).clamp(Self::FIRST * (1 << count), Self::MAX)
    }

    pub(crate) fn reset(&mut self) {
        self.failures = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_of_failures_takes_few_attempts_and_a_short_one_little_delay() {
        let (mut backoff, start) = (Backoff::default(), Instant::now());
        let (mut elapsed, mut attempts) = (Duration::ZERO, 0);
        while elapsed.as_secs() < 86_400 {
            let pause = backoff.next_at(start + elapsed);
            assert!(pause <= (elapsed / 8).clamp(Duration::from_secs(4), Backoff::MAX));
            (elapsed, attempts) = (elapsed + pause, attempts + 1);
        }
        assert!(attempts < 350, "{attempts}");
        backoff.reset();
        assert_eq!(backoff.next(), Backoff::FIRST);
    }
}
