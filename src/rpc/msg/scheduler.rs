//! Schedules handlers so that no connection can starve the others.
//!
//! Each running handler occupies one of a fixed number of slots. A connection may start another
//! handler only while it occupies fewer slots than are free. One busy connection thus gets half of
//! the slots, and a second gets half of the rest. This leaves room for new connections without
//! knowing their number (dynamic thresholds, Choudhury and Hahne 1998). Queued calls are served
//! round-robin. On overflow, the longest queue loses its newest call.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The jobs of all connections, which compete for a fixed number of handler slots.
#[derive(Debug)]
pub(super) struct Scheduler<J> {
    slots: usize,
    running: usize,
    waiting_max: usize,
    waiting: usize,
    /// The connections that have running or queued jobs.
    queues: BTreeMap<u64, Queue<J>>,
    /// The connections that have queued jobs, in round-robin order and without duplicates.
    round_robin: VecDeque<u64>,
    /// The same connections, each after the length of its queue, so that a refusal needs no search.
    by_length: BTreeSet<(usize, u64)>,
}

#[derive(Debug)]
struct Queue<J> {
    running: usize,
    jobs: VecDeque<J>,
}

impl<J> Scheduler<J> {
    pub(super) fn new(slots: usize, waiting_max: usize) -> Self {
        Scheduler {
            slots: slots.max(1),
            running: 0,
            waiting_max,
            waiting: 0,
            queues: BTreeMap::new(),
            round_robin: VecDeque::new(),
            by_length: BTreeSet::new(),
        }
    }

    /// Queues a job for a connection. Call [`Scheduler::begin`] next, and then [`Scheduler::trim`].
    pub(super) fn push(&mut self, connection: u64, job: J) {
        let queue = self.queues.entry(connection).or_insert_with(|| Queue {
            running: 0,
            jobs: VecDeque::new(),
        });
        if queue.jobs.is_empty() {
            self.round_robin.push_back(connection);
        }
        self.by_length.remove(&(queue.jobs.len(), connection));
        queue.jobs.push_back(job);
        self.by_length.insert((queue.jobs.len(), connection));
        self.waiting += 1;
    }

    /// Returns the next job that may run, with its connection. The job holds a slot until
    /// [`Scheduler::end`]. Call this until it returns `None` whenever a job is added or ends.
    pub(super) fn begin(&mut self) -> Option<(u64, J)> {
        let free = self.slots - self.running;
        if free == 0 {
            return None;
        }
        let may_begin = |connection: &u64| {
            self.queues
                .get(connection)
                .is_some_and(|queue| queue.running < free)
        };
        let at = self.round_robin.iter().position(may_begin)?;
        let connection = self.round_robin.remove(at)?;
        let queue = self.queues.get_mut(&connection)?;
        self.by_length.remove(&(queue.jobs.len(), connection));
        let job = queue.jobs.pop_front()?;
        queue.running += 1;
        if !queue.jobs.is_empty() {
            self.by_length.insert((queue.jobs.len(), connection));
            self.round_robin.push_back(connection);
        }
        self.running += 1;
        self.waiting -= 1;
        Some((connection, job))
    }

    /// Frees the slot of a connection's finished job.
    pub(super) fn end(&mut self, connection: u64) {
        self.running -= 1;
        if let Some(queue) = self.queues.get_mut(&connection) {
            queue.running -= 1;
            if queue.running == 0 && queue.jobs.is_empty() {
                self.queues.remove(&connection);
            }
        }
    }

    /// If too many jobs are queued, removes and returns the newest job of the longest queue.
    pub(super) fn trim(&mut self) -> Option<J> {
        if self.waiting <= self.waiting_max {
            return None;
        }
        let (_, connection) = self.by_length.pop_last()?;
        let queue = self.queues.get_mut(&connection)?;
        let job = queue.jobs.pop_back()?;
        self.waiting -= 1;
        if !queue.jobs.is_empty() {
            self.by_length.insert((queue.jobs.len(), connection));
            return Some(job);
        }
        if let Some(at) = self.round_robin.iter().rposition(|it| *it == connection) {
            self.round_robin.remove(at);
        }
        if queue.running == 0 {
            self.queues.remove(&connection);
        }
        Some(job)
    }

    /// Removes and returns all queued jobs.
    pub(super) fn clear(&mut self) -> Vec<J> {
        self.round_robin.clear();
        self.by_length.clear();
        self.waiting = 0;
        let jobs = self
            .queues
            .values_mut()
            .flat_map(|queue| queue.jobs.drain(..));
        jobs.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Submits a job as a driver does. Returns the job that started and the job that was rejected.
    fn submit(
        scheduler: &mut Scheduler<u32>,
        connection: u64,
        job: u32,
    ) -> (Option<u32>, Option<u32>) {
        scheduler.push(connection, job);
        let begun = scheduler.begin().map(|(_, job)| job);
        (begun, scheduler.trim())
    }

    #[test]
    fn busy_connections_leave_workers_free_for_new_connections() {
        let mut scheduler = Scheduler::new(64, 1_000);
        for (connection, limit) in [(1, 32), (2, 16), (3, 8), (4, 4), (5, 2), (6, 1)] {
            let begun = (0..100).filter(|job| submit(&mut scheduler, connection, *job).0.is_some());
            assert_eq!(begun.count(), limit, "connection {connection}");
        }
        assert_eq!(submit(&mut scheduler, 7, 0).0, Some(0));
        // With one or two slots, a connection runs one job at a time.
        for slots in [1, 2] {
            let mut scheduler = Scheduler::new(slots, 1_000);
            assert_eq!(submit(&mut scheduler, 1, 7), (Some(7), None));
            assert_eq!(submit(&mut scheduler, 1, 8), (None, None));
        }
    }

    /// Both connections have a queued job. When a running job of the first connection ends, the
    /// scheduler must start at least one of the queued jobs.
    #[test]
    fn finished_job_lets_queued_jobs_start() {
        let mut scheduler = Scheduler::new(5, 1_000);
        for (connection, job) in [(1, 10), (1, 11), (2, 20), (2, 21), (1, 12), (2, 22)] {
            submit(&mut scheduler, connection, job);
        }
        scheduler.end(1);
        let begun: Vec<u32> = std::iter::from_fn(|| scheduler.begin())
            .map(|(_, job)| job)
            .collect();
        println!("{begun:?}");
        assert!(!begun.is_empty() && scheduler.begin().is_none());
    }

    #[test]
    fn jobs_run_round_robin_and_overflow_trims_longest_queue() {
        let mut scheduler = Scheduler::new(1, 4);
        submit(&mut scheduler, 1, 0);
        for job in 10..14 {
            assert_eq!(submit(&mut scheduler, 1, job), (None, None));
        }
        assert_eq!(submit(&mut scheduler, 1, 14), (None, Some(14)));
        // Jobs of a second connection displace the newest jobs of the first.
        assert_eq!(submit(&mut scheduler, 2, 20), (None, Some(13)));
        assert_eq!(submit(&mut scheduler, 2, 21), (None, Some(12)));
        let mut order = Vec::new();
        let mut runs = 1;
        while let Some((connection, job)) = {
            scheduler.end(runs);
            scheduler.begin()
        } {
            order.push(job);
            runs = connection;
        }
        assert_eq!(order, [10, 20, 11, 21]);
        assert!(
            scheduler.queues.is_empty()
                && scheduler.round_robin.is_empty()
                && scheduler.by_length.is_empty()
                && scheduler.waiting == 0
        );
    }

    /// A search of the connections for each job would take billions of steps.
    #[test]
    fn refusal_does_not_search_the_connections() {
        aqueduct_testkit::wait::with_watchdog(|| {
            let mut scheduler = Scheduler::new(1, 50_000);
            for job in 0..100_000 {
                let (_, refused) = submit(&mut scheduler, job.into(), job);
                assert_eq!(refused, (job > 50_000).then_some(job));
            }
        });
    }
}
