//! Starts a new cluster from a backup, or from one surviving node.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use aqueduct_net::system_clock;
use aqueduct_raft::internal::{
    CURRENT, DiskFailure, LocalNode, LocalStore, create_directory, private_file, sync_name,
};
use aqueduct_raft::{PeerIdentity, RedbLog};
use openraft::storage::RaftLogStorage;
use openraft::{RaftLogReader, Vote};

use super::backup::{Backup, BackupError, Draft, header, read_backup};
use super::client::{ClientConfig, KvClient, Probe};
use super::config::{NodeConfig, NodeError, raft};
use super::directory::{self, LOG, SAVED, STATE, UNFINISHED};
use super::machine::{KvStore, KvTypes, members_of, rebase};
use super::snapshot::write_snapshot;
use super::state::{Position, StateMachine};

/// The earliest plausible reading of the system clock: the start of 2020, in microseconds since the
/// Unix epoch.
const CLOCK_MIN: u64 = 1_577_836_800_000_000;
/// How far to advance the revision if the system clock is wrong and cannot supply the new revision.
const REVISION_GAP: u64 = 1 << 40;

/// An error from [`restore`] or [`recover_with`].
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
    /// A member could not be asked, so it may be running or have newer data. Nothing was written.
    /// See [`RecoverOptions`].
    #[error("cannot tell whether node {id} at {address} is running or has newer data: {why}")]
    Unchecked {
        /// The member's ID.
        id: u64,
        /// The address that was tried.
        address: String,
        /// Why it gave no status.
        why: String,
    },
}

/// How [`recover_with`] checks the other members.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RecoverOptions {
    /// The settings of the connections to them. A cluster with keys needs secure mode.
    pub transport: aqueduct_proto::Config,
    /// The IDs of members that are lost for good. Every other member must answer, because neither
    /// silence nor a closed port proves that it has stopped. An answer of a lost member still counts.
    pub lost: Vec<u64>,
}

/// The result of [`restore`] or [`recover_with`].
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
    /// After a recovery, the old members whose data was not compared, because they did not answer.
    pub not_compared: Vec<u64>,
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
    let exists = |name| config.folder.join(name).try_exists();
    // An interrupted restore may be replaced. An interrupted recovery holds the node's own data.
    if exists(SAVED)? || (!exists(UNFINISHED)? && (exists(LOG)? || exists(STATE)?)) {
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
/// needed, and whether one of them has newer data. It fails unless each other member answers or is
/// named in [`RecoverOptions::lost`].
///
/// # Cancel safety
/// A node refuses to start in a directory whose recovery was interrupted. Repeat the call.
pub async fn recover_with(
    config: &NodeConfig,
    members: Option<BTreeMap<u64, String>>,
    options: &RecoverOptions,
) -> Result<Restored, RestoreError> {
    let saved = config.folder.join(SAVED);
    let is_resumed = saved.try_exists()? && config.folder.join(UNFINISHED).try_exists()?;
    // The open log keeps the node from starting, and taking writes, during the checks.
    let (content, lock) = if is_resumed {
        (load(&saved, config)?, None)
    } else {
        let (content, log) = salvage(config).await?;
        (content, Some(log))
    };
    let mut old = members_of(&content.state).map_err(NodeError::from)?;
    let alone = old.remove_entry(&config.id).into_iter().collect();
    let members = members.unwrap_or(alone);
    check_member(config, &members)?;
    // Check a repeated recovery too, because the cluster may have returned in between.
    let moved = config
        .moved
        .iter()
        .chain(&members)
        .filter(|(id, _)| old.contains_key(id));
    let others = old
        .iter()
        .chain(moved)
        .map(|(id, at)| (*id, at.as_str()))
        .collect();
    let not_compared = check_needed(config, options, others, &content).await?;
    if !is_resumed {
        let draft = Draft::create(&saved)?;
        let mut out = BufWriter::new(&draft.file);
        out.write_all(&header(content.founding_id))?;
        write_snapshot(&content.state, &mut out)?;
        drop(out);
        draft.publish()?;
    }
    drop(lock);
    let restored = install(content, config, members).await?;
    fs::remove_file(saved)?;
    Ok(Restored {
        not_compared,
        ..restored
    })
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
async fn salvage(config: &NodeConfig) -> Result<(Backup, RedbLog<KvTypes>), RestoreError> {
    let no_data = || RestoreError::NoData(config.folder.clone());
    if !config.folder.join(LOG).try_exists()? {
        return Err(no_data());
    }
    let (mut store, mut log) = directory::open(config)?;
    if !store
        .belongs_to(log.directory_id())
        .map_err(NodeError::from)?
    {
        return Err(NodeError::Mismatched.into());
    }
    let next = LocalNode::check_log(&mut log, &mut store).await;
    let next = next.map_err(NodeError::of_start)?;
    let entries = log.try_get_log_entries(next..).await.map_err(raft)?;
    let state = store.preview(entries).map_err(NodeError::from)?;
    if state.applied().index == 0 {
        return Err(no_data());
    }
    let founding_id = log.founding_id();
    Ok((Backup { founding_id, state }, log))
}

/// Asks the other members at each of their addresses, and returns the lost ones that are silent.
async fn check_needed(
    config: &NodeConfig,
    options: &RecoverOptions,
    others: BTreeSet<(u64, &str)>,
    ours: &Backup,
) -> Result<Vec<u64>, RestoreError> {
    let mut client = ClientConfig::new(config.cluster);
    client.transport = options.transport.clone();
    let client = KvClient::without_session(Vec::new(), client).map_err(io::Error::other)?;
    let (mut answered, mut silent) = (BTreeSet::new(), Vec::new());
    let (last, mut newer, mut refused) = (ours.state.applied(), None, None);
    for (id, address) in others {
        let report = match client.probe(address).await {
            Probe::Running(_) => client.report(address).await.map_err(|it| it.to_string()),
            Probe::Refused(why) => Err(why),
            Probe::Closed => {
                silent.push((
                    id,
                    address,
                    "the port is closed, or a firewall rejects it".into(),
                ));
                continue;
            }
            Probe::Unreachable(why) => {
                silent.push((id, address, why));
                continue;
            }
        };
        let report = match report {
            Ok(report) => report,
            // A member that answers is not lost, even if it refuses this client.
            Err(why) => {
                refused.get_or_insert((id, address, why));
                continue;
            }
        };
        let status = report.status;
        if status.id != id {
            silent.push((id, address, "another node runs there".into()));
            if report.founding_id != ours.founding_id {
                continue;
            }
        }
        answered.insert(status.id);
        if status.leader == Some(status.id) && status.has_quorum {
            return Err(RestoreError::ClusterIsRunning(status.id));
        }
        let theirs = (report.last_log_term, status.last_log_index.unwrap_or(0));
        if theirs > (last.term, last.index) {
            newer = newer.max(Some((theirs, status.id)));
        }
    }
    if let Some((_, id)) = newer {
        return Err(RestoreError::NewerSurvivor(id));
    }
    silent.retain(|(id, ..)| !answered.contains(id));
    let absent = BTreeSet::from_iter(silent.iter().map(|(id, ..)| *id));
    let unnamed = silent.into_iter().find(|it| !options.lost.contains(&it.0));
    let Some((id, address, why)) = refused.or(unnamed) else {
        return Ok(Vec::from_iter(absent));
    };
    let address = address.to_owned();
    Err(RestoreError::Unchecked { id, address, why })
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
    private_file().create(true).open(&marker)?;
    sync_name(&marker)?;
    ignore_not_found(fs::remove_file(config.folder.join(LOG)))?;
    ignore_not_found(fs::remove_dir_all(config.folder.join(STATE)))?;

    write_state(&state, &config.folder.join(STATE))?;
    let me = PeerIdentity::of(config.cluster, &config.id).map_err(NodeError::from)?;
    let store =
        KvStore::open(config.folder.join(STATE), &me, config.limits).map_err(NodeError::from)?;
    let log = RedbLog::<KvTypes>::open(config.folder.join(LOG), &me);
    let mut log = log.map_err(NodeError::from)?;
    log.reconcile(Some(last)).await.map_err(raft)?;
    log.save_vote(&Vote::new(at.term, config.id))
        .await
        .map_err(raft)?;
    log.supersede(founding_id).await?;
    let disks = [store.disk_failure(), log.disk_failure()];
    drop((store, log));
    if let Some(why) = disks.iter().find_map(DiskFailure::get) {
        return Err(io::Error::other(why).into());
    }

    fs::remove_file(&marker)?;
    sync_name(&marker)?;
    Ok(Restored {
        source_revision: source.index,
        revision: at.index,
        records: state.records(),
        members,
        not_compared: Vec::new(),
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
    let file = private_file().create_new(true).open(&path)?;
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
