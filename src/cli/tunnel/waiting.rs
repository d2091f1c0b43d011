//! Chooses which waiting TCP connections to announce to the other end of the tunnel.
//!
//! Each announcement starts a handshake. If visitors arrive faster than the link carries those, all
//! handshakes slow down until none finishes in time. So once an answer is late, their number follows
//! the rate at which they finish, until no connection waits. The newest visitors then go first,
//! because they are the least likely to have timed out.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

/// This many announcements may always be unanswered.
const WINDOW_MIN: usize = 64;
/// An answer is late after this time, which exceeds its two round trips even on a satellite link.
/// Each answer also allows one more announcement for this long.
const ANSWER_LATE_AFTER: Duration = Duration::from_secs(2);

/// The connections by their IDs, which rise.
pub(super) struct Waiting<T> {
    queued: BTreeMap<u64, T>,
    announced: BTreeMap<u64, (Instant, T)>,
    is_overloaded: bool,
    answers: VecDeque<Instant>,
}

impl<T> Default for Waiting<T> {
    fn default() -> Self {
        Waiting {
            queued: BTreeMap::new(),
            announced: BTreeMap::new(),
            is_overloaded: false,
            answers: VecDeque::new(),
        }
    }
}

impl<T> Waiting<T> {
    pub(super) fn insert(&mut self, id: u64, connection: T) {
        self.queued.insert(id, connection);
    }

    pub(super) fn remove(&mut self, id: u64) -> Option<T> {
        self.announced
            .remove(&id)
            .map(|(_, connection)| connection)
            .or_else(|| self.queued.remove(&id))
    }

    /// Removes a connection that the peer has accepted.
    pub(super) fn on_answer(&mut self, id: u64, now: Instant) -> Option<T> {
        self.remove(id).inspect(|_| self.answers.push_back(now))
    }

    pub(super) fn announced(&self, id: u64) -> Option<&T> {
        self.announced.get(&id).map(|(_, connection)| connection)
    }

    /// Has all connections announced again, to a new client.
    pub(super) fn restart(&mut self) {
        let announced = std::mem::take(&mut self.announced).into_iter();
        self.queued
            .extend(announced.map(|(id, (_, connection))| (id, connection)));
    }

    /// Returns the IDs to announce now, in the order of their arrival.
    pub(super) fn poll(&mut self, now: Instant) -> Vec<u64> {
        let old = self
            .answers
            .partition_point(|it| now - *it >= ANSWER_LATE_AFTER);
        self.answers.drain(..old);
        let mut ids = Vec::new();
        let oldest = self.announced.values().next();
        self.is_overloaded |= oldest.is_some_and(|(at, _)| now - *at >= ANSWER_LATE_AFTER);
        while (!self.is_overloaded || self.announced.len() < WINDOW_MIN + self.answers.len())
            && let Some((id, connection)) = self.queued.pop_last()
        {
            self.announced.insert(id, (now, connection));
            ids.push(id);
        }
        self.is_overloaded &= !self.queued.is_empty();
        ids.reverse();
        ids
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lasting_overload_of_visitors_is_served_at_capacity() {
        for rate in [30, 100] {
            let (mut waiting, mut link, start) =
                (Waiting::default(), VecDeque::new(), Instant::now());
            let mut in_time = 0;
            for second in 0..150 {
                let now = start + Duration::from_secs(second);
                (0..rate).for_each(|it| waiting.insert(second * rate + it, second));
                link.extend(waiting.poll(now));
                let arrivals = link.drain(..20).filter_map(|id| waiting.on_answer(id, now));
                in_time += arrivals.filter(|it| second - it < 10).count();
            }
            assert_eq!(in_time, 150 * 20);
        }
    }

    #[test]
    fn a_burst_of_visitors_waits_only_while_answers_are_late() {
        let (mut waiting, start) = (Waiting::default(), Instant::now());
        let at = |millis| start + Duration::from_millis(millis);
        for (first, millis, announced) in [(0, 0, 500), (500, 1_900, 500), (1_000, 2_000, 0)] {
            (first..first + 500).for_each(|id| waiting.insert(id, ()));
            assert_eq!(waiting.poll(at(millis)).len(), announced);
        }
        for id in 0..1_500 {
            assert!(waiting.announced(id).is_some());
            waiting.on_answer(id, at(3_000));
            waiting.poll(at(3_000));
        }
        (2_000..3_000).for_each(|id| waiting.insert(id, ()));
        assert_eq!(waiting.poll(at(60_000)).len(), 1_000);
    }
}
