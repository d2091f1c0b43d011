//! Stores the deadlines of a connection's timers, in one slot per kind.
//!
//! With about a dozen kinds, a linear scan is cheaper than a queue, and easier to read in debug
//! output. The scan is needed only when the earliest timer stops or is postponed.

use serde::{Deserialize, Serialize};

use crate::time::{Deadline, Time, Timer};

/// The timers stored here. Other modules compute the loss, probe and delayed-ACK deadlines.
const KINDS: [Timer; 13] = [
    Timer::Syn,
    Timer::Connect,
    Timer::Pacing,
    Timer::ZeroWindow,
    Timer::KeepAlive,
    Timer::Idle,
    Timer::User,
    Timer::Path,
    Timer::Liveness,
    Timer::Linger,
    Timer::FinWait2,
    Timer::Silence,
    Timer::Rest,
];

/// The value of a stopped timer. An `Option` per slot would double the memory of the timers.
const STOPPED: Time = Time::MAX;

/// The timers of one connection.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(into = "PackedTimers", from = "PackedTimers")]
pub(crate) struct Timers {
    slots: [Time; KINDS.len()],
    /// The first slot with the earliest deadline.
    first: usize,
}

/// The deadlines in a packed connection, where [`STOPPED`] would take ten bytes and `None` takes one.
type PackedTimers = [Option<Time>; KINDS.len()];

impl From<Timers> for PackedTimers {
    fn from(timers: Timers) -> Self {
        timers.slots.map(|at| (at != STOPPED).then_some(at))
    }
}

impl From<PackedTimers> for Timers {
    fn from(packed: PackedTimers) -> Self {
        let slots = packed.map(|at| at.unwrap_or(STOPPED));
        let first = earliest(&slots);
        Timers { slots, first }
    }
}

impl Default for Timers {
    fn default() -> Self {
        Timers {
            slots: [STOPPED; KINDS.len()],
            first: 0,
        }
    }
}

impl Timers {
    /// Sets the timer, replacing any earlier deadline.
    #[inline]
    pub(crate) fn set(&mut self, timer: Timer, at: Time) {
        let Some(index) = index_of(timer).filter(|it| self.slots[*it] != at) else {
            return;
        };
        self.slots[index] = at;
        if index == self.first {
            self.first = earliest(&self.slots);
        } else if (at, index) < (self.slots[self.first], self.first) {
            self.first = index;
        }
    }

    /// Sets the timer unless it is set already.
    #[inline]
    pub(crate) fn set_if_stopped(&mut self, timer: Timer, at: Time) {
        if !self.is_set(timer) {
            self.set(timer, at);
        }
    }

    /// Returns whether the timer is set.
    #[inline]
    pub(crate) fn is_set(&self, timer: Timer) -> bool {
        index_of(timer).is_some_and(|index| self.slots[index] != STOPPED)
    }

    /// Stops the timer.
    #[inline]
    pub(crate) fn stop(&mut self, timer: Timer) {
        self.set(timer, STOPPED);
    }

    /// Stops all timers.
    pub(crate) fn stop_all(&mut self) {
        *self = Timers::default();
    }

    /// Returns the earliest deadline.
    pub(crate) fn next(&self) -> Option<Deadline> {
        let (at, why) = (self.slots[self.first], KINDS[self.first]);
        (at != STOPPED).then_some(Deadline { at, why })
    }

    /// Returns the deadlines of all running timers.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Deadline> + '_ {
        let slots = KINDS.into_iter().zip(self.slots);
        let set = slots.filter(|(_, at)| *at != STOPPED);
        set.map(|(why, at)| Deadline { at, why })
    }
}

#[inline]
fn index_of(timer: Timer) -> Option<usize> {
    let index = KINDS.iter().position(|kind| *kind == timer);
    debug_assert!(index.is_some(), "{timer:?} has no slot here");
    index
}

/// Returns the first slot with the earliest deadline.
fn earliest(slots: &[Time; KINDS.len()]) -> usize {
    (0..slots.len()).min_by_key(|it| slots[*it]).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_returns_earliest_deadline_and_its_timer() {
        let mut timers = Timers::default();
        assert_eq!(timers.next(), None);
        timers.set(Timer::Idle, Time::from_millis(30));
        timers.set(Timer::Syn, Time::from_millis(10));
        timers.set_if_stopped(Timer::Syn, Time::from_millis(5));
        assert_eq!(
            timers.next(),
            Some(Deadline {
                at: Time::from_millis(10),
                why: Timer::Syn
            })
        );
        timers.stop(Timer::Syn);
        assert_eq!(
            timers.next().map(|deadline| deadline.why),
            Some(Timer::Idle)
        );
        timers.stop(Timer::Idle);
        assert_eq!(timers.next(), None);
    }
}
