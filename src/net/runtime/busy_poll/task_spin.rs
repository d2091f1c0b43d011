//! Decides whether a shard's driver task busy-polls before it waits for the reactor.
//!
//! The budget comes from [`Spin`], as for a thread, but the task yields to other tasks between
//! polls. If a response arrives within microseconds, this saves both sides a sleep. Waking a
//! sleeping peer costs more than sending the response does.

use std::time::Duration;

use aqueduct_proto::config::BusyPoll;
use aqueduct_proto::time::Time;

use super::Spin;

/// The busy-polling history of a driver task, and its current wait.
#[derive(Debug)]
pub(crate) struct TaskSpin {
    spin: Spin,
    wait: Option<Wait>,
    /// The mode of the connection that last received data.
    mode: Option<BusyPoll>,
}

/// A wait in progress, and its polling budget.
#[derive(Clone, Copy, Debug)]
struct Wait {
    began: Time,
    budget: Duration,
}

impl TaskSpin {
    pub(crate) fn new() -> Self {
        TaskSpin {
            spin: Spin::new(),
            wait: None,
            mode: None,
        }
    }

    /// Whether a connection's busy-poll mode has been reported.
    pub(crate) fn knows_mode(&self) -> bool {
        self.mode.is_some()
    }

    /// Whether the next wait would busy-poll.
    pub(crate) fn is_active(&self) -> bool {
        !self
            .spin
            .budget(super::mode(self.mode.unwrap_or_default()))
            .is_zero()
    }

    /// Returns whether to poll again, after a poll that found nothing.
    pub(crate) fn should_continue(&mut self, now: Time) -> bool {
        let wait = *self.wait.get_or_insert_with(|| Wait {
            began: now,
            budget: self.spin.budget(super::mode(self.mode.unwrap_or_default())),
        });
        now < wait.began + wait.budget
    }

    /// Ends the current wait because packets arrived. `mode` is the busy-poll mode of their
    /// connection, if known.
    pub(crate) fn on_arrival(&mut self, now: Time, mode: Option<BusyPoll>) {
        self.mode = mode.or(self.mode);
        if let Some(Wait { began, budget }) = self.wait.take() {
            let waited = now - began;
            self.spin.on_wait(budget, waited, waited > budget);
        }
    }
}
