//! Opens a [`KvStore`] from its state file, or from its snapshot if that is newer.

use std::io::Seek;
use std::path::Path;
use std::sync::{Arc, Mutex};

use aqueduct_raft::PeerIdentity;
use aqueduct_raft::internal::{SnapshotDir, create_directory, is_intact};
use redb::StorageBackend;
use tokio::sync::{Notify, watch};

use super::{Current, KvStore, Shared, read_engine};
use crate::disk::{Disk, StoreError};
use crate::events::EventLog;
use crate::limits::Limits;
use crate::snapshot::{read_snapshot, read_snapshot_head};
use crate::state::StateMachine;

impl KvStore {
    /// Opens or creates the store in a directory.
    ///
    /// # Errors
    /// [`StoreError`] if the data is corrupt or belongs to another node.
    #[doc(hidden)]
    pub fn open(
        directory: impl AsRef<Path>,
        owner: &PeerIdentity,
        limits: Limits,
    ) -> Result<Self, StoreError> {
        let directory = directory.as_ref();
        create_directory(directory)?;
        // Open the database before cleaning up temporary files. Opening fails if another process
        // uses the directory, which protects that process's temporary files.
        let disk = Disk::open(&directory.join("state.redb"))?;
        KvStore::on(disk, directory, owner, limits)
    }

    /// Like [`KvStore::open`], with the state on a custom redb backend. The directory holds only
    /// this store's snapshots.
    ///
    /// # Errors
    /// As [`KvStore::open`].
    #[doc(hidden)]
    pub fn open_backend(
        backend: impl StorageBackend,
        directory: impl AsRef<Path>,
        owner: &PeerIdentity,
        limits: Limits,
    ) -> Result<Self, StoreError> {
        create_directory(directory.as_ref())?;
        KvStore::on(
            Disk::open_backend(backend)?,
            directory.as_ref(),
            owner,
            limits,
        )
    }

    fn on(
        disk: Disk,
        directory: &Path,
        owner: &PeerIdentity,
        limits: Limits,
    ) -> Result<Self, StoreError> {
        let mut state = disk.state(owner, &limits)?;
        let files = Arc::new(SnapshotDir::open(directory, disk.failure.clone())?);
        if let Some(newer) = newer_snapshot(&files, &state)? {
            // Keep the state file as it is if this build cannot use the snapshot.
            read_engine(newer.engine())?;
            disk.replace(&newer)?;
            state = newer;
        }
        let engine = read_engine(state.engine())?;
        let (applied, _) = watch::channel(state.applied().index);
        let rev = state.applied().index;
        let mut current = Current::new(state, engine);
        if let Some(summary) = disk.summary(rev)? {
            current.events = EventLog::resume(rev, summary);
        }
        let shared = Arc::new(Shared {
            limits,
            state: Mutex::new(current),
            failure: disk.failure.clone(),
            disk: Mutex::new(disk),
            files,
            applied,
            users: watch::Sender::new(()),
            watchers: Arc::default(),
            earlier_deadline: Notify::new(),
        });
        let _in_use = Some(shared.users.subscribe());
        Ok(KvStore { shared, _in_use })
    }
}

/// Loads the snapshot if it is newer than the state, as after a crash during its installation.
///
/// A corrupt snapshot is removed, and the stored state is used instead. The node later checks that
/// the log continues from that state.
fn newer_snapshot(
    files: &SnapshotDir,
    state: &StateMachine,
) -> Result<Option<StateMachine>, StoreError> {
    let Some(mut file) = files.current()? else {
        return Ok(None);
    };
    if !is_intact(&mut file)? {
        tracing::warn!("removed a corrupt snapshot");
        files.discard()?;
        return Ok(None);
    }
    let (applied, _) = read_snapshot_head(&mut file, state.limits())?;
    files.on_found(applied.index);
    if applied.index <= state.applied().index {
        return Ok(None);
    }
    file.rewind()?;
    Ok(Some(read_snapshot(&mut file, state.limits())?))
}
