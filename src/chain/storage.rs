//! A replica's directory: `snapshot`, and the writes that follow it in `log.redb`.
//!
//! The log is a [`RedbLog`], which provides the checksums, the directory's identity and its lock.
//! Each of its entries is a [`Record`] of consecutive writes. Data that the chain may lack is never
//! deleted, but moved below `aside`.

mod files;

use std::collections::VecDeque;
use std::fmt;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use aqueduct_raft::internal::{
    DirectoryError, DiskFailure, InUse, Schema, Sessions, Unsaved, create_directory, make_private,
    retry_while_busy,
};
use aqueduct_raft::{OpenError, PeerIdentity, RedbLog};
use aqueduct_rpc::msg::{Codec, Postcard};
use bytes::Bytes;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::type_config::alias::LogIdOf;
use openraft::vote::leader_id_adv::LeaderId;
use openraft::{EmptyNode, Entry, EntryPayload, LogId, RaftLogReader};
use serde::{Deserialize, Serialize};

pub(crate) use self::files::{DIFFERED, NewSnapshot, OVERWRITTEN, Steps, UNVERIFIED};
use self::files::{INCOMING, LOG, SNAPSHOT, UNCOMMITTED, UNFINISHED};
use crate::error::{FormatError, NodeError};
use crate::machine::{State, StateMachine, Write};
use crate::membership::Stamp;
use crate::replica::Mark;
use crate::snapshot::{Encoded, Snapshot, fingerprint, unreadable};

/// A batch of writes that follow the index `after`. It replaces any writes after that index in
/// earlier records.
#[derive(Clone, Debug, Serialize, Deserialize)]
enum Record {
    V1 {
        stamp: Stamp,
        after: u64,
        writes: Vec<Write>,
    },
    V2 {
        stamp: Stamp,
        after: u64,
        writes: Vec<Write>,
        /// The last write that was known to be committed.
        committed: u64,
    },
}

/// A zero-sized node ID. A log ID then consists of the term and the index.
#[derive(
    Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize,
)]
struct NoNode;

impl fmt::Display for NoNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("chain")
    }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("writes")
    }
}

openraft::declare_raft_types!(Types: D = Record, R = (), NodeId = NoNode, Node = EmptyNode);

#[derive(Debug)]
pub(crate) struct Storage {
    directory: PathBuf,
    me: PeerIdentity,
    /// `None` while the files are moved.
    log: Option<RedbLog<Types>>,
    /// The encoded types to record in the log.
    schema: Bytes,
    steps: Steps,
    incoming: Option<NewSnapshot>,
    stamp: Stamp,
    committed: u64,
    /// The index of the last write.
    last: u64,
    next_record: u64,
    /// For each stored record, the index of its last write.
    records: VecDeque<u64>,
    log_bytes: u64,
    snapshot_bytes: u64,
    /// Where the data is now, if opening the directory finished an interrupted move.
    pub(crate) resumed_move: Option<PathBuf>,
}

/// What a directory holds when it is opened.
pub(crate) struct Contents<S> {
    pub(crate) state: State<S>,
    pub(crate) writes: Vec<Write>,
    /// The last write that is known to be committed.
    pub(crate) committed: u64,
}

impl Storage {
    pub(crate) async fn open<S: StateMachine>(
        directory: &Path,
        me: PeerIdentity,
        schema: &Schema,
    ) -> Result<(Storage, Contents<S>), NodeError> {
        let open = || async {
            let (path, identity, schema) = (directory.to_owned(), me.clone(), schema.clone());
            blocking(move || Ok(open_files(&path, &identity, &schema))).await?
        };
        let opened = retry_while_busy(open, |it| matches!(it, Unopened::InUse)).await;
        let (mut log, schema, snapshot, snapshot_bytes, resumed_move) =
            opened.map_err(|it| it.into_error(directory))?;
        let entries = log.try_get_log_entries(..).await;
        let entries = entries.map_err(io::Error::other)?;
        let mut storage = Storage {
            directory: directory.to_owned(),
            me,
            log: Some(log),
            schema,
            steps: Steps::default(),
            incoming: None,
            stamp: Stamp::default(),
            committed: 0,
            last: 0,
            next_record: entries.first().map_or(0, |it| it.log_id.index),
            records: VecDeque::new(),
            log_bytes: 0,
            snapshot_bytes,
            resumed_move,
        };
        let (mut logged, mut last_v1) = (Vec::new(), 0);
        for entry in entries {
            let (stamp, after, writes) = match entry.payload {
                EntryPayload::Normal(Record::V1 {
                    stamp,
                    after,
                    writes,
                }) => {
                    last_v1 = after.saturating_add(writes.len() as u64);
                    (stamp, after, writes)
                }
                EntryPayload::Normal(Record::V2 {
                    stamp,
                    after,
                    writes,
                    committed,
                }) => {
                    (last_v1, storage.committed) = (last_v1.min(after), committed);
                    (stamp, after, writes)
                }
                _ => return Err(damaged(directory, LOG, "it has an entry of another kind")),
            };
            let replaced = storage.last.checked_sub(after);
            let replaced = replaced.and_then(|it| usize::try_from(it).ok());
            logged.truncate(replaced.map_or(0, |it| logged.len().saturating_sub(it)));
            storage.on_appended(stamp, after, &writes);
            logged.extend(writes);
        }
        let mut contents = storage.reconcile(snapshot, logged)?;
        contents.state.history.unreliable = last_v1;
        Ok((storage, contents))
    }

    /// Checks that the snapshot and the log fit together, and drops the logged writes that the
    /// snapshot already covers.
    fn reconcile<S: StateMachine>(
        &mut self,
        snapshot: Option<Snapshot<S>>,
        mut writes: Vec<Write>,
    ) -> Result<Contents<S>, NodeError> {
        let Snapshot { chain, state } = match snapshot {
            Some(snapshot) => snapshot,
            None if self.records.is_empty() => Snapshot {
                chain: 0,
                state: State::default(),
            },
            None => return Err(damaged(&self.directory, SNAPSHOT, "it is missing")),
        };
        let first_after = self.last - writes.len() as u64;
        if (chain != self.stamp.chain && self.last > 0) || state.index() < first_after {
            let what = "it is older than the log, or from another chain";
            return Err(damaged(&self.directory, SNAPSHOT, what));
        }
        if chain != self.stamp.chain || state.index() > self.last {
            // A state transfer was interrupted, or the log is an older copy.
            (self.stamp, self.last) = (Stamp { chain, epoch: 0 }, state.index());
            writes.clear();
        }
        let kept = usize::try_from(self.last - state.index()).unwrap_or(usize::MAX);
        writes.drain(..writes.len().saturating_sub(kept));
        let committed = self.committed.max(last_used_session(&state, &writes));
        self.committed = committed.clamp(state.index(), self.last);
        Ok(Contents {
            state,
            writes,
            committed: self.committed,
        })
    }

    /// Records the types. Call it once all stored writes have been decoded with them.
    pub(crate) async fn save_schema(&mut self) -> Result<(), NodeError> {
        let schema = self.schema.clone();
        Ok(self.log()?.save_schema(schema).await?)
    }

    /// Returns the encoded checksum of the state that the log had when it was opened.
    pub(crate) fn checksum(&self) -> Option<Bytes> {
        self.log.as_ref()?.checksum()
    }

    pub(crate) async fn save_checksum(&mut self, new: Option<Unsaved>) -> Result<(), NodeError> {
        if let Some(checksum) = new {
            self.log()?.save_checksum(checksum).await?;
        }
        Ok(())
    }

    pub(crate) fn stamp(&self) -> Stamp {
        self.stamp
    }

    pub(crate) fn has_writes(&self) -> bool {
        self.last > 0
    }

    pub(crate) fn snapshot_bytes(&self) -> u64 {
        self.snapshot_bytes
    }

    pub(crate) fn steps(&self) -> Steps {
        self.steps.clone()
    }

    pub(crate) fn damaged_log(&self, what: impl ToString) -> NodeError {
        damaged(&self.directory, LOG, what)
    }

    /// Returns whether storing the mark would change nothing.
    pub(crate) fn has(&self, mark: Mark) -> bool {
        mark.committed <= self.committed && self.stamp_with(mark) == self.stamp
    }

    pub(crate) async fn append(&mut self, writes: Vec<Write>, mark: Mark) -> Result<(), NodeError> {
        self.committed = mark.committed;
        let stamp = self.stamp_with(mark);
        self.append_record(stamp, self.last, writes).await
    }

    /// Stores a mark, and removes the writes after `mark.committed`.
    pub(crate) async fn truncate(&mut self, mark: Mark) -> Result<(), NodeError> {
        self.last = mark.committed;
        self.append(Vec::new(), mark).await
    }

    /// Changes the stamp, whose chain must be that of the snapshot.
    pub(crate) async fn restamp(&mut self, stamp: Stamp) -> Result<(), NodeError> {
        self.append_record(stamp, self.last, Vec::new()).await
    }

    /// Gives a directory without writes to a new chain, which begins with `state`. No checkpoint may be in progress.
    pub(crate) async fn create<S: StateMachine>(
        &mut self,
        stamp: Stamp,
        state: State<S>,
    ) -> Result<(), NodeError> {
        self.stamp = stamp;
        (_, self.snapshot_bytes) = blocking(self.checkpoint(state)).await?;
        self.restamp(stamp).await
    }

    /// Stores the next part of a snapshot.
    pub(crate) async fn receive(&mut self, chunk: Bytes, is_first: bool) -> Result<(), NodeError> {
        let incoming = self.incoming.take().filter(|_| !is_first);
        let (path, steps) = (self.directory.join(INCOMING), self.steps());
        let writing = blocking(move || {
            let mut file = incoming.map_or_else(|| NewSnapshot::create(path, steps), Ok)?;
            file.write_all(&chunk)?;
            Ok(file)
        });
        self.incoming = Some(writing.await?);
        Ok(())
    }

    /// Returns the received snapshot, once it is durable.
    pub(crate) async fn received(&mut self) -> Result<Option<NewSnapshot>, NodeError> {
        let Some(mut file) = self.incoming.take() else {
            return Ok(None);
        };
        blocking(move || Ok(file.sync().map(|()| Some(file))?)).await
    }

    /// Deletes what has been received of a snapshot, unless it was installed.
    pub(crate) async fn discard_incoming(&mut self) -> Result<(), NodeError> {
        let (file, path) = (self.incoming.take(), self.directory.join(INCOMING));
        blocking(move || {
            drop(file);
            match fs::remove_file(path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
                _ => Ok(()),
            }
        })
        .await
    }

    /// Replaces all data with a snapshot at `index`. No checkpoint may be in progress, and the log
    /// must have no write that the snapshot's history lacks.
    pub(crate) async fn install(
        &mut self,
        stamp: Stamp,
        index: u64,
        snapshot: NewSnapshot,
    ) -> Result<(), NodeError> {
        let bytes = blocking(move || Ok(snapshot.commit()?)).await?;
        self.committed = index;
        self.append_record(stamp, index, Vec::new()).await?;
        self.log_bytes = 0;
        self.on_checkpoint(u64::MAX, bytes).await
    }

    /// Stores writes in a file of their own, and returns its path.
    pub(crate) async fn copy_aside(
        &self,
        after: u64,
        writes: Vec<Write>,
    ) -> Result<PathBuf, NodeError> {
        let record = Record::V2 {
            stamp: self.stamp,
            after,
            writes,
            committed: after,
        };
        let bytes = Postcard
            .encode_unchecked(&record)
            .map_err(io::Error::other)?;
        let directory = self.directory.clone();
        blocking(move || Ok(files::write_aside(&directory, UNCOMMITTED, &bytes)?)).await
    }

    /// Returns how many directories of this kind are set aside.
    pub(crate) async fn count_aside(&self, kind: &'static str) -> Result<usize, NodeError> {
        let directory = self.directory.clone();
        blocking(move || Ok(files::count_aside(&directory, kind)?)).await
    }

    /// Moves all data to a new directory, and returns its path. No checkpoint may be in progress.
    pub(crate) async fn move_aside(&mut self, kind: &'static str) -> Result<PathBuf, NodeError> {
        self.close().await?;
        let (directory, me, steps) = (self.directory.clone(), self.me.clone(), self.steps());
        let moving = blocking(move || {
            let path = files::move_aside(&directory, kind)?;
            steps.add();
            Ok((
                path,
                open_log(&directory, &me, false).map_err(|it| it.into_error(&directory))?,
            ))
        });
        let (path, log) = moving.await?;
        (self.log, self.stamp) = (Some(log), Stamp::default());
        (self.committed, self.last, self.next_record) = (0, 0, 0);
        self.records.clear();
        self.save_schema().await?;
        Ok(path)
    }

    /// Returns whether the log has outgrown both `threshold` and the snapshot.
    pub(crate) fn wants_checkpoint(&self, threshold: u64) -> bool {
        self.log_bytes > threshold.max(self.snapshot_bytes)
    }

    /// Returns a blocking function that stores a snapshot. Pass its result to `on_checkpoint`.
    pub(crate) fn checkpoint<S: StateMachine>(
        &mut self,
        state: State<S>,
    ) -> impl FnOnce() -> Result<(u64, u64), NodeError> + use<S> {
        // Count log bytes from zero again. Uncommitted writes stay in the log, and would otherwise
        // trigger one checkpoint after another.
        self.log_bytes = 0;
        let (path, steps) = (self.directory.join(UNFINISHED), self.steps());
        let chain = self.stamp.chain;
        move || {
            let (index, mut file) = (state.index(), NewSnapshot::create(path, steps)?);
            let fingerprint = fingerprint(&state)?;
            Snapshot { chain, state }.write(&mut file)?;
            if let Some(fingerprint) = fingerprint {
                let read = Encoded::check(&file).and_then(|mut it| it.decode::<S>());
                let verified = fingerprint.verify(read.map(|it| it.state));
                verified.map_err(unreadable)?;
            }
            Ok((index, file.commit()?))
        }
    }

    /// Purges the records that a snapshot at `index` covers. The newest record always stays,
    /// because it holds the stamp.
    pub(crate) async fn on_checkpoint(&mut self, index: u64, bytes: u64) -> Result<(), NodeError> {
        self.snapshot_bytes = bytes;
        let older = self
            .records
            .iter()
            .take(self.records.len().saturating_sub(1));
        let count = older.take_while(|last| **last <= index).count();
        if count > 0 {
            self.records.drain(..count);
            let purged = log_id(self.next_record - 1 - self.records.len() as u64);
            self.log()?.purge(purged).await.map_err(io::Error::other)?;
            self.steps.add();
        }
        Ok(())
    }

    /// Waits until the files can be opened again. Fails if the log has failed, also while closing.
    pub(crate) async fn close(&mut self) -> Result<(), NodeError> {
        let failure = self.failure();
        if let Some(closed) = self.log.take().map(|log| log.closed()) {
            closed.await;
        }
        failure
            .get()
            .map_or(Ok(()), |why| Err(io::Error::other(why).into()))
    }

    /// Returns the handle to the current log's failure. The log also writes while it is idle.
    pub(crate) fn failure(&self) -> DiskFailure {
        self.log
            .as_ref()
            .map(RedbLog::disk_failure)
            .unwrap_or_default()
    }

    fn log(&mut self) -> io::Result<&mut RedbLog<Types>> {
        let closed = || io::Error::other("the log is closed");
        self.log.as_mut().ok_or_else(closed)
    }

    fn stamp_with(&self, mark: Mark) -> Stamp {
        let epoch = mark.epoch.unwrap_or(self.stamp.epoch);
        Stamp {
            epoch,
            ..self.stamp
        }
    }

    async fn append_record(
        &mut self,
        stamp: Stamp,
        after: u64,
        writes: Vec<Write>,
    ) -> Result<(), NodeError> {
        let log_id = log_id(self.next_record);
        self.on_appended(stamp, after, &writes);
        let payload = EntryPayload::Normal(Record::V2 {
            stamp,
            after,
            writes,
            committed: self.committed,
        });
        let appending = self.log()?.blocking_append([Entry { log_id, payload }]);
        appending.await.map_err(io::Error::other)?;
        self.steps.add();
        Ok(())
    }

    fn on_appended(&mut self, stamp: Stamp, after: u64, writes: &[Write]) {
        let bytes: u64 = writes.iter().map(|it| it.bytes() as u64).sum();
        (self.stamp, self.last) = (stamp, after.saturating_add(writes.len() as u64));
        self.next_record += 1;
        self.records.push_back(self.last);
        self.log_bytes += bytes;
    }
}

/// Returns the index of the latest `Write::Open` whose session a command in `writes` uses, or 0.
///
/// That write is committed, because a client has learned the session's ID. Records of version 1
/// store no committed index, so this is their only evidence of a commit.
fn last_used_session<S: StateMachine>(state: &State<S>, writes: &[Write]) -> u64 {
    let opened_at = |write: &Write| {
        let &Write::Command { session, .. } = write else {
            return None;
        };
        let (nonce, index) = Sessions::origin(session);
        let position = usize::try_from(index.checked_sub(state.index() + 1)?).ok()?;
        (writes.get(position) == Some(&Write::Open(nonce))).then_some(index)
    };
    writes.iter().filter_map(opened_at).max().unwrap_or(0)
}

fn log_id(index: u64) -> LogIdOf<Types> {
    LogId::new(
        LeaderId {
            term: 0,
            node_id: NoNode,
        },
        index,
    )
}

/// Runs disk or CPU work outside the runtime's worker threads.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, NodeError> + Send + 'static,
) -> Result<T, NodeError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| NodeError::Panicked(error.to_string()))?
}

/// Why a directory was not opened.
enum Unopened {
    /// That may end soon.
    InUse,
    Failed(NodeError),
}

impl Unopened {
    fn into_error(self, directory: &Path) -> NodeError {
        match self {
            Unopened::InUse => wrong(directory, "another process is using it"),
            Unopened::Failed(error) => error,
        }
    }
}

impl<E: Into<NodeError>> From<E> for Unopened {
    fn from(error: E) -> Self {
        Unopened::Failed(error.into())
    }
}

/// The log, the schema to record, the snapshot, its size, and the result of [`files::resume_move`].
type Files<S> = (
    RedbLog<Types>,
    Bytes,
    Option<Snapshot<S>>,
    u64,
    Option<PathBuf>,
);

fn open_files<S: StateMachine>(
    directory: &Path,
    me: &PeerIdentity,
    schema: &Schema,
) -> Result<Files<S>, Unopened> {
    create_directory(directory).map_err(|error| wrong(directory, error))?;
    let moved = files::resume_move(directory)?;
    let has_snapshot = directory.join(SNAPSHOT).try_exists()?;
    let log = open_log(directory, me, has_snapshot)?;
    let (state, commands) = (has_snapshot.then_some(0), Some(0));
    let schema = schema.adopt(log.schema().as_deref(), InUse { state, commands });
    let schema = schema.map_err(|why| wrong(directory, why))?;
    for name in [UNFINISHED, INCOMING] {
        let _ = fs::remove_file(directory.join(name));
    }
    make_private(directory, files::is_own);
    if !has_snapshot {
        return Ok((log, schema, None, 0, moved));
    }
    let file = File::open(directory.join(SNAPSHOT))?;
    match Encoded::check(&file).and_then(|mut it| it.decode()) {
        Ok(snapshot) => Ok((log, schema, Some(snapshot), file.metadata()?.len(), moved)),
        Err(error @ FormatError::Version(_)) => Err(wrong(directory, error).into()),
        Err(error) => Err(damaged(directory, SNAPSHOT, error).into()),
    }
}

fn open_log(
    directory: &Path,
    me: &PeerIdentity,
    has_snapshot: bool,
) -> Result<RedbLog<Types>, Unopened> {
    let has_state = || Ok::<_, std::convert::Infallible>(has_snapshot);
    let error = match aqueduct_raft::internal::open_log(directory, me, has_state) {
        Ok(log) => return Ok(log),
        Err(DirectoryError::Log(error)) => error,
        Err(DirectoryError::MissingLog) => {
            return Err(damaged(directory, LOG, "it is missing or empty").into());
        }
        Err(DirectoryError::Unfinished) => {
            return Err(wrong(directory, "it belongs to a Raft node").into());
        }
    };
    Err(Unopened::Failed(match error {
        OpenError::InUse => return Err(Unopened::InUse),
        OpenError::Corrupt { at, what } => damaged(directory, LOG, format!("in {at}, {what}")),
        OpenError::WrongNode { got, .. } => match Postcard.decode::<(String, u64)>(&got) {
            Ok((name, id)) => wrong(
                directory,
                format!("it belongs to replica {id} of chain {name:?}"),
            ),
            Err(_) => wrong(directory, "it belongs to a Raft node"),
        },
        OpenError::Io(error) => wrong(directory, format!("cannot open `{LOG}`: {error}")),
        other => wrong(directory, other),
    }))
}

fn wrong(directory: &Path, why: impl ToString) -> NodeError {
    NodeError::WrongDirectory {
        path: directory.to_owned(),
        why: why.to_string(),
    }
}

fn damaged(directory: &Path, file: &str, what: impl ToString) -> NodeError {
    NodeError::Damaged {
        path: directory.join(file),
        what: what.to_string(),
    }
}

#[cfg(test)]
mod tests;
