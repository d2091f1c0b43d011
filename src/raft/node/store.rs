//! [`Store`]: a node's replicated state, with the state in memory and its snapshot on disk.
//!
//! It applies commands and handles snapshots on blocking threads, so that the application's code
//! cannot delay heartbeats. Queries run on the application's own threads.

mod aside;
mod audited;
mod lock;

use std::fs::File;
use std::io::{self, Read, Seek};
use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::{Mutex, OwnedMappedMutexGuard, OwnedMutexGuard, watch};

pub(super) use self::aside::ASIDE;
use self::audited::Auditor;
use self::lock::lock_while_polled;
use super::backup::Backup;
use super::config::NodeConfig;
use super::entry::{self, Entry, Payload, Stage};
use super::format::Format;
use super::state::State;
use crate::files::durable::DiskFailure;
use crate::files::snapshots::SnapshotDir;
use crate::local::BasicTypes;
use crate::local::replicated::{Adapter, Replicated, run_blocking};
use crate::log::RedbLog;
use crate::machine::audit::Audit;
use crate::types::NetTypes;
use crate::types::applied::Applied;
use crate::types::leader_mode::LeaderId;
use crate::wire::META_BYTES_MAX;

openraft::declare_raft_types!(pub(super) Types: D = Payload, R = entry::Outcome, LeaderId = LeaderId, Payload = Payload);

impl NetTypes for Types {
    type Machine = Adapter<Arc<Store>>;
}

impl BasicTypes for Types {
    type Store = Arc<Store>;
}

pub(super) type StateGuard = OwnedMappedMutexGuard<Option<State>, State>;

pub(super) struct Store {
    /// It is `None` once the state machine has failed, so that a half-applied command is never seen.
    state: Arc<Mutex<Option<State>>>,
    auditor: Auditor,
    files: Arc<SnapshotDir>,
    /// The directory of the states that were set aside.
    aside: PathBuf,
    pub(super) format: Format,
    /// The stage of `state`.
    pub(super) stage: watch::Sender<Stage>,
    pub(super) received_bytes_max: u64,
    /// Its file lock keeps a restarted node out for as long as a thread may publish a snapshot.
    pub(super) log: RedbLog<Types>,
}

impl Store {
    pub(super) fn new(
        config: &NodeConfig,
        format: Format,
        (log, files): (RedbLog<Types>, SnapshotDir),
        state: State,
        audit: Audit,
    ) -> Self {
        files.on_found(state.applied.index());
        let auditor = Auditor::new(audit, state.applied.index());
        Store {
            stage: watch::Sender::new(state.stage),
            state: Arc::new(Mutex::new(Some(state))),
            auditor,
            files: Arc::new(files),
            aside: config.directory.join(ASIDE),
            format,
            received_bytes_max: config.snapshot_bytes_max,
            log,
        }
    }

    pub(super) async fn state(&self) -> io::Result<StateGuard> {
        let state = OwnedMutexGuard::try_map(lock_while_polled(&self.state).await, Option::as_mut);
        state.map_err(|_| has_failed())
    }

    fn apply_all(&self, entries: Vec<Entry>) -> io::Result<Vec<entry::Outcome>> {
        let mut slot = self.state.blocking_lock();
        let mut state = slot.take().ok_or_else(has_failed)?;
        let mut sampler = self.auditor.sampler();
        let apply = |entry| {
            let outcome = state
                .apply(&self.format.versions, entry)
                .map_err(io::Error::other)?;
            sampler.on_applied(state.applied.index(), &*state.machine);
            Ok(outcome)
        };
        let outcomes = entries.into_iter().map(apply).collect::<io::Result<_>>()?;
        self.put(&mut slot, state);
        Ok(outcomes)
    }

    fn put(&self, slot: &mut Option<State>, state: State) {
        let stage = state.stage;
        *slot = Some(state);
        if self
            .stage
            .send_if_modified(|it| std::mem::replace(it, stage) != stage)
            && stage.version() > 0
        {
            tracing::info!(version = stage.version(), "the state is upgraded");
        }
    }

    /// Returns a backup of the state. This blocks.
    pub(super) fn backup(&self, founding_id: Option<u128>) -> io::Result<Backup> {
        let (name, schema) = (self.format.versions.name, self.log.schema());
        Ok(Backup::new(
            self.copy()?,
            name,
            schema.unwrap_or_default(),
            founding_id,
        ))
    }

    /// Copies the state. This blocks.
    pub(super) fn copy(&self) -> io::Result<State> {
        self.state.blocking_lock().clone().ok_or_else(has_failed)
    }
}

impl Replicated for Arc<Store> {
    type Entry = Entry;
    type Reply = entry::Outcome;
    type Frozen = State;
    type Loaded = State;

    async fn applied(&self) -> io::Result<Applied> {
        Ok(self.state().await?.applied.clone())
    }

    async fn apply(&self, entries: Vec<Entry>) -> io::Result<Vec<entry::Outcome>> {
        let store = self.clone();
        run_blocking(move || store.apply_all(entries)).await
    }

    fn freeze(&self) -> io::Result<State> {
        self.copy()
    }

    fn write_snapshot(&self, state: State, to: &File) -> io::Result<Applied> {
        let applied = state.applied.clone();
        let failed = |error| format!("cannot take a snapshot, but the log is intact: {error}");
        let written = self.format.write(state, to);
        written
            .map(|()| applied)
            .map_err(|it| io::Error::other(failed(it)))
    }

    fn snapshot_position(&self, from: &File) -> io::Result<Applied> {
        Ok(self
            .format
            .head(&read(from, META_BYTES_MAX as u64)?)?
            .applied)
    }

    fn set_aside(&self) -> io::Result<()> {
        let failed = |it| io::Error::other(format!("cannot set its own state aside: {it}"));
        aside::keep(self).map_err(failed)
    }

    fn read_snapshot(&self, from: &File) -> io::Result<(u64, State)> {
        let (bytes, max) = (from.metadata()?.len(), self.received_bytes_max);
        if bytes > max {
            let why = format!("it has {bytes} bytes, and `snapshot_bytes_max` is {max}");
            return Err(io::Error::other(why));
        }
        let state = self.format.decode(self.format.verify(&read(from, max)?)?)?;
        Ok((state.applied.index(), state))
    }

    fn install(&self, state: State) -> io::Result<()> {
        let mut slot = self.state.blocking_lock();
        self.auditor.on_replaced(state.applied.index());
        self.put(&mut slot, state);
        Ok(())
    }

    fn files(&self) -> &Arc<SnapshotDir> {
        &self.files
    }

    /// The state's size is known only from its last snapshot.
    fn state_bytes(&self) -> u64 {
        self.files.current_bytes()
    }

    fn disk_failure(&self) -> DiskFailure {
        self.log.disk_failure()
    }
}

/// Reads up to `bytes_max` from the start of a file.
pub(super) fn read(mut file: &File, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.take(bytes_max).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn has_failed() -> io::Error {
    io::Error::other("the state machine has failed")
}
