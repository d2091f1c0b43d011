//! [`Waits`]: how the last waits of a thread went, which predicts the next.

use std::time::Duration;

use aqueduct_proto::config::BusyPoll;
use aqueduct_proto::time::Time;

use crate::runtime::busy_poll::Spin;
use crate::runtime::busy_poll::contention::Contention;
use crate::runtime::sys::{clock, yield_now};

/// How long a socket is kept for a thread that is expected to block again at once. The stream's
/// ACKs may be late by that much. The event loop would compete with the reader of a bulk transfer.
pub(crate) const KEEP_FOR: Duration = Duration::from_millis(1);
/// After this many consecutive brief waits, the thread is expected to block again at once.
const HOT_STREAK: u8 = 8;

#[derive(Debug)]
pub(crate) struct Waits {
    spin: Spin,
    contention: Contention,
    /// How many consecutive waits were brief. A wait is brief if it ends soon after the previous one.
    /// In a bulk transfer, only its own duration counts.
    brief: u8,
    ended_at: Time,
}

/// A wait in which a thread receives for itself.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wait {
    began: Time,
    /// How long the wait may busy-poll before it sleeps.
    budget: Duration,
    /// The number of streams that share the event loop's checks of kept sockets. The more there
    /// are, the longer each may take between two waits before those checks cost more than they
    /// save.
    sharers: u32,
    /// Whether busy polling has ended without a datagram.
    slept: bool,
    polls: u32,
    polled_at: Time,
}

impl Wait {
    pub(crate) fn spin_until(self) -> Time {
        self.began + self.budget
    }

    pub(crate) fn on_sleep(&mut self) {
        self.slept = true;
    }
}

impl Waits {
    pub(crate) fn new() -> Self {
        Waits {
            spin: Spin::new(),
            contention: Contention::default(),
            brief: 0,
            ended_at: Time::ZERO,
        }
    }

    pub(crate) fn begin(&self, mode: BusyPoll, began: Time, sharers: u32) -> Wait {
        let budget = self.spin.budget(self.contention.restrict(mode, began));
        Wait {
            began,
            budget,
            sharers,
            slept: false,
            polls: 0,
            polled_at: began,
        }
    }

    /// Records the end of a wait, and returns whether the thread is expected to block again at once.
    pub(crate) fn end(&mut self, wait: Wait, now: Time, is_streaming: bool) -> bool {
        let (period, waited) = (
            now - std::mem::replace(&mut self.ended_at, now),
            now - wait.began,
        );
        self.spin.on_wait(wait.budget, waited, wait.slept);
        let is_brief = period < KEEP_FOR / 2 * wait.sharers || (is_streaming && waited < KEEP_FOR);
        self.brief = if is_brief {
            self.brief.saturating_add(1)
        } else {
            0
        };
        self.brief >= HOT_STREAK
    }

    /// Records the end of a wait's busy polling, for a thread that does not time its sleep.
    pub(crate) fn end_spin(&mut self, wait: Wait) {
        let waited = match wait.slept {
            true => Duration::MAX,
            false => wait.polled_at - wait.began,
        };
        self.spin.on_wait(wait.budget, waited, wait.slept);
    }

    /// Call this before each poll of a wait. Returns the time, and the number of polls so far.
    ///
    /// It yields the CPU before the first poll, and then before one in `polls_per_yield`. The
    /// scheduler tends to run a woken peer on the same CPU, where it could not respond otherwise.
    pub(crate) fn before_poll(&mut self, wait: &mut Wait, polls_per_yield: u32) -> (Time, u32) {
        let yields = wait.polls.is_multiple_of(polls_per_yield);
        wait.polls += 1;
        if yields && self.contention.is_over(wait.polled_at) {
            yield_now();
        }
        let now = clock::now();
        let before = std::mem::replace(&mut wait.polled_at, now);
        self.contention.on_polls(before, now);
        (now, wait.polls)
    }
}
