//! Tells a handler whether its caller still waits, and for how long.

use std::time::Duration;

use aqueduct_proto::time::Time;
use tokio::time::timeout_at;
use tokio_util::sync::CancellationToken;

use crate::task_clock::TaskClock;

/// The deadline and the cancellation signal of an incoming call.
#[derive(Clone, Debug)]
pub(in crate::msg) struct Cancellation {
    pub(super) clock: TaskClock,
    pub(super) deadline: Option<Time>,
    pub(super) signal: CancellationToken,
    /// Whether the call keeps running if its connection is lost. The connection then cannot raise
    /// the signal at the deadline, so the deadline is checked here.
    pub(super) is_detached: bool,
}

impl Cancellation {
    pub(in crate::msg) fn is_cancelled(&self) -> bool {
        self.signal.is_cancelled() || (self.is_detached && self.time_left() == Some(Duration::ZERO))
    }

    pub(super) async fn cancelled(&self) {
        let signal = self.signal.cancelled();
        match self.deadline.filter(|_| self.is_detached) {
            Some(at) => drop(timeout_at(self.clock.instant(at), signal).await),
            None => signal.await,
        }
    }

    pub(in crate::msg) fn time_left(&self) -> Option<Duration> {
        self.deadline.map(|at| at - self.clock.now())
    }
}
