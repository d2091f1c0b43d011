//! A replica's directory: `snapshot`, and the writes that follow it in `log.redb`.
//!
//! The log is a [`RedbLog`], which provides the checksums, the directory's identity and its lock.
//! Each of its entries is a [`Record`] of consecutive writes.

use std::collections::VecDeque;
use std::fmt;
use std::fs::{self, File};
use std::io::{self, Cursor, Write as _};
use std::path::{Path, PathBuf};

use aqueduct_raft::{OpenError, PeerIdentity, RedbLog, create_directory, sync_name};
use aqueduct_rpc::msg::{Codec, Postcard};
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::{CommittedLeaderId, EmptyNode, Entry, EntryPayload, LogId, RaftLogReader};
use serde::{Deserialize, Serialize};

use crate::error::{FormatError, NodeError};
use crate::machine::{State, StateMachine, Write};
use crate::membership::Stamp;
use crate::snapshot::Snapshot;

const LOG: &str = "log.redb";
const SNAPSHOT: &str = "snapshot";
const UNFINISHED: &str = "snapshot.unfinished";

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Record {
    /// Format 1. If `after` does not continue the previous record, the log starts over.
    V1 {
        stamp: Stamp,
        after: u64,
        writes: Vec<Write>,
    },
}

/// A node ID of zero bytes, with which log IDs are stored alike under all features of openraft.
#[derive(
    Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize,
)]
struct NoNode;

impl fmt::Display for NoNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("chain")
    }
}

openraft::declare_raft_types!(Types: D = Record, R = (), NodeId = NoNode, Node = EmptyNode);

#[derive(Debug)]
pub(crate) struct Storage {
    directory: PathBuf,
    log: RedbLog<Types>,
    stamp: Stamp,
    /// The index of the last write.
    last: u64,
    next_record: u64,
    /// For each stored record, the index of its last write.
    records: VecDeque<u64>,
    log_bytes: u64,
    snapshot_bytes: u64,
}

/// What a directory holds when it is opened.
pub(crate) struct Contents<S> {
    pub(crate) state: State<S>,
    pub(crate) writes: Vec<Write>,
}

impl Storage {
    pub(crate) async fn open<S: StateMachine>(
        directory: &Path,
        me: PeerIdentity,
    ) -> Result<(Storage, Contents<S>), NodeError> {
        let path = directory.to_owned();
        let (mut log, snapshot, snapshot_bytes) = blocking(move || open_files(&path, &me)).await?;
        let entries = log
            .try_get_log_entries(..)
            .await
            .map_err(io::Error::other)?;
        let mut storage = Storage {
            directory: directory.to_owned(),
            log,
            stamp: Stamp::default(),
            last: 0,
            next_record: entries.first().map_or(0, |it| it.log_id.index),
            records: VecDeque::new(),
            log_bytes: 0,
            snapshot_bytes,
        };
        let mut logged = Vec::new();
        for entry in entries {
            let EntryPayload::Normal(Record::V1 {
                stamp,
                after,
                writes,
            }) = entry.payload
            else {
                return Err(damaged(directory, LOG, "it has an entry of another kind"));
            };
            if after != storage.last {
                logged.clear();
            }
            storage.on_appended(stamp, after, &writes);
            logged.extend(writes);
        }
        let contents = storage.reconcile(snapshot, logged)?;
        Ok((storage, contents))
    }

    /// Checks that the snapshot and the log fit together, and drops what they have in common.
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
        Ok(Contents { state, writes })
    }

    pub(crate) fn stamp(&self) -> Stamp {
        self.stamp
    }

    pub(crate) fn damaged_log(&self, what: impl ToString) -> NodeError {
        damaged(&self.directory, LOG, what)
    }

    pub(crate) async fn append(&mut self, writes: Vec<Write>) -> Result<(), NodeError> {
        self.append_record(self.stamp, self.last, writes).await
    }

    /// Changes the stamp, whose chain must be that of the snapshot.
    pub(crate) async fn restamp(&mut self, stamp: Stamp) -> Result<(), NodeError> {
        self.append_record(stamp, self.last, Vec::new()).await
    }

    /// Replaces all data with an encoded snapshot at `index`. No checkpoint may be in progress.
    pub(crate) async fn install(
        &mut self,
        stamp: Stamp,
        index: u64,
        snapshot: Vec<u8>,
    ) -> Result<(), NodeError> {
        let directory = self.directory.clone();
        let bytes = blocking(move || write_snapshot(&directory, &snapshot)).await?;
        self.append_record(stamp, index, Vec::new()).await?;
        self.on_checkpoint(u64::MAX, bytes).await
    }

    /// Returns whether the log has outgrown both `threshold` and the snapshot.
    pub(crate) fn wants_checkpoint(&self, threshold: u64) -> bool {
        self.log_bytes > threshold.max(self.snapshot_bytes)
    }

    /// Returns a function that stores a snapshot, and returns the arguments of `on_checkpoint`.
    pub(crate) fn checkpoint<S: StateMachine>(
        &mut self,
        state: State<S>,
    ) -> impl FnOnce() -> Result<(u64, u64), NodeError> + use<S> {
        // Counting from here keeps uncommitted writes from causing one checkpoint after another.
        self.log_bytes = 0;
        let (directory, chain) = (self.directory.clone(), self.stamp.chain);
        move || {
            let index = state.index();
            let snapshot = Snapshot { chain, state }
                .encode()
                .map_err(io::Error::other)?;
            Ok((index, write_snapshot(&directory, &snapshot)?))
        }
    }

    /// Purges the records that a snapshot covers, except for the last, which has the stamp.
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
            self.log.purge(purged).await.map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Waits until the files can be opened again.
    pub(crate) async fn close(self) {
        let closed = self.log.closed();
        drop(self);
        closed.await;
    }

    async fn append_record(
        &mut self,
        stamp: Stamp,
        after: u64,
        writes: Vec<Write>,
    ) -> Result<(), NodeError> {
        let log_id = log_id(self.next_record);
        self.on_appended(stamp, after, &writes);
        let payload = EntryPayload::Normal(Record::V1 {
            stamp,
            after,
            writes,
        });
        let appended = self.log.blocking_append([Entry { log_id, payload }]).await;
        Ok(appended.map_err(io::Error::other)?)
    }

    fn on_appended(&mut self, stamp: Stamp, after: u64, writes: &[Write]) {
        let bytes: u64 = writes.iter().map(|it| it.bytes() as u64).sum();
        (self.stamp, self.last) = (stamp, after.saturating_add(writes.len() as u64));
        self.next_record += 1;
        self.records.push_back(self.last);
        self.log_bytes += bytes;
    }
}

fn log_id(index: u64) -> LogId<NoNode> {
    LogId::new(CommittedLeaderId::new(0, NoNode), index)
}

/// Runs disk or CPU work outside the runtime's worker threads.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, NodeError> + Send + 'static,
) -> Result<T, NodeError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| NodeError::Panicked(error.to_string()))?
}

/// The log, the snapshot, and the size of the snapshot.
type Files<S> = (RedbLog<Types>, Option<Snapshot<S>>, u64);

fn open_files<S: StateMachine>(directory: &Path, me: &PeerIdentity) -> Result<Files<S>, NodeError> {
    let wrong = |why| NodeError::WrongDirectory {
        path: directory.to_owned(),
        why,
    };
    create_directory(directory).map_err(|error| wrong(error.to_string()))?;
    let has_snapshot = directory.join(SNAPSHOT).try_exists()?;
    if has_snapshot && fs::metadata(directory.join(LOG)).map_or(0, |it| it.len()) == 0 {
        return Err(damaged(directory, LOG, "it is missing or empty"));
    }
    let log = RedbLog::open(directory.join(LOG), me).map_err(|error| match error {
        OpenError::Corrupt { at, what } => damaged(directory, LOG, format!("in {at}, {what}")),
        OpenError::WrongNode { got, .. } => wrong(match Postcard.decode::<(String, u64)>(&got) {
            Ok((name, id)) => format!("it belongs to replica {id} of chain {name:?}"),
            Err(_) => "it belongs to a Raft node".to_owned(),
        }),
        OpenError::InUse => wrong("another process is using it".to_owned()),
        other => wrong(other.to_string()),
    })?;
    let _ = fs::remove_file(directory.join(UNFINISHED));
    if !has_snapshot {
        return Ok((log, None, 0));
    }
    let bytes = fs::read(directory.join(SNAPSHOT))?;
    match Snapshot::decode(&bytes) {
        Ok(snapshot) => Ok((log, Some(snapshot), bytes.len() as u64)),
        Err(error @ FormatError::Version(_)) => Err(wrong(error.to_string())),
        Err(error) => Err(damaged(directory, SNAPSHOT, error)),
    }
}

fn write_snapshot(directory: &Path, bytes: &[u8]) -> Result<u64, NodeError> {
    let mut file = File::create(directory.join(UNFINISHED))?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(directory.join(UNFINISHED), directory.join(SNAPSHOT))?;
    sync_name(&directory.join(SNAPSHOT))?;
    Ok(bytes.len() as u64)
}

fn damaged(directory: &Path, file: &str, what: impl ToString) -> NodeError {
    NodeError::Damaged {
        path: directory.join(file),
        what: what.to_string(),
    }
}

#[cfg(test)]
mod tests;
