//! The clock of the async drivers. It uses tokio's clock, so a test that pauses tokio's clock also
//! pauses the deadlines.

use std::time::Duration;

use aqueduct_proto::time::Time;
use tokio::time::Instant;

/// Converts tokio's time to the [`Time`] of the state machines, counted from the clock's start.
#[derive(Clone, Copy, Debug)]
pub struct TaskClock {
    origin: Instant,
}

impl TaskClock {
    /// Creates a clock whose time is zero now.
    pub fn start() -> Self {
        TaskClock {
            origin: Instant::now(),
        }
    }

    /// Returns the time since the start.
    pub fn now(&self) -> Time {
        Time::ZERO + self.origin.elapsed()
    }

    /// Returns the instant at which [`TaskClock::now`] reaches `at`, capped to avoid overflow.
    pub fn instant(&self, at: Time) -> Instant {
        /// Thirty years, which is longer than any program runs.
        const FAR: Duration = Duration::from_secs(60 * 60 * 24 * 365 * 30);
        self.origin + (at - Time::ZERO).min(FAR)
    }
}
