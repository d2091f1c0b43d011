//! Schedules handlers so that no connection can starve the others.
//!
//! A connection may start a handler while it has fewer running than there are free slots. A single
//! connection thus gets half of the slots, and the next one half of the rest. This leaves room for
//! new connections without knowing their number (dynamic thresholds, Choudhury and Hahne 1998).
//! Queued calls are served round-robin. On overflow, the longest queue loses its newest call.

use std::collections::{BTreeMap, VecDeque};

/// The jobs of all connections, which compete for a fixed number of handler slots.
#[derive(Debug)]
pub(super) struct Fair<J> {
    places: usize,
    running: usize,
    waiting_max: usize,
    waiting: usize,
    /// The connections that have running or queued jobs.
    rows: BTreeMap<u64, Row<J>>,
    /// The connections that have queued jobs, in round-robin order and without duplicates.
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

    /// Queues a job for a connection. Call [`Fair::begin`] next, and then [`Fair::trim`].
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

    /// Returns the next job that may run, with its connection. The job holds a slot until
    /// [`Fair::end`]. Call this until it returns `None` whenever a job is added or ends.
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

    /// Frees the slot of a connection's finished job.
    pub(super) fn end(&mut self, of: u64) {
        self.running -= 1;
        if let Some(row) = self.rows.get_mut(&of) {
            row.running -= 1;
            if row.running == 0 && row.jobs.is_empty() {
                self.rows.remove(&of);
            }
        }
    }

    /// If too many jobs are queued, removes and returns the newest job of the longest queue.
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

    /// Removes and returns all queued jobs.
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

    /// Submits a job as a driver does. Returns the job that started and the job that was rejected.
    fn take(fair: &mut Fair<u32>, of: u64, job: u32) -> (Option<u32>, Option<u32>) {
        fair.push(of, job);
        let begun = fair.begin().map(|(_, job)| job);
        (begun, fair.trim())
    }

    #[test]
    fn busy_connections_leave_slots_for_new_ones() {
        let mut fair = Fair::new(64, 1_000);
        for (of, most) in [(1, 32), (2, 16), (3, 8), (4, 4), (5, 2), (6, 1)] {
            let begun = (0..100).filter(|job| take(&mut fair, of, *job).0.is_some());
            assert_eq!(begun.count(), most, "connection {of}");
        }
        assert_eq!(take(&mut fair, 7, 0).0, Some(0));
        // With one or two slots, a connection runs one job at a time.
        for places in [1, 2] {
            let mut fair = Fair::new(places, 1_000);
            assert_eq!(take(&mut fair, 1, 7), (Some(7), None));
            assert_eq!(take(&mut fair, 1, 8), (None, None));
        }
    }

    /// Both connections have a queued job. When a job of the first ends, the scheduler must start
    /// at least one of them.
    #[test]
    fn finished_job_lets_queued_jobs_start() {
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
    fn jobs_run_round_robin_and_overflow_trims_longest_queue() {
        let mut fair = Fair::new(1, 4);
        take(&mut fair, 1, 0);
        for job in 10..14 {
            assert_eq!(take(&mut fair, 1, job), (None, None));
        }
        assert_eq!(take(&mut fair, 1, 14), (None, Some(14)));
        // Jobs of a second connection displace the newest jobs of the first.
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
