//! The waits between the packets that a peer leaves unanswered.
//!
//! The wait doubles up to 2 s. In a long silence, it then grows to an eighth of the time so far, up
//! to a minute. That is more often than TCP retransmits, so a stream resumes soon after an outage.
//! Jitter spreads out the clients that began together. SYNs, TLS flights and probes all use it.
//!
//! The price is a longer queue after a pause. If a link of 1 Mbit/s or less has held the probes of
//! a hundred separate processes, it takes longer to drain than with TCP.

use std::num::NonZeroU16;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::limits::BACKOFF_MAX;

/// The doubling stops here, unless the first wait is already longer.
pub(crate) const DOUBLED_MAX: Duration = Duration::from_secs(2);

/// The position in one series of waits.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Backoff {
    timeouts: u32,
    /// Where the current wait lies between its shortest and its longest.
    jitter: i8,
    /// A lower limit than the minute.
    longest_millis: Option<NonZeroU16>,
}

impl Backoff {
    /// Lengthens the following waits.
    pub(crate) fn on_timeout(&mut self) {
        self.timeouts = self.timeouts.saturating_add(1);
    }

    pub(crate) fn timeouts(self) -> u32 {
        self.timeouts
    }

    /// Varies the current wait by a random byte.
    pub(crate) fn set_jitter(&mut self, byte: u8) {
        self.jitter = i8::from_be_bytes([byte]).max(-i8::MAX);
    }

    /// Limits the waits before their jitter, even if the first is longer.
    pub(crate) fn set_longest(&mut self, longest: Option<Duration>) {
        self.longest_millis =
            longest.and_then(|it| NonZeroU16::new(it.as_millis().try_into().ok()?));
    }

    /// Returns the current wait of a series that began with `first`.
    pub(crate) fn wait(self, first: Duration) -> Duration {
        let longest = self
            .longest_millis
            .map_or(Duration::MAX, |it| Duration::from_millis(it.get().into()));
        let wait = self.mean_wait(first).min(longest);
        // The first wait has little margin over the RTT.
        let spread = wait / if self.timeouts == 0 { 10 } else { 4 };
        let change = spread * self.jitter.unsigned_abs().into() / 127;
        if self.jitter < 0 {
            wait - change
        } else {
            wait + change
        }
    }

    fn mean_wait(self, first: Duration) -> Duration {
        let (mut wait, mut elapsed) = (first, Duration::ZERO);
        // Every series has reached its longest wait within this many steps.
        for _ in 0..self.timeouts.min(100) {
            elapsed += wait;
            wait = (wait * 2)
                .min((elapsed / 8).clamp(DOUBLED_MAX, BACKOFF_MAX))
                .max(first);
        }
        wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn millis(first: u64, timeouts: u32) -> [u128; 2] {
        [-127, 127].map(|jitter| {
            Backoff {
                timeouts,
                jitter,
                longest_millis: None,
            }
            .wait(Duration::from_millis(first))
            .as_millis()
        })
    }

    #[test]
    fn wait_doubles_to_two_seconds_with_jitter() {
        let expected = [
            [180, 220],
            [300, 500],
            [600, 1_000],
            [1_200, 2_000],
            [1_500, 2_500],
            [1_500, 2_500],
        ];
        assert_eq!([0, 1, 2, 3, 4, 9].map(|it| millis(200, it)), expected);
    }

    #[test]
    fn long_silence_backs_off_to_one_minute() {
        assert_eq!(
            [50, u32::MAX].map(|it| millis(200, it)),
            [[45_000, 75_000]; 2]
        );
    }

    #[test]
    fn long_first_wait_is_kept() {
        assert_eq!(millis(4_000, 2), [3_000, 5_000]);
    }
}
