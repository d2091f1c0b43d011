//! Tracks the size in bytes of a log's entries, with a granularity of 64 KiB.

use std::collections::VecDeque;

const STEP_BYTES: u64 = 64 << 10;

#[derive(Debug, Default)]
pub(super) struct Sizes {
    /// Checkpoints, each with an entry's index and the total size of the entries before that index.
    /// The first checkpoint is at or before the start of the log.
    steps: VecDeque<(u64, u64)>,
    total: u64,
}

impl Sizes {
    pub(super) fn push(&mut self, index: u64, bytes: usize) {
        let last = self.steps.back();
        if last.is_none_or(|(_, before)| self.total - before >= STEP_BYTES) {
            self.steps.push_back((index, self.total));
        }
        self.total += u64::try_from(bytes).unwrap_or(0);
    }

    /// Removes the entries from `since` on.
    pub(super) fn truncate(&mut self, since: u64) {
        while let Some((_, before)) = self.steps.back().filter(|(index, _)| *index >= since) {
            self.total = *before;
            self.steps.pop_back();
        }
    }

    /// Removes the entries below `until`.
    pub(super) fn purge(&mut self, until: u64) {
        while self.steps.get(1).is_some_and(|(index, _)| *index <= until) {
            self.steps.pop_front();
        }
    }

    /// Returns the size of the entries from `index` on, rounded up.
    pub(super) fn bytes_from(&self, index: u64) -> u64 {
        let after = self.steps.partition_point(|(first, _)| *first <= index);
        let step = self.steps.get(after.saturating_sub(1));
        step.map_or(0, |(_, before)| self.total - before)
    }

    /// Returns the first index from which the entries take at most `bytes`, if there is one.
    pub(super) fn first_within(&self, bytes: u64) -> Option<u64> {
        let at = (self.steps).partition_point(|(_, before)| self.total - before > bytes);
        self.steps.get(at).map(|(index, _)| *index)
    }
}

#[cfg(test)]
mod tests {
    use super::Sizes;

    #[test]
    fn log_byte_count_tracks_appends_truncations_and_purges() {
        let mut sizes = Sizes::default();
        (10..20).for_each(|index| sizes.push(index, 100_000));
        assert_eq!(
            [0, 10, 17].map(|at| sizes.bytes_from(at)),
            [1_000_000, 1_000_000, 300_000]
        );
        assert_eq!(
            [0, 350_000].map(|max| sizes.first_within(max)),
            [None, Some(17)]
        );
        sizes.truncate(18);
        sizes.purge(15);
        assert_eq!(
            (sizes.bytes_from(0), sizes.first_within(u64::MAX)),
            (300_000, Some(15))
        );
        (18..10_018).for_each(|index| sizes.push(index, 100));
        assert_eq!(sizes.bytes_from(0), 1_300_000);
        assert!(sizes.steps.len() < 25);
    }
}
