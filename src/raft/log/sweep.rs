//! Removes purged entries from the file incrementally.
//!
//! redb reads each entry that it removes, and openraft sends no heartbeats during a purge. Removing
//! 256 MiB in one transaction takes longer than an election timeout. A purge therefore records its
//! end index, which is enough for readers and a restarted node to skip the purged entries. The
//! purge and each later append then remove some of those entries. This process is called a sweep,
//! and continues after a restart. Truncation, in contrast, must remove entries at once.
//!
//! Invariant: while a sweep is unfinished, an append removes more than it adds.

use redb::{ReadableTable, StorageError, Table};

/// Each step of deleting purged entries removes as many bytes as were just appended, plus this
/// many. Removing this many takes a few milliseconds.
const STEP_BYTES: usize = 1 << 20;
/// When limiting the work of one deletion step, a smaller entry counts as this many bytes.
const ENTRY_BYTES_MIN: usize = 1 << 10;

/// The range of purged entries that may still be in the file.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    until: Option<u64>,
}

impl Sweep {
    /// Starts deleting the purged entries below `until` from the file, in small steps.
    pub(super) fn below(until: u64) -> Self {
        Sweep { until: Some(until) }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.until.is_none()
    }

    /// Removes `STEP_BYTES` of purged entries, plus the total of the `appended` entry lengths.
    pub(super) fn step(
        &mut self,
        log: &mut Table<'_, u64, &'static [u8]>,
        appended: impl IntoIterator<Item = usize>,
    ) -> Result<(), StorageError> {
        let Some(until) = self.until else {
            return Ok(());
        };
        let weight = |len: usize| len.max(ENTRY_BYTES_MIN);
        let mut budget = STEP_BYTES + appended.into_iter().map(weight).sum::<usize>();
        let mut end = until;
        for entry in log.range(..until)? {
            let (index, sealed) = entry?;
            budget = budget.saturating_sub(weight(sealed.value().len()));
            if budget == 0 {
                end = index.value() + 1;
                break;
            }
        }
        self.until = (end < until).then_some(until);
        log.retain_in(..end, |_, _| false)
    }
}
