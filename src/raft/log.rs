//! [`RedbLog`]: a node's durable Raft state, in one redb file.
//!
//! A write is applied in memory at once, where readers can see it, and queued for a single writer.
//! The writer commits all queued writes in one transaction, and notifies the callers once it is
//! durable. Every stored value has its own checksum.
//!
//! | Fault | Result |
//! |---|---|
//! | A crash tears a write | The file keeps its earlier state; the write was never acknowledged |
//! | A stored bit flips | Opening fails with the location ([`OpenError::Corrupt`]) |
//! | The disk fails or is full | All later operations fail without a retry, and openraft stops |
//! | An entry would not decode again | The append fails and stores nothing, and openraft stops |
//! | The file belongs to another node | Opening fails |

mod disk;
mod error;
mod file;
mod founding;
mod handle;
mod open;
mod progress;
mod receipt;
mod schema;
mod seal;
mod sizes;
mod storage;
mod sweep;
mod tail;
mod writer;

use std::fmt::{self, Debug};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aqueduct_net::system_clock;
use bytes::Bytes;
use openraft::LogId;
use openraft::entry::RaftEntry;
use openraft::storage::RaftLogStorage;
use openraft::type_config::alias::LogIdOf;
use openraft::vote::RaftCommittedLeaderId;
use redb::{Database, StorageBackend};
use tokio::sync::{oneshot, watch};

use self::disk::Write;
pub use self::error::{CorruptionLocation, OpenError};
use self::file::{Db, LogFile};
use self::open::Contents;
use self::progress::Progress;
use self::seal::unseal;
use self::writer::{CommitTimes, Completion, Job, WriteObserver, Writer};
use crate::PeerIdentity;
use crate::admission::ledger::Ledger;
use crate::files::durable::{DiskFailure, OpenDatabase};
use crate::types::StandardTypes;

/// Settings for a [`RedbLog`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogConfig {
    /// Whether a background thread writes. The default is true; false suits simulations.
    pub thread: bool,
}

impl Default for LogConfig {
    fn default() -> Self {
        LogConfig { thread: true }
    }
}

/// On-disk storage for a node's log, vote and committed index. It implements openraft's
/// `RaftLogStorage`.
///
/// Clones share the same log and can read it concurrently. Dropping the last clone waits for
/// pending writes and closes the file.
///
/// ```
/// # mod aqueduct { pub use aqueduct_raft as raft; }
/// use aqueduct::raft::{PeerIdentity, RedbLog};
/// use openraft::storage::{RaftLogReader, RaftLogStorage};
///
/// openraft::declare_raft_types!(pub Types: D = String, R = String);
///
/// # tokio::runtime::Builder::new_current_thread().build()?.block_on(async {
/// let directory = tempfile::tempdir()?;
/// let me = PeerIdentity::of(0xA9, &1_u64)?;
/// let mut log = RedbLog::<Types>::open(directory.path().join("log.redb"), &me)?;
/// log.save_vote(&openraft::Vote::new(3, 1)).await?;
/// drop(log);
///
/// let mut log = RedbLog::<Types>::open(directory.path().join("log.redb"), &me)?;
/// assert_eq!(log.read_vote().await?, Some(openraft::Vote::new(3, 1)));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # })?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Durability
///
/// Everything is in one [redb](https://docs.rs/redb/5) file, which records its cluster and node, so
/// another node cannot open it. On Unix, it is created with mode 0600. `docs/spec/STORAGE.md` has
/// the format.
///
/// Entries, votes and truncations are durable before they are acknowledged. Purges and the
/// committed index are synced with the next such write, or on close.
///
/// | Disk fault | Result |
/// |---|---|
/// | Power loss | No acknowledged entry or vote is lost |
/// | A flipped bit in a page that is in use | Opening fails, and so does reading that entry |
/// | A failed `fsync` | The log fails permanently, and openraft stops |
/// | A full disk | The same, and the log reopens without loss once there is space |
/// | An `fsync` that lies | The log opens in an older state or not at all, so data may be lost |
///
/// On Linux, opening reads the disk and not the page cache, which may hold pages that a failed
/// `fsync` never wrote. Never truncate a corrupt log. Replace the node instead, as
/// [`OpenError::Corrupt`] describes.
///
/// A snapshot that conflicts with the log discards the whole log (Raft paper, figure 13).
///
/// # Performance
///
/// One thread writes all queued operations in one transaction, which takes one `fsync`, or two on a
/// custom backend. Recent and unwritten entries are cached, and `append` waits while more than
/// 16 MiB is unwritten.
///
/// Opening verifies the whole file, so purge regularly to keep startup fast. A purge proceeds in
/// small steps, so it does not delay heartbeats. A mostly empty file with at most 64 MiB of entries
/// is compacted while the log is idle.
pub struct RedbLog<C: StandardTypes> {
    shared: Arc<Shared<C>>,
    /// Whether `append` refuses an entry that cannot be read back.
    pub(crate) checks_entries: bool,
}

/// Field order matters: the writer must be dropped before the file is closed.
struct Shared<C: StandardTypes> {
    writer: Writer,
    /// The sequence number of the last write. Holding this lock keeps writes in order. Lock it
    /// before `state`, never while `state` is held.
    order: Mutex<u64>,
    state: Arc<Mutex<State<C>>>,
    times: Arc<CommitTimes>,
    db: Db,
    /// Dropped after the file is closed, which completes the future from `RedbLog::closed`.
    open: watch::Sender<()>,
}

/// The in-memory state of the log.
struct State<C: StandardTypes> {
    contents: Contents<C>,
    /// The size in bytes of the entries that are not yet written.
    backlog: usize,
    progress: Progress,
    /// The encoded ID of this node.
    node: Bytes,
    /// The latest [`Ledger::catches_up_to`].
    catches_up_to: Option<u64>,
    /// The write of the committed index, which joins a later transaction. It must not reach the disk
    /// before the write with this number, which may hold the committed entries.
    deferred: Option<(u64, Write)>,
    /// What messages call the log: its path, if it has one.
    name: String,
    failed: DiskFailure,
}

impl<C: StandardTypes> RedbLog<C> {
    /// Opens or creates the log at `path`. A small file at `path` plus `.receipt` records the last
    /// durable commit, so that a lost commit is detected.
    ///
    /// This reads and verifies the whole log, which takes a few seconds per gigabyte.
    ///
    /// # Errors
    /// See [`OpenError`]. A corrupt log is not opened.
    pub fn open(path: impl AsRef<Path>, identity: &PeerIdentity) -> Result<Self, OpenError> {
        let path = path.as_ref();
        let db = open::open_path(path)?;
        Self::start(db, Some(path.to_owned()), identity, &LogConfig::default())
    }

    /// Opens or creates a log on a redb backend. If the log is corrupt, an optional second backend
    /// over the same data is used to find which entry is affected.
    ///
    /// # Errors
    /// As [`RedbLog::open`].
    pub fn open_backend<B: StorageBackend>(
        backend: B,
        second: Option<B>,
        identity: &PeerIdentity,
        config: &LogConfig,
    ) -> Result<Self, OpenError> {
        Self::start(open::open_backend(backend, second)?, None, identity, config)
    }

    fn start(
        db: Database,
        path: Option<PathBuf>,
        identity: &PeerIdentity,
        config: &LogConfig,
    ) -> Result<Self, OpenError> {
        let contents = open::read::<C>(&db, identity)?;
        let sweep = sweep::Sweep::below(next(&contents.purged));
        let name = path
            .as_ref()
            .map_or("the log".into(), |it| it.display().to_string());
        let failed = DiskFailure::default();
        let db = OpenDatabase::new(db, name.clone(), failed.clone());
        let state = State {
            catches_up_to: contents.ledger.as_ref().and_then(Ledger::catches_up_to),
            contents,
            backlog: 0,
            progress: Progress::default(),
            node: identity.node.clone(),
            deferred: None,
            name,
            failed,
        };
        let (db, state) = (Db::new(db), Arc::new(Mutex::new(state)));
        let times = Arc::new(CommitTimes::default());
        let file = LogFile::new(db.clone(), sweep, path)?;
        let writer = Writer::new(file, state.clone(), times.clone(), config.thread)?;
        let shared = Shared {
            writer,
            order: Mutex::new(0),
            state,
            times,
            db,
            open: watch::Sender::new(()),
        };
        Ok(RedbLog {
            shared: Arc::new(shared),
            checks_entries: true,
        })
    }

    /// Reconciles the log with a state machine that has applied everything up to `applied`.
    ///
    /// Call it before starting openraft. A node that stopped between receiving and installing a
    /// snapshot may have entries that conflict with the snapshot.
    ///
    /// # Errors
    /// If the log cannot be read or written.
    ///
    /// # Cancel safety
    /// A write that has started still completes. Call this method again before starting openraft.
    pub async fn reconcile(&mut self, applied: Option<LogIdOf<C>>) -> io::Result<()> {
        let Some(applied) = applied else {
            return Ok(());
        };
        let stored = self.lock().id_at(applied.index, &self.shared.db);
        let stored = stored.map_err(io::Error::other)?;
        let is_purged = next(&self.lock().contents.purged) > applied.index;
        if is_purged || stored.as_ref() == Some(&applied) {
            return Ok(());
        }
        self.purge(applied).await
    }

    /// Returns the p99 latency of the last 256 durable commits, for
    /// [`RaftProfile::from_measured`](super::RaftProfile::from_measured).
    pub fn commit_p99(&self) -> Option<Duration> {
        self.shared.times.p99()
    }

    /// Returns the size in bytes of the entries from `index` on, rounded up by at most 64 KiB.
    ///
    /// Use it to take snapshots by size as well as by the number of entries.
    pub fn bytes_from(&self, index: u64) -> u64 {
        self.lock().contents.bytes_from(index)
    }

    /// Returns an index such that the entries from there on take at most `bytes`. Purge the entries
    /// before it to shrink the log to that size.
    pub fn first_within(&self, bytes: u64) -> u64 {
        let contents = &self.lock().contents;
        let first = contents.sizes.first_within(bytes);
        first.unwrap_or(next(&contents.last))
    }

    /// Returns a future that completes once all clones are dropped and the file is closed.
    ///
    /// openraft's tasks keep clones for a moment after `Raft::shutdown` has returned.
    pub fn closed(&self) -> impl Future<Output = ()> + Send + use<C> {
        let mut open = self.shared.open.subscribe();
        async move { _ = open.changed().await }
    }

    /// Returns the error that stopped the log, if any.
    pub fn failure(&self) -> Option<String> {
        self.lock().failed.get()
    }

    /// Returns for how long writes have been waiting without any of them completing. It is zero while
    /// none is waiting.
    pub fn disk_wait(&self) -> Duration {
        self.lock().disk_wait().unwrap_or_default()
    }

    /// If the node was readmitted and has not caught up, returns the encoded IDs of the nodes that it
    /// knew when the log was opened. Its own memberships are then outdated.
    pub(crate) fn peers_while_catching_up(&self) -> Vec<Vec<u8>> {
        let state = self.lock();
        let ledger = state.contents.ledger.iter();
        let ledger = ledger.filter(|_| state.is_catching_up());
        ledger.flat_map(|it| it.peers.keys().cloned()).collect()
    }

    /// Returns a handle to [`RedbLog::failure`] that can be awaited, and outlives the log.
    #[doc(hidden)]
    pub fn disk_failure(&self) -> DiskFailure {
        self.lock().failed.clone()
    }

    fn lock(&self) -> MutexGuard<'_, State<C>> {
        lock(&self.shared.state)
    }

    /// Changes the in-memory state and queues the matching write. Writes reach the disk in the same
    /// order as the changes.
    fn submit(
        &self,
        change: impl FnOnce(&mut State<C>, u64) -> io::Result<(Write, Completion)>,
    ) -> io::Result<()> {
        let mut order = lock(&self.shared.order);
        let number = *order + 1;
        let mut state = self.lock();
        let (write, done) = change(&mut state, number)?;
        state.progress.on_queued(number, system_clock::now());
        drop(state);
        *order = number;
        self.shared.writer.submit(Job {
            number,
            write,
            done,
        });
        Ok(())
    }

    /// Changes the in-memory state, queues the matching write, and waits until it completes.
    async fn write(
        &self,
        change: impl FnOnce(&mut State<C>) -> Result<Write, String>,
    ) -> io::Result<()> {
        let (done, result) = oneshot::channel();
        let done: Completion = Box::new(move |result| {
            // The caller may have been cancelled.
            let _ = done.send(result);
        });
        self.submit(|state, _| {
            state.check()?;
            Ok((change(state).map_err(io::Error::other)?, done))
        })?;
        let ended = |_| io::Error::other("the log's thread has ended");
        result.await.map_err(ended)?
    }

    /// Returns the existing entries in this range, up to `bytes_max` bytes but at least one entry.
    fn entries(&self, indices: Range<u64>, bytes_max: usize) -> io::Result<Vec<C::Entry>> {
        let (on_disk, newest) = {
            let state = self.lock();
            state.check()?;
            let indices = state.existing(indices);
            let first = state.contents.tail.first();
            let on_disk = indices.start..indices.end.min(first);
            let tail: Vec<_> = state.contents.tail.range(indices).collect();
            (on_disk, tail)
        };
        let damaged = |index, what: &dyn fmt::Display| {
            let why = self.lock().on_damaged(index, what);
            io::Error::other(why)
        };
        let mut sealed = Vec::new();
        if !on_disk.is_empty() {
            sealed = disk::entries(&self.shared.db.get(), on_disk.clone(), bytes_max)
                .map_err(|error| damaged(on_disk.start, &error))?;
        }
        // If the byte limit cut the disk read short, adding cached entries would leave a gap.
        if sealed
            .last()
            .is_none_or(|(index, _)| index + 1 == on_disk.end)
        {
            sealed.extend(newest);
        }
        let mut bytes = 0;
        let within = sealed
            .into_iter()
            .enumerate()
            .take_while(|(at, (_, entry))| {
                bytes += entry.len();
                *at == 0 || bytes <= bytes_max
            });
        within
            .map(|(_, (index, entry))| unseal(&entry).map_err(|error| damaged(index, &error)))
            .collect()
    }
}

impl<C: StandardTypes> State<C> {
    fn disk_wait(&self) -> Option<Duration> {
        let wait = self.progress.wait(system_clock::now());
        wait.filter(|_| self.failed.get().is_none())
    }

    fn check(&self) -> io::Result<()> {
        self.failed
            .get()
            .map_or(Ok(()), |why| Err(io::Error::other(why)))
    }

    /// Returns the number of entries that are known to be committed, including purged ones.
    fn committed_entries(&self) -> u64 {
        let contents = &self.contents;
        let committed = next(&contents.committed).max(next(&contents.purged));
        committed.min(next(&contents.last))
    }

    /// Returns whether this node was readmitted, and has not caught up.
    fn is_catching_up(&self) -> bool {
        self.catches_up_to > Some(self.committed_entries())
    }

    /// Stops the log because an entry cannot be read back, and returns the message.
    fn on_damaged(&self, index: u64, what: impl fmt::Display) -> String {
        let why = format!(
            "{} is damaged in entry {index} ({what}); replace this member with an empty one",
            self.name
        );
        self.failed.set(&why);
        why
    }

    /// Clamps a range to the entries that have been appended and not purged.
    fn existing(&self, indices: Range<u64>) -> Range<u64> {
        let first = next(&self.contents.purged);
        let start = indices.start.max(first);
        start..indices.end.min(next(&self.contents.last)).max(start)
    }

    /// Returns the ID of the entry at `index`, if it exists or is the last purged entry.
    fn id_at(&self, index: u64, db: &Db) -> Result<Option<LogIdOf<C>>, String> {
        let purged = &self.contents.purged;
        if index < next(purged) {
            return Ok(purged.clone().filter(|purged| purged.index == index));
        }
        let in_tail = self.contents.tail.range(index..index + 1).next();
        let sealed = match in_tail {
            Some((_, sealed)) => Some(sealed),
            None if index >= next(&self.contents.last) => None,
            None => disk::entries(&db.get(), index..index + 1, usize::MAX)
                .map_err(|error| self.on_damaged(index, error))?
                .pop()
                .map(|(_, sealed)| sealed),
        };
        let entry = sealed.map(|sealed: Bytes| unseal::<C::Entry>(&sealed));
        let entry = entry
            .transpose()
            .map_err(|error| self.on_damaged(index, error))?;
        Ok(entry.map(|entry| entry.log_id()))
    }
}

impl<C: StandardTypes> WriteObserver for Mutex<State<C>> {
    fn on_written(&self, number: u64) {
        let mut state = lock(self);
        state.contents.tail.on_durable(number);
        state.progress.on_written(number, system_clock::now());
    }

    fn on_failed(&self, why: &str) {
        let state = lock(self);
        state
            .failed
            .set(format!("{} cannot be written: {why}", state.name));
    }

    fn take_deferred(&self, number: u64) -> Option<Write> {
        Some(
            lock(self)
                .deferred
                .take_if(|(after, _)| *after <= number)?
                .1,
        )
    }

    fn live_bytes(&self) -> u64 {
        lock(self).contents.sizes.bytes_from(0)
    }
}

fn lock<T>(state: &Mutex<T>) -> MutexGuard<'_, T> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the index after `id`, or 0 for `None`.
fn next<L: RaftCommittedLeaderId>(id: &Option<LogId<L>>) -> u64 {
    id.as_ref().map_or(0, |id| id.index + 1)
}

impl<C: StandardTypes> Clone for RedbLog<C> {
    fn clone(&self) -> Self {
        RedbLog {
            shared: self.shared.clone(),
            checks_entries: self.checks_entries,
        }
    }
}

impl<C: StandardTypes> Debug for RedbLog<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.lock();
        f.debug_struct("RedbLog")
            .field("vote", &state.contents.vote)
            .field("purged", &state.contents.purged)
            .field("last", &state.contents.last)
            .field("failed", &state.failed.get())
            .finish_non_exhaustive()
    }
}
