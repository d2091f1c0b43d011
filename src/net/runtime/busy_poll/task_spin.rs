//! [`TaskSpin`]: whether a runtime's task that has found nothing looks again before it rests.
//!
//! As a thread that waits does ([`Spin`]), but one look at a time: between two of them the runtime's other tasks run. Where an answer comes
//! within some microseconds this spares both sides a sleep, and each sleep costs the other side more than the answer itself.

use std::time::Duration;

use aqueduct_proto::config::BusyPoll;
use aqueduct_proto::time::Time;

use super::Spin;

/// What the waits of a runtime's task have brought, and the one that lasts.
#[derive(Debug)]
pub(crate) struct TaskSpin {
    spin: Spin,
    wait: Option<Wait>,
    /// How the connection wants to be waited for that had something last.
    mode: BusyPoll,
}

/// A wait, and how long it may look.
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
            mode: BusyPoll::default(),
        }
    }

    /// Whether the next wait would busy-poll.
    pub(crate) fn is_active(&self) -> bool {
        !self.spin.budget(super::mode(self.mode)).is_zero()
    }

    /// Nothing was there: whether to look again at once.
    pub(crate) fn goes_on(&mut self, now: Time) -> bool {
        let wait = *self.wait.get_or_insert_with(|| Wait {
            began: now,
            budget: self.spin.budget(super::mode(self.mode)),
        });
        now < wait.began + wait.budget
    }

    /// Something came, for a connection that wants to be waited for so.
    pub(crate) fn on_arrival(&mut self, now: Time, mode: Option<BusyPoll>) {
        self.mode = mode.unwrap_or(self.mode);
        if let Some(Wait { began, budget }) = self.wait.take() {
            let waited = now - began;
            self.spin.on_wait(budget, waited, waited > budget);
        }
    }
}
