//! Writes the state to its file, and snapshots from that file.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::sync::{MutexGuard, PoisonError};

use aqueduct_raft::internal::{Applied, TempFile};

use super::{KvStore, Shared, read_engine};
use crate::disk::{Disk, StoreError, guarded};

/// The number of unsaved bytes at which changes are written to the state file as one batch.
const BATCH_BYTES: usize = 2 << 20;
/// Once this many bytes are unsaved, applying entries blocks until they are written, even if that
/// means waiting for a snapshot or compaction to release the state file.
const BACKLOG_BYTES_MAX: usize = 64 << 20;

impl Shared {
    /// Locks the database. To avoid deadlock, take this lock before `current`.
    pub(super) fn disk(&self) -> MutexGuard<'_, Disk> {
        self.disk.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn flush(&self, disk: &Disk, durable: bool) -> Result<(), StoreError> {
        let mut current = self.current();
        let changes = std::mem::take(&mut current.dirty).into_changes(&current.state);
        let (applied, engine) = (current.state.applied(), current.state.engine().clone());
        let events = durable.then(|| current.events.clone());
        drop(current);
        let summary = events.map(|events| events.into_summary());
        guarded(&self.failure, || {
            disk.save(&changes, applied, &engine, summary.as_ref())
        })
    }

    /// Writes a snapshot while entries continue to be applied.
    pub(super) fn write_snapshot(&self, to: &File) -> Result<Applied, StoreError> {
        // Sync most of the file without holding the database lock, so that the durable commit below
        // is short.
        let file = self.files.with_descriptor(|| self.disk().file())?;
        file.map_or(Ok(()), |file| file.sync_data())
            .map_err(redb::StorageError::Io)?;
        let copy = {
            let disk = self.disk();
            self.flush(&disk, true)?;
            disk.copy()?
        };
        let applied = read_engine(copy.engine())?;
        let bytes = copy.write(&self.limits, &mut BufWriter::new(to))?;
        self.disk().compact_if_sparse(bytes)?;
        Ok(applied)
    }

    /// Saves the state and closes its file, unless that is closed already.
    pub(super) fn close(&self) {
        let mut disk = self.disk();
        // Do not save after a panic, which may have left an entry half applied. Skipping the save
        // loses nothing, because the log has every entry.
        if disk.is_open()
            && !self.state.is_poisoned()
            && let Err(error) = self.flush(&disk, true)
        {
            self.failure.set(error);
        }
        disk.close();
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.close();
    }
}

impl KvStore {
    /// Writes the unsaved changes if they have reached the batch size. That runs on a blocking thread,
    /// so that a node with a hung disk still reports its status.
    pub(super) async fn flush_if_due(&self) -> io::Result<()> {
        let dirty_bytes = self.shared.current().dirty.bytes;
        let must_wait = dirty_bytes >= BACKLOG_BYTES_MAX;
        if dirty_bytes < BATCH_BYTES || (!must_wait && self.shared.disk.try_lock().is_err()) {
            return Ok(());
        }
        let shared = self.shared.clone();
        let flushed = tokio::task::spawn_blocking(move || shared.flush(&shared.disk(), false));
        flushed.await?.map_err(io::Error::other)
    }

    /// Writes `header` and a snapshot of the current state to a temporary file.
    pub(crate) async fn export(&self, header: Vec<u8>) -> Result<TempFile, String> {
        let export = move |shared: &Shared| {
            let copy = {
                let disk = shared.disk();
                shared.flush(&disk, false)?;
                disk.copy()?
            };
            let unfinished = shared.files.begin()?;
            let mut out = BufWriter::new(&unfinished.file);
            out.write_all(&header)?;
            copy.write(&shared.limits, &mut out)?;
            drop(out);
            Ok(unfinished)
        };
        let store = self.clone();
        let exporting = move || {
            let exported = store.shared.guarded(export);
            // The whole handle must move here, so that the store stays open until now.
            drop(store);
            exported
        };
        let exported = tokio::task::spawn_blocking(exporting).await;
        exported
            .map_err(io::Error::other)
            .flatten()
            .map_err(|error| error.to_string())
    }

    /// Ties the state to a Raft log, by recording the data directory ID that the log stores.
    /// Returns false if the state already has data and is tied to a different ID.
    pub(crate) fn bind(&self, directory: u128) -> Result<bool, StoreError> {
        let is_empty = self.applied_index() == 0;
        self.shared.disk().bind(directory, is_empty)
    }

    /// Returns false if the state has data, and is tied to another log than the one with this ID.
    pub(crate) fn belongs_to(&self, directory: Option<u128>) -> Result<bool, StoreError> {
        let bound = self.shared.disk().directory()?;
        Ok(self.applied_index() == 0 || bound.is_none() || bound == directory)
    }
}
