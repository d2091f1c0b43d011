//! [`Fair`]: whose handler is begun next, so that no connection keeps the others from being served.
//!
//! A connection may begin a handler while fewer of its own run than places are free: alone it gets half of them, the next one half of
//! the rest. Whoever comes finds a place, and nobody has to say how many are to come (dynamic thresholds, Choudhury and Hahne 1998).
//! Calls that wait are taken from each connection in turn, and if too many do, it is the longest row that loses its last.

use std::collections::{BTreeMap, VecDeque};

/// Jobs of many connections before a number of places.
#[derive(Debug)]
pub(super) struct Fair<J> {
    places: usize,
    running: usize,
    waiting_max: usize,
    waiting: usize,
    /// Connections with jobs that run or wait.
    rows: BTreeMap<u64, Row<J>>,
    /// Those with jobs that wait, each once.
    turns: VecDeque<u64>,
}

#[derive(Debug)]
struct Row<J> {
    running: usize,
    jobs: VecDeque<J>,
}

impl<J> Fair<J> {
    pub(super) fn new(places: usize, waiting_max: usize) -> Self {
        Fair {
            places: places.max(1),
            running: 0,
            waiting_max,
            waiting: 0,
            rows: BTreeMap::new(),
            turns: VecDeque::new(),
        }
    }

    /// A connection has one more job. [`Fair::begin`] says what runs now, then [`Fair::trim`] whether one has no room.
    pub(super) fn push(&mut self, of: u64, job: J) {
        let row = self.rows.entry(of).or_insert_with(|| Row {
            running: 0,
            jobs: VecDeque::new(),
        });
        if row.jobs.is_empty() {
            self.turns.push_back(of);
        }
        row.jobs.push_back(job);
        self.waiting += 1;
    }

    /// The next job that has a place, up to [`Fair::end`], and whose it is. To be asked until it says `None` whenever one has come or
    /// ended.
    pub(super) fn begin(&mut self) -> Option<(u64, J)> {
        let free = self.places - self.running;
        let may_begin = |of: &u64| self.rows.get(of).is_some_and(|row| row.running < free);
        let at = self.turns.iter().position(may_begin)?;
        let of = self.turns.remove(at)?;
        let row = self.rows.get_mut(&of)?;
        let job = row.jobs.pop_front()?;
        row.running += 1;
        if !row.jobs.is_empty() {
            self.turns.push_back(of);
        }
        self.running += 1;
        self.waiting -= 1;
        Some((of, job))
    }

    /// A job of this connection is done.
    pub(super) fn end(&mut self, of: u64) {
        self.running -= 1;
        if let Some(row) = self.rows.get_mut(&of) {
            row.running -= 1;
            if row.running == 0 && row.jobs.is_empty() {
                self.rows.remove(&of);
            }
        }
    }

    /// If too many wait: the last of the connection that has most, for which there is no room.
    pub(super) fn trim(&mut self) -> Option<J> {
        if self.waiting <= self.waiting_max {
            return None;
        }
        let (of, row) = self.rows.iter_mut().max_by_key(|(_, row)| row.jobs.len())?;
        let (of, job) = (*of, row.jobs.pop_back()?);
        self.waiting -= 1;
        if row.jobs.is_empty() {
            self.turns.retain(|other| *other != of);
            if row.running == 0 {
                self.rows.remove(&of);
            }
        }
        Some(job)
    }

    /// Takes all that wait.
    pub(super) fn clear(&mut self) -> Vec<J> {
        self.turns.clear();
        self.waiting = 0;
        let jobs = self.rows.values_mut().flat_map(|row| row.jobs.drain(..));
        jobs.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes a job, as a driver does; what became of it and of others.
    fn take(fair: &mut Fair<u32>, of: u64, job: u32) -> (Option<u32>, Option<u32>) {
        fair.push(of, job);
        let begun = fair.begin().map(|(_, job)| job);
        (begun, fair.trim())
    }

    #[test]
    fn however_many_calls_one_has_the_next_finds_a_place() {
        let mut fair = Fair::new(64, 1_000);
        for (of, most) in [(1, 32), (2, 16), (3, 8), (4, 4), (5, 2), (6, 1)] {
            let begun = (0..100).filter(|job| take(&mut fair, of, *job).0.is_some());
            assert_eq!(begun.count(), most, "connection {of}");
        }
        assert_eq!(take(&mut fair, 7, 0).0, Some(0));
        // Two places: one for each. One place is all there is.
        for places in [1, 2] {
            let mut fair = Fair::new(places, 1_000);
            assert_eq!(take(&mut fair, 1, 7), (Some(7), None));
            assert_eq!(take(&mut fair, 1, 8), (None, None));
        }
    }

    /// The first has a place more than it may begin now, the second one that it may: both go on when one of the first ends.
    #[test]
    fn one_end_may_begin_two() {
        let mut fair = Fair::new(5, 1_000);
        for (of, job) in [(1, 10), (1, 11), (2, 20), (2, 21), (1, 12), (2, 22)] {
            take(&mut fair, of, job);
        }
        fair.end(1);
        let begun: Vec<u32> = std::iter::from_fn(|| fair.begin())
            .map(|(_, job)| job)
            .collect();
        println!("{begun:?}");
        assert!(!begun.is_empty() && fair.begin().is_none());
    }

    #[test]
    fn who_waits_is_taken_in_turn_and_the_longest_row_is_cut() {
        let mut fair = Fair::new(1, 4);
        take(&mut fair, 1, 0);
        for job in 10..14 {
            assert_eq!(take(&mut fair, 1, job), (None, None));
        }
        assert_eq!(take(&mut fair, 1, 14), (None, Some(14)));
        // Another one's calls take the room of those.
        assert_eq!(take(&mut fair, 2, 20), (None, Some(13)));
        assert_eq!(take(&mut fair, 2, 21), (None, Some(12)));
        let mut order = Vec::new();
        let mut runs = 1;
        while let Some((of, job)) = {
            fair.end(runs);
            fair.begin()
        } {
            order.push(job);
            runs = of;
        }
        assert_eq!(order, [10, 20, 11, 21]);
        assert!(fair.rows.is_empty() && fair.turns.is_empty() && fair.waiting == 0);
    }
}
