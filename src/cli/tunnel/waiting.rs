//! Chooses which waiting TCP connections to announce to the other end of the tunnel.
//!
//! Each announcement starts a handshake. If visitors arrive faster than the link carries those, all
//! handshakes slow down until none finishes in time. So their number follows the rate at which they
//! finish, and the newest visitors go first, because they are the least likely to have given up.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

/// This many announcements may always be unanswered.
const WINDOW_MIN: usize = 64;
/// Each answer allows one more for this long. It exceeds the two round trips of an answer, so that
/// the window grows during a burst even on a satellite link.
const ANSWER_MEMORY: Duration = Duration::from_secs(2);

/// The connections by their IDs, which rise.
pub(super) struct Waiting<T> {
    queued: BTreeMap<u64, T>,
    announced: BTreeMap<u64, T>,
    answers: VecDeque<Instant>,
}

impl<T> Default for Waiting<T> {
    fn default() -> Self {
        Waiting {
            queued: BTreeMap::new(),
            announced: BTreeMap::new(),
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
            .or_else(|| self.queued.remove(&id))
    }

    /// Removes a connection that the peer has accepted.
    pub(super) fn on_answer(&mut self, id: u64, now: Instant) -> Option<T> {
        self.remove(id).inspect(|_| self.answers.push_back(now))
    }

    pub(super) fn announced(&self, id: u64) -> Option<&T> {
        self.announced.get(&id)
    }

    /// Has all connections announced again, to a new client.
    pub(super) fn restart(&mut self) {
        self.queued.append(&mut self.announced);
    }

    /// Returns the IDs to announce now, in the order of their arrival.
    pub(super) fn poll(&mut self, now: Instant) -> Vec<u64> {
        let old = self
            .answers
            .partition_point(|it| now - *it >= ANSWER_MEMORY);
        self.answers.drain(..old);
        let mut ids = Vec::new();
        while self.announced.len() < WINDOW_MIN + self.answers.len()
            && let Some((id, connection)) = self.queued.pop_last()
        {
            self.announced.insert(id, connection);
            ids.push(id);
        }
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
    fn a_burst_of_visitors_is_served_whole_over_a_satellite() {
        let (mut waiting, mut now, mut served) = (Waiting::default(), Instant::now(), 0);
        (0..2_047).for_each(|id| waiting.insert(id, ()));
        for _ in 0..7 {
            let ids = waiting.poll(now).into_iter();
            now += Duration::from_millis(1_200);
            served += ids.filter_map(|id| waiting.on_answer(id, now)).count();
        }
        assert_eq!(served, 2_047);
    }
}
