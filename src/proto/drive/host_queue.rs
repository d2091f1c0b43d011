//! The order in which an event loop that is behind handles the datagrams that it has read ahead.
//!
//! The oldest goes first. A client whose request has waited long has also sent probes, which are
//! spread over the queue. Taken one by one, each would cost a response of its own, and so lengthen
//! the wait of all other clients. Once a host's oldest datagram has been taken, its later ones are
//! therefore *promoted* to the start of the next iteration, where one ACK covers them.
//!
//! They do not join the same iteration, because an ACK gives an RTT sample only for its newest packet.
//! The client would never learn how long its request has waited, and would probe as early again.
//!
//! Invariant: the datagrams of one IP address stay in order. A peer's connections take a response to
//! a later packet as evidence that an earlier one was lost.

use std::collections::{BTreeMap, VecDeque};
use std::iter::successors;
use std::net::IpAddr;

use crate::wire::len_u64;

/// The most datagrams of a host that are promoted at once. That covers the probes of several seconds.
const PROMOTED_MAX: usize = 16;

/// How many datagrams had arrived before this one.
type Position = u64;

/// A queue of datagrams. The caller bounds its length.
#[derive(Debug)]
pub struct HostQueue<T> {
    /// In the order of arrival. A datagram that is taken early leaves a gap, but never at the front.
    slots: VecDeque<Option<Slot<T>>>,
    front: Position,
    /// The last datagram of each host that has any.
    newest: BTreeMap<IpAddr, Position>,
    /// What follows each datagram that this iteration has taken from the front.
    successors: Vec<Position>,
    promoted: VecDeque<Position>,
}

#[derive(Debug)]
struct Slot<T> {
    datagram: T,
    host: IpAddr,
    /// The next datagram of the same host.
    next: Option<Position>,
}

impl<T> Default for HostQueue<T> {
    fn default() -> Self {
        HostQueue {
            slots: VecDeque::new(),
            front: 0,
            newest: BTreeMap::new(),
            successors: Vec::new(),
            promoted: VecDeque::new(),
        }
    }
}

impl<T> HostQueue<T> {
    /// The memory that each unit of [`HostQueue::len`] takes.
    pub const SLOT_BYTES: usize = size_of::<Option<Slot<T>>>();

    /// Returns the number of datagrams that have arrived since the oldest waiting one, including that.
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    /// Returns whether all datagrams have been taken.
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Adds a datagram from `host`.
    pub fn push(&mut self, host: IpAddr, datagram: T) {
        let position = self.front + len_u64(self.slots.len());
        let previous = self.newest.insert(host, position);
        if let Some(Some(slot)) = previous.and_then(|it| self.slot_mut(it)) {
            slot.next = Some(position);
        }
        self.slots.push_back(Some(Slot {
            datagram,
            host,
            next: None,
        }));
    }

    /// Returns the datagram that [`HostQueue::pop`] would take.
    pub fn peek(&self) -> Option<&T> {
        let position = self.promoted.front().unwrap_or(&self.front);
        Some(&self.slot(*position)?.datagram)
    }

    /// Takes the next promoted datagram, or else the oldest.
    pub fn pop(&mut self) -> Option<T> {
        let promoted = self.promoted.pop_front();
        let slot = self.slot_mut(promoted.unwrap_or(self.front))?.take()?;
        match slot.next {
            None => drop(self.newest.remove(&slot.host)),
            Some(next) if promoted.is_none() => self.successors.push(next),
            Some(_) => {}
        }
        while let Some(None) = self.slots.front() {
            self.slots.pop_front();
            self.front += 1;
        }
        Some(slot.datagram)
    }

    /// Promotes the datagrams of the hosts that have reached the front since the last call.
    pub fn end_iteration(&mut self) {
        let mut promoted = std::mem::take(&mut self.promoted);
        for first in self
            .successors
            .iter()
            .filter(|it| self.slot(**it).is_some())
        {
            promoted.extend(successors(Some(*first), |it| self.slot(*it)?.next).take(PROMOTED_MAX));
        }
        self.promoted = promoted;
        self.successors.clear();
    }

    fn index(&self, position: Position) -> Option<usize> {
        position.checked_sub(self.front)?.try_into().ok()
    }

    fn slot(&self, position: Position) -> Option<&Slot<T>> {
        self.slots.get(self.index(position)?)?.as_ref()
    }

    fn slot_mut(&mut self, position: Position) -> Option<&mut Option<Slot<T>>> {
        let index = self.index(position)?;
        self.slots.get_mut(index)
    }
}

#[cfg(test)]
mod tests {
    use aqueduct_testkit::tier;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn host(index: u8) -> IpAddr {
        [10, 0, 0, index].into()
    }

    fn iterate<T>(queue: &mut HostQueue<T>, most: usize) -> Vec<T> {
        let taken = std::iter::from_fn(|| queue.pop()).take(most).collect();
        queue.end_iteration();
        taken
    }

    #[test]
    fn later_datagrams_of_a_host_start_the_next_iteration() {
        let mut queue = HostQueue::default();
        for name in ["a1", "b1", "c1", "a2", "d1", "c2", "a3", "b2"] {
            queue.push(host(name.as_bytes()[0]), name);
        }
        assert_eq!(iterate(&mut queue, 2), ["a1", "b1"]);
        queue.push(host(b'a'), "a4");
        assert_eq!(queue.peek(), Some(&"a2"));
        assert_eq!(iterate(&mut queue, 3), ["a2", "a3", "b2"]);
        assert_eq!(queue.len(), 7, "the gaps count until the front passes them");
        assert_eq!(iterate(&mut queue, 1), ["c1"]);
        assert_eq!(iterate(&mut queue, 9), ["c2", "d1", "a4"]);
        assert!(queue.is_empty() && queue.newest.is_empty());
    }

    #[test]
    fn flood_overtakes_another_host_only_up_to_the_limit() {
        let mut queue = HostQueue::default();
        for index in [1, 2].into_iter().chain([1; 1_000]) {
            queue.push(host(index), index);
        }
        assert_eq!(iterate(&mut queue, 1), [1]);
        let overtaking = iterate(&mut queue, 1_000).iter().position(|it| *it == 2);
        assert_eq!(overtaking, Some(PROMOTED_MAX));
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            ..ProptestConfig::with_cases(tier(32, 512))
        })]

        #[test]
        fn each_host_gets_all_its_datagrams_in_order(
            steps in vec((0..6_u8, 0..30_usize, 0..20_usize), 0..60)
        ) {
            let (mut queue, mut sent, mut taken) = (HostQueue::default(), Vec::new(), Vec::new());
            for (index, arriving, most) in steps {
                for _ in 0..arriving {
                    queue.push(host(index), (index, sent.len()));
                    sent.push((index, sent.len()));
                }
                taken.extend(iterate(&mut queue, most));
                let passed = &sent[..sent.len() - queue.len()];
                assert_eq!(taken.iter().filter(|it| it.1 < passed.len()).count(), passed.len());
            }
            taken.extend(iterate(&mut queue, usize::MAX));
            assert!(queue.is_empty() && queue.newest.is_empty());
            sent.sort_by_key(|it| it.0);
            taken.sort_by_key(|it| it.0);
            assert_eq!(taken, sent);
        }
    }
}
