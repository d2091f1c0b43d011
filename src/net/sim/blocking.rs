//! [`JobTimer`]: for how much real time a host's blocking job has lasted at least.
//!
//! tokio reports only when a blocking thread starts or ends. Such a thread ends as soon as it is
//! idle, but one that has just finished its job may still take the next.

use std::time::Duration;

use tokio::time::Instant;

/// A run of the host's tasks may have started a job on such a thread. That never happens this many
/// times in a row, so further runs are those of tasks that talk to one long job.
const REUSES_MAX: u64 = 32;

/// The counts of a process that grow whenever one of its blocking jobs may have begun or ended.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Activity {
    /// The starts and ends of its blocking threads.
    pub(super) thread_events: usize,
    /// The runs of its tasks.
    pub(super) runs: u64,
}

pub(super) struct JobTimer {
    /// The activity at the last start or end of a thread.
    first: Activity,
    /// The runs since then, up to [`REUSES_MAX`].
    reuses: u64,
    since: Instant,
}

impl JobTimer {
    pub(super) fn new(first: Activity, since: Instant) -> Self {
        let reuses = 0;
        JobTimer {
            first,
            reuses,
            since,
        }
    }

    /// Returns the time since a job may last have begun or ended.
    pub(super) fn elapsed(&mut self, activity: Activity, now: Instant) -> Duration {
        if activity.thread_events != self.first.thread_events {
            *self = JobTimer::new(activity, now);
        }
        let reuses = (activity.runs - self.first.runs).min(REUSES_MAX);
        if reuses != self.reuses {
            (self.reuses, self.since) = (reuses, now);
        }
        now - self.since
    }
}
