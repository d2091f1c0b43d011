//! [`Progress`]: how long the log has been waiting for its disk.

use std::time::Duration;

use aqueduct_proto::time::Time;

#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The sequence number of the last queued write.
    queued: u64,
    /// Since when writes have been waiting without any of them completing.
    waiting_since: Option<Time>,
}

impl Progress {
    pub(super) fn on_queued(&mut self, number: u64, now: Time) {
        self.queued = number;
        self.waiting_since.get_or_insert(now);
    }

    /// Records that all writes up to this number are complete.
    pub(super) fn on_written(&mut self, number: u64, now: Time) {
        self.waiting_since = (number < self.queued).then_some(now);
    }

    /// Returns `None` while no write is waiting.
    pub(super) fn wait(&self, now: Time) -> Option<Duration> {
        self.waiting_since.map(|since| now - since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_is_always_busy_waits_only_since_its_last_completion() {
        let (mut progress, at) = (Progress::default(), Time::from_millis);
        progress.on_queued(1, at(0));
        progress.on_queued(2, at(40));
        assert_eq!(progress.wait(at(50)), Some(Duration::from_millis(50)));
        progress.on_written(1, at(60));
        assert_eq!(progress.wait(at(70)), Some(Duration::from_millis(10)));
        progress.on_written(2, at(80));
        assert_eq!(progress.wait(at(9_000)), None);
    }
}
