//! [`Store`]: openraft's state machine, with the state in memory and its snapshot on disk.
//!
//! It applies commands and handles snapshots on blocking threads, so that the application's code
//! cannot delay heartbeats. Queries run on the application's own threads.

mod audited;
mod lock;

use std::fs::File;
use std::io::{self, Read, Seek};
use std::sync::Arc;

use openraft::storage::RaftStateMachine;
use openraft::{
    BasicNode, LogId, RaftSnapshotBuilder, Snapshot, SnapshotMeta, StorageError, StorageIOError,
    StoredMembership,
};
use portable_atomic::{AtomicU64, Ordering::Relaxed};
use tokio::sync::{Mutex, OwnedMappedMutexGuard, OwnedMutexGuard, watch};

pub(super) use self::audited::Auditor;
use self::lock::lock_while_polled;
use super::config::NodeConfig;
use super::entry::{self, Entry, Payload, Stage};
use super::format::Format;
use super::state::State;
use crate::applied::Applied;
use crate::durable::DiskFailure;
use crate::local::{BasicTypes, LocalStore};
use crate::log::RedbLog;
use crate::snapshots::{SnapshotDir, TempFile, Transfer};
use crate::wire::META_BYTES_MAX;

openraft::declare_raft_types!(pub(super) Types: D = Payload, R = entry::Outcome, Entry = Entry, SnapshotData = Transfer<State>);

impl BasicTypes for Types {}

type Outcome<T> = Result<T, StorageError<u64>>;
pub(super) type StateGuard = OwnedMappedMutexGuard<Option<State>, State>;

pub(super) struct Store {
    /// It is `None` once the state machine has failed, so that a half-applied command is never seen.
    state: Arc<Mutex<Option<State>>>,
    auditor: Auditor,
    files: Arc<SnapshotDir>,
    pub(super) format: Format,
    /// The stage of `state`.
    pub(super) stage: watch::Sender<Stage>,
    snapshot_bytes: AtomicU64,
    received_bytes_max: u64,
    /// Its file lock keeps a restarted node out for as long as a thread may publish a snapshot.
    pub(super) log: RedbLog<Types>,
}

impl Store {
    /// `snapshot_bytes` is the size of the snapshot that `state` came from, or 0.
    pub(super) fn new(
        config: &NodeConfig,
        format: Format,
        (log, files): (RedbLog<Types>, SnapshotDir),
        (state, snapshot_bytes): (State, usize),
        auditor: Auditor,
    ) -> Self {
        files.on_found(state.applied.index());
        Store {
            stage: watch::Sender::new(state.stage),
            state: Arc::new(Mutex::new(Some(state))),
            auditor,
            files: Arc::new(files),
            format,
            snapshot_bytes: AtomicU64::new(snapshot_bytes as u64),
            received_bytes_max: config.snapshot_bytes_max,
            log,
        }
    }

    pub(super) async fn state(&self) -> io::Result<StateGuard> {
        let state = OwnedMutexGuard::try_map(lock_while_polled(&self.state).await, Option::as_mut);
        state.map_err(|_| self.mismatch().map_or_else(has_failed, io::Error::other))
    }

    /// Runs `work` on a blocking thread. An error or a panic stops Raft.
    async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(Arc<Self>) -> io::Result<T> + Send + 'static,
    ) -> Outcome<T> {
        let store = Arc::clone(self);
        let done = tokio::task::spawn_blocking(|| work(store)).await;
        let failed =
            |it| io::Error::other(format!("the state machine's code did not return: {it}"));
        done.map_err(failed).flatten().map_err(fatal)
    }

    fn apply_all(&self, entries: Vec<Entry>) -> io::Result<Vec<entry::Outcome>> {
        let mut slot = self.state.blocking_lock();
        let mut state = slot.take().ok_or_else(has_failed)?;
        let mut audit = self.auditor.lock();
        let apply = |entry| {
            let outcome = state
                .apply(&self.format.versions, entry)
                .map_err(io::Error::other)?;
            self.auditor
                .on_applied(&mut audit, &state)
                .map(|()| outcome)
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
        {
            tracing::info!(version = stage.version(), "the state is upgraded");
        }
    }

    /// Copies the state. This blocks.
    pub(super) fn copy(&self) -> io::Result<State> {
        self.state.blocking_lock().clone().ok_or_else(has_failed)
    }

    fn build(&self, state: State) -> io::Result<Snapshot<Types>> {
        let (applied, unfinished) = (state.applied.clone(), self.files.begin()?);
        self.format
            .write(state, &unfinished.file)
            .map_err(|error| {
                io::Error::other(format!(
                    "cannot take a snapshot, but the log is intact: {error}"
                ))
            })?;
        self.publish(&unfinished, &applied)?;
        self.to_send(self.files.duplicate(&unfinished)?, applied)
    }

    fn receive(&self, unfinished: &TempFile) -> io::Result<State> {
        let (bytes, max) = (unfinished.file.metadata()?.len(), self.received_bytes_max);
        if bytes > max {
            let why = format!("it has {bytes} bytes, and `snapshot_bytes_max` is {max}");
            return Err(io::Error::other(why));
        }
        let bytes = read(&unfinished.file, max)?;
        let state = self.format.decode(self.format.verify(&bytes)?)?;
        self.publish(unfinished, &state.applied)?;
        Ok(state)
    }

    fn publish(&self, unfinished: &TempFile, applied: &Applied) -> io::Result<()> {
        self.snapshot_bytes
            .store(unfinished.file.metadata()?.len(), Relaxed);
        self.files.publish(unfinished, applied.index())
    }

    /// Returns the current snapshot. One that is lost or corrupt is built again.
    fn current(&self) -> io::Result<Option<Snapshot<Types>>> {
        if self.snapshot_bytes.load(Relaxed) == 0 {
            return Ok(None);
        }
        if let Some(file) = self.files.current()?.filter(|_| !self.files.is_corrupt())
            && let Ok(head) = self.format.head(&read(&file, META_BYTES_MAX as u64)?)
        {
            return self.to_send(file, head.applied).map(Some);
        }
        self.build(self.copy()?).map(Some)
    }

    fn to_send(&self, file: File, applied: Applied) -> io::Result<Snapshot<Types>> {
        Ok(Snapshot {
            meta: applied.into_meta(),
            snapshot: Box::new(Transfer::to_send(file, Arc::clone(&self.files))?),
        })
    }
}

impl LocalStore<Types> for Arc<Store> {
    /// The state's size is known only from its last snapshot.
    fn state_bytes(&self) -> u64 {
        self.snapshot_bytes()
    }

    fn snapshot_bytes(&self) -> u64 {
        self.snapshot_bytes.load(Relaxed)
    }

    fn disk_failure(&self) -> DiskFailure {
        self.log.disk_failure()
    }

    fn files(&self) -> Arc<SnapshotDir> {
        self.files.clone()
    }
}

impl RaftStateMachine<Types> for Arc<Store> {
    type SnapshotBuilder = Builder;

    async fn applied_state(
        &mut self,
    ) -> Outcome<(Option<LogId<u64>>, StoredMembership<u64, BasicNode>)> {
        let applied = self.state().await.map_err(fatal)?.applied.clone();
        Ok((applied.last, applied.members))
    }

    async fn apply<I>(&mut self, entries: I) -> Outcome<Vec<entry::Outcome>>
    where
        I: IntoIterator<Item = Entry> + Send,
    {
        let entries = Vec::from_iter(entries);
        let outcomes = self.run(|store| store.apply_all(entries)).await;
        self.save_mismatch().await;
        outcomes
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let state = self.run(|store| store.copy()).await;
        Builder {
            store: Arc::clone(self),
            state: Mutex::new(Some(state)),
        }
    }

    async fn begin_receiving_snapshot(&mut self) -> Outcome<Box<Transfer<State>>> {
        let begun = self.run(|store| {
            Transfer::to_receive(Arc::clone(&store.files), move |unfinished| {
                store.receive(&unfinished)
            })
        });
        begun.await.map(Box::new)
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMeta<u64, BasicNode>,
        snapshot: Box<Transfer<State>>,
    ) -> Outcome<()> {
        let state = snapshot.into_state().await.map_err(fatal)?;
        let installed = self.run(|store| {
            let mut slot = store.state.blocking_lock();
            store.auditor.lock().on_installed(state.applied.index());
            store.put(&mut slot, state);
            Ok(())
        });
        installed.await
    }

    async fn get_current_snapshot(&mut self) -> Outcome<Option<Snapshot<Types>>> {
        self.run(|store| store.current()).await
    }
}

/// Builds one snapshot. The state is copied beforehand, because openraft requires that a snapshot
/// include only entries whose application it has seen.
pub(super) struct Builder {
    store: Arc<Store>,
    /// The mutex only makes the state `Sync`.
    state: Mutex<Option<Outcome<State>>>,
}

impl RaftSnapshotBuilder<Types> for Builder {
    async fn build_snapshot(&mut self) -> Outcome<Snapshot<Types>> {
        let state = self
            .state
            .get_mut()
            .take()
            .expect("a builder is used once")?;
        self.store.run(|store| store.build(state)).await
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

fn fatal(error: io::Error) -> StorageError<u64> {
    StorageIOError::write_state_machine(openraft::AnyError::error(error)).into()
}
