//! Connects the store to its [`Audit`]: takes checksums of the state, and checks its replay.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aqueduct_net::system_clock;
use openraft::RaftLogReader;

use super::{Store, has_failed};
use crate::local::replicated::{Replicated, run_blocking};
use crate::machine::Machine;
use crate::machine::audit::{Audit, Sample, Sampler, Split};
use crate::node::entry::Entry;

/// The longest time for which the clone for a checksum may hold up reads and writes.
const PAUSE_MAX: Duration = Duration::from_secs(1);

pub(super) struct Auditor {
    /// Lock it after the state, and only on a blocking thread.
    sampler: Mutex<Sampler>,
    /// Lock it last.
    audit: Mutex<Audit>,
}

impl Auditor {
    pub(super) fn new(audit: Audit, index: u64) -> Self {
        Auditor {
            sampler: Mutex::new(Sampler::new(index, PAUSE_MAX, system_clock::boot)),
            audit: Mutex::new(audit),
        }
    }

    pub(super) fn sampler(&self) -> MutexGuard<'_, Sampler> {
        self.sampler.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn audit(&self) -> MutexGuard<'_, Audit> {
        self.audit.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forgets the samples and checksums of the old state. The caller holds the state's lock.
    pub(super) fn on_replaced(&self, index: u64) {
        let mut sampler = self.sampler();
        sampler.on_replaced(index);
        self.audit().on_replaced();
    }
}

impl Store {
    pub(in crate::node) fn audit(&self) -> MutexGuard<'_, Audit> {
        self.auditor.audit()
    }

    /// Stores what has changed in the audit.
    pub(in crate::node) async fn save_audit(&self, is_last: bool) -> io::Result<()> {
        let unsaved = self.audit().unsaved(is_last);
        match unsaved {
            Some(unsaved) => self.log.save_checksum(unsaved).await,
            None => Ok(()),
        }
    }

    /// Replays the log up to the last run's checksum, before Raft starts. Returns the index of that
    /// entry if the state differs. `is_comparable` says whether a version's type still has the same values.
    pub(in crate::node) async fn check_replay(
        self: &Arc<Self>,
        is_comparable: impl FnOnce(usize) -> bool,
    ) -> io::Result<Option<u64>> {
        let mut applied = self.state().await?.applied.index();
        let Some(index) = self.audit().earlier_index().filter(|it| *it >= applied) else {
            return Ok(None);
        };
        // A log that has no entry applied begins at the index 0.
        let mut next = self.state().await?.applied.last.map_or(0, |_| applied + 1);
        while applied < index {
            let entries = self.entries(next, index).await?;
            next += entries.len() as u64;
            applied = next - 1;
            self.apply(entries).await?;
        }
        let (state, store) = (self.state().await?, self.clone());
        if !is_comparable(state.stage.version()) {
            return Ok(None);
        }
        let check = move || Ok(store.audit().check_replay(&*state.machine));
        Ok((!run_blocking(check).await?).then_some(index))
    }

    /// Takes the checksum of the sample that `take` returns, if it returns one.
    pub(in crate::node) async fn take_checksum(
        self: &Arc<Self>,
        take: fn(&mut Sampler, u64, &dyn Machine) -> Option<Sample>,
    ) -> io::Result<()> {
        let store = self.clone();
        run_blocking(move || {
            let slot = store.state.blocking_lock();
            let state = slot.as_ref().ok_or_else(has_failed)?;
            let sample = take(
                &mut store.auditor.sampler(),
                state.applied.index(),
                &*state.machine,
            );
            drop(slot);
            if let Some(checked) = sample.map(Sample::check) {
                let mut sampler = store.auditor.sampler();
                if let Some(checksum) = sampler.on_checked(checked) {
                    store.audit().record(checksum);
                }
            }
            Ok(())
        })
        .await
    }

    /// On the leader, compares the checksums of these members, and returns the result.
    pub(in crate::node) async fn compare(
        self: &Arc<Self>,
        members: &BTreeSet<u64>,
    ) -> io::Result<Split> {
        let mut split = self.audit().compare(members);
        if self.audit().is_news(&split) {
            let store = self.clone();
            split = run_blocking(move || {
                if !Audit::varies(&*store.copy()?.machine) {
                    return Ok(split);
                }
                store.auditor.sampler().on_varied();
                store.audit().forget_own();
                Ok(Split::default())
            })
            .await?;
        }
        self.audit().adopt(split.clone());
        Ok(split)
    }

    /// Reads some entries from `first` on, and none after `last`.
    async fn entries(&self, first: u64, last: u64) -> io::Result<Vec<Entry>> {
        let mut log = self.log.clone();
        let entries = log.limited_get_log_entries(first, last + 1).await?;
        match entries.first().is_some_and(|it| it.log_id.index == first) {
            true => Ok(entries),
            false => Err(io::Error::other(format!("the log lacks entry {first}"))),
        }
    }
}
