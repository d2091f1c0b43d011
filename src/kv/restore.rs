//! Starts a new cluster from a backup, or from one surviving node.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use aqueduct_net::system_clock;
use aqueduct_raft::{PeerIdentity, RedbLog, create_directory, sync_name};
use openraft::storage::RaftLogStorage;
use openraft::{RaftLogReader, Vote};

use super::backup::{Backup, BackupError, Draft, header, read_backup};
use super::client::{ClientConfig, KvClient};
use super::config::{NodeConfig, NodeError, raft};
use super::directory::{self, LOG, STATE, UNFINISHED};
use super::files::CURRENT;
use super::machine::{KvStore, KvTypes, members_of, rebase};
use super::snapshot::write_snapshot;
use super::state::{Position, StateMachine};

/// The name of the temporary backup that lets an interrupted recovery be repeated.
const SAVED: &str = "recovery.backup";
/// The earliest plausible reading of the system clock: the start of 2020, in microseconds since the
/// Unix epoch.
const CLOCK_MIN: u64 = 1_577_836_800_000_000;
/// How far to advance the revision if the system clock is wrong and cannot supply the new revision.
const REVISION_GAP: u64 = 1 << 40;

/// An error from [`restore`] or [`recover`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The backup is unreadable or damaged. Nothing was written.
    #[error("cannot read {}", path.display())]
    Backup {
        /// The backup file.
        path: PathBuf,
        /// What is wrong with it.
        source: BackupError,
    },
    /// The directory already holds a node's files. Nothing was written.
    #[error("{} already holds a node's files; restore into an empty directory", .0.display())]
    NotEmpty(PathBuf),
    /// The directory holds nothing to recover.
    #[error("{} holds no data to recover", .0.display())]
    NoData(PathBuf),
    /// The members of the new cluster do not include this node. Nothing was written.
    #[error("the members of the new cluster must include this node, {0}")]
    NotAMember(u64),
    /// The cluster has a working leader, so it needs no recovery. Nothing was written.
    #[error("the cluster is working, with leader {0}; replace members instead, or stop it first")]
    ClusterIsRunning(u64),
    /// A running node has a newer log. Nothing was written.
    #[error("node {0} has newer data than this one; stop it, and recover from its directory")]
    NewerSurvivor(u64),
    /// The node's files could not be opened or written.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// An I/O error.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The result of [`restore`] or [`recover`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Restored {
    /// The last revision of the backup or node that the data came from.
    pub source_revision: u64,
    /// The revision after which the new cluster continues.
    pub revision: u64,
    /// The number of records.
    pub records: usize,
    /// The voters of the new cluster.
    pub members: BTreeMap<u64, String>,
}

/// Creates the data directory of the first node of a new cluster from a backup.
///
/// Call it for **one** of the `members`. The others start with empty directories and copy the
/// data. Records and leases are kept, and sessions end. Revisions continue from the current Unix
/// time in microseconds, so that no revision or fencing token of an earlier cluster is reused.
///
/// This blocks the calling thread while it reads and writes files.
///
/// # Errors
/// See [`RestoreError`]. The whole backup is verified before anything is written.
///
/// # Cancel safety
/// A node refuses to start in a directory whose restore was interrupted. Repeat the call.
pub async fn restore(
    backup: &Path,
    config: &NodeConfig,
    members: BTreeMap<u64, String>,
) -> Result<Restored, RestoreError> {
    let content = load(backup, config)?;
    let exists = |name| config.folder.join(name).exists();
    if !exists(UNFINISHED) && (exists(LOG) || exists(STATE)) {
        return Err(RestoreError::NotEmpty(config.folder.clone()));
    }
    install(content, config, members).await
}

/// Turns the directory of a stopped node into the first node of a new cluster, as [`restore`] does.
///
/// Use it only when a majority has lost its data for good. It keeps every entry in this node's
/// log, but **loses acknowledged writes that this node never received**. Without `members`, the
/// node becomes the only voter, at its old address. Nodes of the old cluster stop when they meet
/// the new one.
///
/// This blocks the calling thread while it reads and writes files.
///
/// # Errors
/// See [`RestoreError`]. Leave the other survivors running: this asks them whether recovery is
/// needed, and whether one of them has newer data.
///
/// # Cancel safety
/// A node refuses to start in a directory whose recovery was interrupted. Repeat the call.
pub async fn recover(
    config: &NodeConfig,
    members: Option<BTreeMap<u64, String>>,
) -> Result<Restored, RestoreError> {
    let saved = config.folder.join(SAVED);
    let is_resumed = saved.exists() && config.folder.join(UNFINISHED).exists();
    let content = if is_resumed {
        load(&saved, config)?
    } else {
        salvage(config).await?
    };
    let mut old = members_of(&content.state).map_err(NodeError::from)?;
    let alone = old.remove_entry(&config.id).into_iter().collect();
    let members = members.unwrap_or(alone);
    check_member(config, &members)?;
    if !is_resumed {
        check_needed(config, old, content.state.applied()).await?;
        let draft = Draft::create(&saved)?;
        let mut out = BufWriter::new(&draft.file);
        out.write_all(&header(content.founding_id))?;
        write_snapshot(&content.state, &mut out)?;
        drop(out);
        draft.publish()?;
    }
    let restored = install(content, config, members).await?;
    fs::remove_file(saved)?;
    Ok(restored)
}

fn load(path: &Path, config: &NodeConfig) -> Result<Backup, RestoreError> {
    let file = File::open(path).map_err(BackupError::from);
    let content = file.and_then(|mut file| read_backup(&mut file, &config.limits));
    content.map_err(|source| RestoreError::Backup {
        path: path.to_owned(),
        source,
    })
}

/// Returns the state after applying all entries of the log. This includes entries that this node
/// does not know to be committed, because the leader may have acknowledged them to a client.
async fn salvage(config: &NodeConfig) -> Result<Backup, RestoreError> {
    let no_data = || RestoreError::NoData(config.folder.clone());
    if !config.folder.join(LOG).exists() {
        return Err(no_data());
    }
    let (store, mut log) = directory::open(config)?;
    let next = directory::reconcile(&store, &mut log).await?;
    let entries = log.try_get_log_entries(next..).await.map_err(raft)?;
    let state = store.preview(entries).map_err(NodeError::from)?;
    if state.applied().index == 0 {
        return Err(no_data());
    }
    let founding_id = log.founding_id();
    Ok(Backup { founding_id, state })
}

async fn check_needed(
    config: &NodeConfig,
    others: BTreeMap<u64, String>,
    last: Position,
) -> Result<(), RestoreError> {
    let client = KvClient::without_session(Vec::new(), ClientConfig::new(config.cluster));
    let client = client.map_err(io::Error::other)?;
    let mut newer = None;
    for (id, address) in others {
        let Ok(report) = client.report(&address).await else {
            continue;
        };
        let status = report.status;
        let theirs = (report.last_log_term, status.last_log_index.unwrap_or(0));
        if status.id == id && status.leader == Some(id) && status.has_quorum {
            return Err(RestoreError::ClusterIsRunning(id));
        }
        if status.id == id && theirs > (last.term, last.index) {
            newer = newer.max(Some((theirs, id)));
        }
    }
    newer.map_or(Ok(()), |(_, id)| Err(RestoreError::NewerSurvivor(id)))
}

fn check_member(config: &NodeConfig, members: &BTreeMap<u64, String>) -> Result<(), RestoreError> {
    let is_member = members.contains_key(&config.id);
    is_member
        .then_some(())
        .ok_or(RestoreError::NotAMember(config.id))
}

/// Replaces the node's files. A marker file exists until they are complete.
async fn install(
    Backup {
        founding_id,
        mut state,
    }: Backup,
    config: &NodeConfig,
    members: BTreeMap<u64, String>,
) -> Result<Restored, RestoreError> {
    check_member(config, &members)?;
    let source = state.applied();
    let at = successor(source).ok_or_else(|| io::Error::other("the revision is out of range"))?;
    let last = rebase(&mut state, at, config.id, &members).map_err(NodeError::from)?;

    let marker = config.folder.join(UNFINISHED);
    create_directory(&config.folder)?;
    File::create(&marker)?;
    sync_name(&marker)?;
    ignore_not_found(fs::remove_file(config.folder.join(LOG)))?;
    ignore_not_found(fs::remove_dir_all(config.folder.join(STATE)))?;

    write_state(&state, &config.folder.join(STATE))?;
    let me = PeerIdentity::of(config.cluster, &config.id).map_err(NodeError::from)?;
    KvStore::open(config.folder.join(STATE), &me, config.limits).map_err(NodeError::from)?;
    let log = RedbLog::<KvTypes>::open(config.folder.join(LOG), &me);
    let mut log = log.map_err(NodeError::from)?;
    log.reconcile(Some(last)).await.map_err(raft)?;
    log.save_vote(&Vote::new(at.term, config.id))
        .await
        .map_err(raft)?;
    log.supersede(founding_id).await?;
    drop(log);

    fs::remove_file(&marker)?;
    sync_name(&marker)?;
    Ok(Restored {
        source_revision: source.index,
        revision: at.index,
        records: state.records(),
        members,
    })
}

/// Returns a log position beyond any that a cluster can have reached since the position `source`.
///
/// The new index is the Unix time in microseconds. No cluster writes an entry per microsecond, so
/// the index is high enough even if the same backup is restored again later. It stays below 2^53,
/// so JSON readers represent it exactly.
fn successor(source: Position) -> Option<Position> {
    let now = system_clock::wall().unwrap_or_default().as_micros();
    let now = u64::try_from(now).ok()?;
    // The clock is wrong if its reading is below the source's index or before the year 2020.
    let index = if now > source.index.max(CLOCK_MIN) {
        now
    } else {
        source.index.checked_add(REVISION_GAP)?
    };
    let is_in_range = index < 1 << 62 && source.term < 1 << 62;
    is_in_range.then(|| Position {
        index,
        term: source.term + 1,
    })
}

fn write_state(state: &StateMachine, directory: &Path) -> io::Result<()> {
    create_directory(directory)?;
    let path = directory.join(CURRENT);
    let file = File::create(&path)?;
    write_snapshot(state, &mut BufWriter::new(&file))?;
    file.sync_all()?;
    sync_name(&path)
}

fn ignore_not_found(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
