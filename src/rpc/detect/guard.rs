//! Detects pauses of this process, so that they are not mistaken for silent peers.

use std::time::Duration;

use aqueduct_proto::time::Time;

/// Detects pauses of this process from late wakeups.
///
/// After a pause, every peer seems to have stopped sending. The paused time is therefore not
/// counted against the peers, as in Lifeguard (arXiv 1707.00788).
///
/// ```
/// # mod aqueduct { pub use aqueduct_proto as protocol; pub use {aqueduct_proto::*, aqueduct_rpc::*}; }
/// use aqueduct::detect::PauseGuard;
/// use aqueduct::protocol::time::Time;
/// use std::time::Duration;
///
/// let mut guard = PauseGuard::new(Duration::from_millis(100));
/// assert_eq!(guard.on_wakeup(Time::from_millis(1_000)), None);
/// // This wakeup is late, but by less than half an interval.
/// assert_eq!(guard.on_wakeup(Time::from_millis(1_110)), None);
/// assert_eq!(guard.on_wakeup(Time::from_millis(3_210)), Some(Duration::from_secs(2)));
/// ```
#[derive(Clone, Copy, Debug)]
pub struct PauseGuard {
    interval: Duration,
    due: Option<Time>,
}

impl PauseGuard {
    /// Creates a guard that expects to be woken at least once per `interval`.
    pub const fn new(interval: Duration) -> Self {
        PauseGuard {
            interval,
            due: None,
        }
    }

    /// Returns when the guard next expects to be woken.
    pub fn due(&self) -> Option<Time> {
        self.due
    }

    /// Records a wakeup. If the wakeup is more than half an interval late, returns the length of
    /// the pause.
    pub fn on_wakeup(&mut self, now: Time) -> Option<Duration> {
        let late = self.due.map_or(Duration::ZERO, |due| now - due);
        self.due = Some(now + self.interval);
        (late > self.interval / 2).then_some(late)
    }
}
