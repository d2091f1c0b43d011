//! The simulator's event queue.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use aqueduct_proto::time::Time;

/// A queue ordered by time. Events with equal times are first in, first out, which keeps runs
/// deterministic.
#[derive(Debug)]
pub(super) struct Queue<E> {
    heap: BinaryHeap<Reverse<(Time, u64, usize)>>,
    /// The events are stored outside the heap, so that the heap moves only small keys.
    slots: Vec<Option<E>>,
    free: Vec<usize>,
    added: u64,
}

impl<E> Queue<E> {
    pub(super) fn new() -> Self {
        Queue {
            heap: BinaryHeap::new(),
            slots: Vec::new(),
            free: Vec::new(),
            added: 0,
        }
    }

    /// Schedules an event for the time `at`.
    pub(super) fn push(&mut self, at: Time, event: E) {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.slots[slot] = Some(event);
        self.heap.push(Reverse((at, self.added, slot)));
        self.added += 1;
    }

    /// Returns the time of the next event.
    pub(super) fn next_at(&self) -> Option<Time> {
        self.heap.peek().map(|Reverse((at, _, _))| *at)
    }

    /// Removes and returns the next event.
    pub(super) fn pop(&mut self) -> Option<(Time, E)> {
        let Reverse((at, _, slot)) = self.heap.pop()?;
        self.free.push(slot);
        self.slots[slot].take().map(|event| (at, event))
    }

    /// Returns the waiting events in no particular order.
    pub(super) fn iter(&self) -> impl Iterator<Item = &E> {
        let slots = self
            .heap
            .iter()
            .map(|Reverse((_, _, slot))| &self.slots[*slot]);
        slots.flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Rng;

    #[test]
    fn events_are_ordered_by_time_then_insertion() {
        let mut rng = Rng::new(3, "queue");
        let mut queue = Queue::new();
        let mut model = Vec::new();
        for step in 0..5_000_u64 {
            if rng.chance(0.6) {
                let at = Time::from_nanos(rng.below(20) + step / 100);
                queue.push(at, step);
                model.push((at, step));
            } else {
                model.sort();
                let first = (!model.is_empty()).then(|| model.remove(0));
                assert_eq!(queue.next_at(), first.map(|(at, _)| at));
                assert_eq!(queue.pop(), first);
            }
            assert_eq!(queue.iter().count(), model.len());
        }
    }
}
