//! When the loop of a shard has to look next, and whether it knows.

mod deadlines;

use self::deadlines::Deadlines;
use aqueduct_proto::endpoint::Handle;
use aqueduct_proto::time::Time;

pub(super) use deadlines::slot_index;

/// The deadlines, and until when the loop sleeps.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    deadlines: Deadlines,
    /// When the shard itself has something to do.
    housekeeping: Option<Time>,
    /// Until when the loop sleeps; `Time::ZERO`: it is awake.
    asleep_until: Time,
}

impl Timers {
    /// Sets a connection's deadline; true if the loop must be woken to know.
    pub(crate) fn set(&mut self, handle: Handle, at: Option<Time>) -> bool {
        self.deadlines.set(handle, at);
        at.is_some_and(|at| self.hurry(at))
    }

    /// Sets the shard's own deadline; true if the loop must be woken to know.
    pub(super) fn set_housekeeping(&mut self, at: Option<Time>) -> bool {
        self.housekeeping = at;
        at.is_some_and(|at| self.hurry(at))
    }

    /// A connection is over.
    pub(super) fn remove(&mut self, handle: Handle) {
        self.deadlines.remove(handle);
    }

    /// Takes the next connection whose deadline has come.
    pub(crate) fn pop_due(&mut self, now: Time) -> Option<Handle> {
        self.deadlines.pop_due(now)
    }

    /// Says until when the loop will sleep now (`None`: until it is woken).
    pub(crate) fn sleep(&mut self) -> Option<Time> {
        let next = [self.deadlines.earliest(), self.housekeeping]
            .into_iter()
            .flatten()
            .min();
        self.asleep_until = next.unwrap_or(Time::MAX);
        next
    }

    /// The loop is awake, and will look at every deadline before it sleeps.
    pub(crate) fn awake(&mut self) {
        self.asleep_until = Time::ZERO;
    }

    /// Whether the shard's own chores are due.
    pub(crate) fn is_housekeeping_due(&self, now: Time) -> bool {
        self.housekeeping.is_some_and(|at| at <= now)
    }

    /// Whether `at` is before the loop wakes; asked once, as the loop is woken then.
    fn hurry(&mut self, at: Time) -> bool {
        let hurry = at < self.asleep_until;
        if hurry {
            self.asleep_until = at;
        }
        hurry
    }
}
