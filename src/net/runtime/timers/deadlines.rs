//! A priority queue of connection deadlines, as a heap of `(Time, Handle)`.
//!
//! Postponing a deadline is free: its entry stays in place, and is reinserted with the later time
//! when it reaches the top. Only an earlier deadline adds an entry, which makes the old one stale.
//! The heap is rebuilt before stale entries outnumber the live ones.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use aqueduct_proto::endpoint::Handle;
use aqueduct_proto::time::Time;

/// The number of stale entries that is always tolerated. Rebuilding for fewer is not worth it.
const STALE_MIN: usize = 64;
/// The most outdated entries that one call of `pop_due` updates or removes before they are due.
const AHEAD_MAX: usize = 64;

/// One connection's deadline.
#[derive(Clone, Copy, Debug)]
struct Slot {
    generation: u32,
    /// The connection's current deadline, or `Time::MAX` for none.
    wanted: Time,
    /// The time of the connection's live heap entry, or `Time::MAX` for none. It is never later
    /// than `wanted`.
    armed: Time,
}

const EMPTY: Slot = Slot {
    generation: 0,
    wanted: Time::MAX,
    armed: Time::MAX,
};

/// The deadlines of all connections of a shard.
#[derive(Debug, Default)]
pub(crate) struct Deadlines {
    heap: BinaryHeap<Reverse<(Time, Handle)>>,
    slots: Vec<Slot>,
    /// The number of slots that have an entry in the heap.
    live: usize,
}

impl Deadlines {
    /// Sets or clears a connection's deadline.
    #[inline]
    pub(crate) fn set(&mut self, handle: Handle, at: Option<Time>) {
        let wanted = at.unwrap_or(Time::MAX);
        match self.slots.get_mut(slot_index(handle)) {
            Some(slot) if slot.generation == handle.generation && slot.armed <= wanted => {
                slot.wanted = wanted;
            }
            _ => self.insert(handle, wanted),
        }
    }

    /// Sets a deadline that may need a new slot or a new heap entry.
    #[inline(never)]
    fn insert(&mut self, handle: Handle, wanted: Time) {
        let index = slot_index(handle);
        if index >= self.slots.len() {
            self.slots.resize(index + 1, EMPTY);
        }
        if self.slots[index].generation != handle.generation {
            self.forget(index, handle.generation);
        }
        let slot = &mut self.slots[index];
        slot.wanted = wanted;
        if slot.wanted < slot.armed {
            self.live += usize::from(slot.armed == Time::MAX);
            slot.armed = slot.wanted;
            self.heap.push(Reverse((slot.wanted, handle)));
            self.sweep();
        }
    }

    /// Removes a connection's deadline.
    pub(crate) fn remove(&mut self, handle: Handle) {
        let index = slot_index(handle);
        if self.slots.get(index).map(|slot| slot.generation) == Some(handle.generation) {
            self.forget(index, handle.generation);
        }
    }

    /// Returns when to call `pop_due` next. That time may be before the earliest deadline, but
    /// never after.
    pub(crate) fn earliest(&self) -> Option<Time> {
        self.heap.peek().map(|Reverse((at, _))| *at)
    }

    /// Removes and returns a connection whose deadline has expired.
    ///
    /// Busy connections all keep postponing their deadlines. So when one entry expires, this also
    /// updates the outdated entries that follow it. Otherwise each of them would cause a needless
    /// wakeup.
    pub(crate) fn pop_due(&mut self, now: Time) -> Option<Handle> {
        if self.earliest()? > now {
            return None;
        }
        let mut ahead = 0..AHEAD_MAX;
        while self.earliest()? <= now || (self.is_first_stale() && ahead.next().is_some()) {
            let mut first = self.heap.peek_mut()?;
            let Reverse((at, handle)) = *first;
            let slot = &mut self.slots[slot_index(handle)];
            let is_live = slot.generation == handle.generation && slot.armed == at;
            if is_live && now < slot.wanted && slot.wanted < Time::MAX {
                // The deadline was postponed after this entry was added.
                slot.armed = slot.wanted;
                *first = Reverse((slot.wanted, handle));
                continue;
            }
            PeekMut::pop(first);
            if is_live {
                let is_due = slot.wanted <= now;
                (slot.wanted, slot.armed) = (Time::MAX, Time::MAX);
                self.live -= 1;
                if is_due {
                    return Some(handle);
                }
            }
        }
        None
    }

    fn is_first_stale(&self) -> bool {
        self.heap.peek().is_some_and(|Reverse((at, handle))| {
            let slot = &self.slots[slot_index(*handle)];
            slot.generation != handle.generation || slot.wanted != *at
        })
    }

    fn forget(&mut self, index: usize, generation: u32) {
        let slot = &mut self.slots[index];
        self.live -= usize::from(slot.armed != Time::MAX);
        *slot = Slot {
            generation,
            ..EMPTY
        };
    }

    /// Rebuilds the heap if more than half of its entries are stale.
    fn sweep(&mut self) {
        if self.heap.len() <= 2 * self.live + STALE_MIN {
            return;
        }
        let slots = &self.slots;
        self.heap.retain(|Reverse((at, handle))| {
            let slot = &slots[slot_index(*handle)];
            slot.generation == handle.generation && slot.armed == *at
        });
        // Leave room to reach the next rebuild without growing.
        self.heap.shrink_to(2 * (2 * self.live + STALE_MIN));
    }
}

/// Returns a handle's index in per-connection tables.
pub(crate) fn slot_index(handle: Handle) -> usize {
    usize::try_from(handle.index).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn handle(index: u32) -> Handle {
        Handle {
            index,
            generation: 0,
        }
    }

    #[test]
    fn one_wakeup_reschedules_all_postponed_deadlines() {
        let mut deadlines = Deadlines::default();
        for index in 1..=10 {
            for millis in [index, 100 + index] {
                let handle = Handle {
                    index,
                    generation: 0,
                };
                deadlines.set(handle, Some(Time::from_millis(millis.into())));
            }
        }
        assert_eq!(deadlines.pop_due(Time::from_millis(1)), None);
        assert_eq!(deadlines.earliest(), Some(Time::from_millis(101)));
    }

    #[test]
    fn postponed_deadline_fires_only_at_its_new_time() {
        let mut deadlines = Deadlines::default();
        deadlines.set(handle(3), Some(Time::from_micros(5)));
        deadlines.set(handle(3), Some(Time::from_micros(9)));
        assert_eq!(deadlines.pop_due(Time::from_micros(8)), None);
        assert_eq!(deadlines.earliest(), Some(Time::from_micros(9)));
        assert_eq!(deadlines.pop_due(Time::from_micros(9)), Some(handle(3)));
        assert_eq!(deadlines.pop_due(Time::MAX), None);
        assert_eq!(deadlines.earliest(), None);
    }

    /// Resetting a timer for each packet can take a fifth of the CPU time (quic-go #2601).
    #[test]
    fn repeatedly_postponed_deadline_uses_one_heap_entry() {
        let mut deadlines = Deadlines::default();
        for micros in 1..100_000 {
            deadlines.set(handle(0), Some(Time::from_micros(micros)));
            assert_eq!(deadlines.heap.len(), 1);
        }
        assert_eq!(deadlines.earliest(), Some(Time::from_micros(1)));
        assert_eq!(deadlines.pop_due(Time::from_micros(50_000)), None);
        assert_eq!(deadlines.heap.len(), 1);
    }

    #[test]
    fn reused_slot_does_not_inherit_deadline() {
        let mut deadlines = Deadlines::default();
        deadlines.set(handle(0), Some(Time::from_micros(5)));
        deadlines.remove(handle(0));
        let next = Handle {
            index: 0,
            generation: 1,
        };
        deadlines.set(next, Some(Time::from_micros(7)));
        assert_eq!(deadlines.pop_due(Time::from_micros(6)), None);
        assert_eq!(deadlines.pop_due(Time::from_micros(7)), Some(next));
    }

    #[test]
    fn memory_is_bounded_by_live_entries() {
        let mut deadlines = Deadlines::default();
        for micros in (0..100_000).rev() {
            deadlines.set(handle(0), Some(Time::from_micros(micros)));
        }
        assert!(deadlines.heap.len() <= 2 + STALE_MIN);
        assert!(deadlines.heap.capacity() <= 4 * (2 + STALE_MIN));
    }

    #[derive(Clone, Debug)]
    enum Op {
        Set(u32, Option<u64>),
        Remove(u32),
        Advance(u64),
    }

    fn op() -> impl Strategy<Value = Op> {
        prop_oneof![
            (0..6_u32, proptest::option::of(0..200_u64)).prop_map(|(h, at)| Op::Set(h, at)),
            (0..6_u32).prop_map(Op::Remove),
            (0..20_u64).prop_map(Op::Advance),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]

        #[test]
        fn deadline_queue_matches_reference_model(ops in proptest::collection::vec(op(), 1..200)) {
            let mut deadlines = Deadlines::default();
            let mut model = BTreeMap::new();
            let mut now = 0;
            for op in ops {
                match op {
                    Op::Set(index, after) => {
                        let at = after.map(|after| now + after);
                        deadlines.set(handle(index), at.map(Time::from_nanos));
                        model.remove(&index);
                        model.extend(at.map(|at| (index, at)));
                    }
                    Op::Remove(index) => {
                        deadlines.remove(handle(index));
                        model.remove(&index);
                    }
                    Op::Advance(by) => {
                        now += by;
                        let mut fired = Vec::new();
                        while let Some(handle) = deadlines.pop_due(Time::from_nanos(now)) {
                            fired.push(handle.index);
                        }
                        fired.sort_unstable();
                        let due: Vec<u32> =
                            model.iter().filter(|(_, at)| **at <= now).map(|(h, _)| *h).collect();
                        model.retain(|_, at| *at > now);
                        prop_assert_eq!(fired, due);
                    }
                }
                let earliest = model.values().min().copied().map(Time::from_nanos);
                if let Some(earliest) = earliest {
                    prop_assert!(deadlines.earliest().is_some_and(|at| at <= earliest));
                }
            }
        }
    }
}
