//! Connects the store to its [`Audit`]: takes checksums, and gives and takes copies of the state.

use std::fs::File;
use std::io::{self, Seek};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aqueduct_net::system_clock;
use bytes::Bytes;
use openraft::RaftLogReader;
use tokio::sync::watch;

use super::{Store, has_failed};
use crate::local::replicated::{Replicated, run_blocking};
use crate::machine::Machine;
use crate::machine::audit::{Audit, Checksum, Digest, Sample, Sampler};
use crate::node::entry::Entry;
use crate::node::state::State;

/// The longest time for which the clone for a checksum may hold up reads and writes.
const PAUSE_MAX: Duration = Duration::from_secs(1);

pub(super) struct Auditor {
    /// Lock it after the state, and only on a blocking thread.
    sampler: Mutex<Sampler>,
    audit: watch::Sender<Audit>,
}

impl Auditor {
    pub(super) fn new(audit: Audit, index: u64) -> Self {
        Auditor {
            sampler: Mutex::new(Sampler::new(index, PAUSE_MAX, system_clock::boot)),
            audit: watch::Sender::new(audit),
        }
    }

    pub(super) fn sampler(&self) -> MutexGuard<'_, Sampler> {
        self.sampler.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forgets the samples and checksums of the old state. The caller holds the state's lock.
    pub(super) fn on_replaced(&self, index: u64) {
        let mut sampler = self.sampler();
        sampler.on_replaced(index);
        self.audit.send_modify(Audit::on_replaced);
    }
}

impl Store {
    /// Reads or changes the audit.
    pub(in crate::node) fn audit<T>(&self, work: impl FnOnce(&mut Audit) -> T) -> T {
        let mut result = None;
        self.auditor.audit.send_if_modified(|audit| {
            let before = audit.doubt();
            result = Some(work(audit));
            audit.doubt() != before
        });
        result.expect("the closure has run")
    }

    /// Returns the entry after which the state differed, while it must answer nothing.
    pub(in crate::node) fn doubt(&self) -> Option<u64> {
        self.auditor.audit.borrow().doubt()
    }

    /// Waits until the state is not in doubt.
    pub(in crate::node) async fn trusted(&self) {
        let mut audit = self.auditor.audit.subscribe();
        drop(audit.wait_for(|it| it.doubt().is_none()).await);
    }

    /// Stores what has changed in the audit.
    pub(in crate::node) async fn save_audit(&self, is_last: bool) -> io::Result<()> {
        match self.audit(|it| it.unsaved(is_last)) {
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
        let Some(index) = self
            .audit(|it| it.earlier_index())
            .filter(|it| *it >= applied)
        else {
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
        let check = move || Ok(store.audit(|it| it.check_replay(&*state.machine)));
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
                    store.audit(|it| it.record(checksum));
                }
            }
            Ok(())
        })
        .await
    }

    /// Returns whether the state's checksum [varies](Audit::varies).
    pub(in crate::node) async fn varies(self: &Arc<Self>) -> io::Result<bool> {
        let store = self.clone();
        run_blocking(move || Ok(Audit::varies(&*store.copy()?.machine))).await
    }

    /// Takes a snapshot for another member, and returns it with the state's digest. This blocks.
    pub(in crate::node) fn give_copy(self: &Arc<Self>) -> io::Result<(Digest, File)> {
        let state = self.copy()?;
        let digest = state.machine.duplicate().digest();
        let file = self.save(state)?;
        Ok((digest.ok_or(io::ErrorKind::InvalidData)?, file))
    }

    /// Decodes another member's snapshot, and returns it with the checksum that it has here.
    pub(in crate::node) async fn read_copy(
        self: &Arc<Self>,
        bytes: Bytes,
    ) -> io::Result<(State, Checksum)> {
        let store = self.clone();
        run_blocking(move || {
            let state = store.format.decode(store.format.verify(&bytes)?)?;
            drop(bytes);
            let digest = state.machine.duplicate().digest();
            let checksum = (
                state.applied.index(),
                digest.ok_or(io::ErrorKind::InvalidData)?,
            );
            Ok((state, checksum))
        })
        .await
    }

    /// Replaces the state with a copy from an entry that this node has applied, and stores that.
    ///
    /// Raft does not notice, because the copy first applies the later entries too.
    pub(in crate::node) async fn take_copy(self: &Arc<Self>, mut copy: State) -> io::Result<()> {
        let mut own = self.state().await?;
        while copy.applied.index() < own.applied.index() {
            let entries = self.entries(copy.applied.index() + 1, own.applied.index());
            let (entries, store) = (entries.await?, self.clone());
            copy = run_blocking(move || {
                for entry in entries {
                    let applied = copy.apply(&store.format.versions, entry);
                    applied.map_err(io::Error::other)?;
                }
                Ok(copy)
            })
            .await?;
        }
        if copy.applied.last != own.applied.last {
            return Err(io::Error::other("the copy is from another history"));
        }
        let store = self.clone();
        run_blocking(move || {
            store.auditor.on_replaced(copy.applied.index());
            let old = std::mem::replace(&mut *own, copy);
            drop((own, old));
            store.save(store.copy()?).map(drop)
        })
        .await
    }

    /// Stores the state as it is, because a replay might give yet another one.
    pub(in crate::node) async fn keep_state(self: &Arc<Self>) -> io::Result<()> {
        let store = self.clone();
        run_blocking(move || store.save(store.copy()?).map(drop)).await
    }

    /// Makes this state the current snapshot, and returns the file. This blocks.
    fn save(self: &Arc<Self>, state: State) -> io::Result<File> {
        let unfinished = self.files.begin()?;
        let index = self.write_snapshot(state, &unfinished.file)?.index();
        self.files.publish_final(&unfinished, index)?;
        let mut file = self.files.duplicate(&unfinished)?;
        file.rewind().map(|()| file)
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
