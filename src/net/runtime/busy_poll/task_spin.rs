//! Decides whether a shard's driver task busy-polls before it waits for the reactor.
//!
//! The budget comes from [`Spin`], as for a thread, but the task yields to other tasks between
//! polls. If a response arrives within microseconds, this saves both sides a sleep. Waking a
//! sleeping peer costs more than sending the response does.

use std::time::Duration;

use aqueduct_proto::config::BusyPoll;
use aqueduct_proto::time::Time;

use super::Spin;
use super::contention::Contention;

/// The busy-polling history of a driver task, and its current wait.
#[derive(Debug)]
pub(crate) struct TaskSpin {
    spin: Spin,
    contention: Contention,
    polled_at: Time,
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
            contention: Contention::default(),
            polled_at: Time::ZERO,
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
        !self.budget().is_zero()
    }

    fn budget(&self) -> Duration {
        let mode = super::mode(self.mode.unwrap_or_default());
        self.spin
            .budget(self.contention.restrict(mode, self.polled_at))
    }

    fn on_poll(&mut self, now: Time) {
        let before = std::mem::replace(&mut self.polled_at, now);
        if self.wait.is_some_and(|it| before < it.began + it.budget) {
            self.contention.on_polls(before, now);
        }
    }

    /// Returns whether to poll again, after a poll that found nothing.
    pub(crate) fn should_continue(&mut self, now: Time) -> bool {
        self.on_poll(now);
        let wait = self.wait.unwrap_or_else(|| Wait {
            began: now,
            budget: self.budget(),
        });
        self.wait = Some(wait);
        now < wait.began + wait.budget
    }

    /// Ends the current wait because packets arrived. `mode` is the busy-poll mode of their
    /// connection, if known.
    pub(crate) fn on_arrival(&mut self, now: Time, mode: Option<BusyPoll>) {
        self.on_poll(now);
        self.mode = mode.or(self.mode);
        if let Some(Wait { began, budget }) = self.wait.take() {
            let waited = now - began;
            self.spin.on_wait(budget, waited, waited > budget);
        }
    }
}
