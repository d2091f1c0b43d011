//! Purged entries leave the file by degrees.
//!
//! To remove an entry redb reads it, and openraft sends no heartbeat while it waits for a purge: 256 MiB in one transaction took
//! longer than an election timeout. So a purge notes how far it goes, which is all that readers and the next start look at,
//! and it and the appends after it each remove a share, also after a restart. What a follower truncates must go at once.
//!
//! Invariant: while a sweep is unfinished, an append removes more than it adds.

use redb::{ReadableTable, StorageError, Table};

/// Bytes that a step removes beyond those that were appended: some milliseconds of work.
const STEP_BYTES: usize = 1 << 20;
/// Bytes for which a shorter entry counts.
const ENTRY_BYTES_MIN: usize = 1 << 10;

/// What is purged, and perhaps still in the file.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    until: Option<u64>,
}

impl Sweep {
    /// The entries below `until` are purged.
    pub(super) fn below(until: u64) -> Self {
        Sweep { until: Some(until) }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.until.is_none()
    }

    /// Removes a share, and as much as entries of these lengths take.
    pub(super) fn step(
        &mut self,
        log: &mut Table<'_, u64, &'static [u8]>,
        appended: impl IntoIterator<Item = usize>,
    ) -> Result<(), StorageError> {
        let Some(until) = self.until else {
            return Ok(());
        };
        let weight = |len: usize| len.max(ENTRY_BYTES_MIN);
        let mut share = STEP_BYTES + appended.into_iter().map(weight).sum::<usize>();
        let mut end = until;
        for entry in log.range(..until)? {
            let (index, sealed) = entry?;
            share = share.saturating_sub(weight(sealed.value().len()));
            if share == 0 {
                end = index.value() + 1;
                break;
            }
        }
        self.until = (end < until).then_some(until);
        log.retain_in::<u64, _>(..end, |_, _| false)
    }
}
