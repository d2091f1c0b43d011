//! Starts a new cluster from a backup, or from one surviving node. A `RaftNode` and the store differ
//! only in the [`Restorable`] parts.

mod error;
mod probe;
mod survivors;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::Path;

use aqueduct_net::system_clock;
use openraft::storage::RaftLogStorage;
use openraft::{BasicNode, Vote};

pub use self::error::RestoreError;
pub use self::probe::{Probe, probe};
pub use self::survivors::Survivor;
use self::survivors::check_needed;
use crate::files::backup::{Draft, Magic};
use crate::files::durable::{create_directory, sync_name};
use crate::files::private::private_file;
use crate::files::snapshots::CURRENT;
use crate::local::BasicTypes;
use crate::log::RedbLog;
use crate::types::StandardTypes;
use crate::types::address::check_addresses;
use crate::types::leader_mode::{Membership, StoredMembership, log_id};

/// The log, within a node's directory.
pub const LOG: &str = "log.redb";
/// The directory of the state's files, within a node's.
pub const STATE: &str = "state";
/// A marker file that exists while a restore writes the other files. A node must not start then.
pub const UNFINISHED: &str = "restore.unfinished";
/// The temporary backup that lets an interrupted recovery be repeated.
pub const SAVED: &str = "recovery.backup";

/// The earliest plausible reading of the system clock: the start of 2020, in microseconds since the
/// Unix epoch.
const CLOCK_MIN: u64 = 1_577_836_800_000_000;
/// How far to advance the revision if the system clock is wrong and cannot supply the new revision.
const REVISION_GAP: u64 = 1 << 40;

/// The address of each member.
pub(crate) type Addresses = BTreeMap<u64, String>;

/// The result of a step of the [`Restorable`] `R`.
pub(crate) type Restoring<R, T> =
    Result<T, RestoreError<<R as Restorable>::BackupError, <R as Restorable>::NodeError>>;

/// A node's directory, and the formats of its kind of node.
pub trait Restorable: Sized {
    /// The first bytes of its backups.
    const MAGIC: Magic;
    /// Its type configuration.
    type Types: BasicTypes;
    /// A state, and where it came from.
    type Content;
    /// What the caller wants to know of the new state.
    type Summary;
    /// Why a backup is unusable.
    type BackupError: From<io::Error>;
    /// Why the node's files are unusable.
    type NodeError;

    /// Returns the node's ID and its directory.
    fn place(&self) -> (u64, &Path);

    /// Returns where a state came from.
    fn source(&self, content: &Self::Content) -> Source;

    /// Returns the members of the cluster that a state of this node belongs to.
    fn members(&self, content: &Self::Content) -> Restoring<Self, Addresses>;

    /// Reads and verifies a whole backup.
    fn read(&self, backup: File) -> Result<Self::Content, Self::BackupError>;

    /// Writes a whole backup.
    fn write(&self, content: &Self::Content, backup: &mut impl Write) -> io::Result<()>;

    /// Returns the open log, and the state after all its entries. That includes entries which the node
    /// does not know to be committed, because the leader may have acknowledged them to a client.
    fn salvage(
        &self,
    ) -> impl Future<Output = Restoring<Self, (Self::Content, RedbLog<Self::Types>)>>;

    /// Asks the node at an address for its status.
    fn probe(&self, address: &str) -> impl Future<Output = Probe<Survivor>>;

    /// Creates the node's files, for a state without sessions whose last entry set `members`.
    fn create(
        &self,
        content: Self::Content,
        members: StoredMembership,
    ) -> impl Future<Output = Restoring<Self, (Self::Summary, RedbLog<Self::Types>)>>;
}

/// The cluster and the position that a state came from.
#[derive(Clone, Debug)]
pub struct Source {
    /// The cluster's founding ID.
    pub founding_id: Option<u128>,
    /// The term and the index of the last applied entry.
    pub last: (u64, u64),
}

/// The result of a restore or a recovery.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Restored {
    /// The index of the last entry of the backup or node that the data came from.
    pub source_index: u64,
    /// The index after which the new cluster continues.
    pub index: u64,
    /// The voters of the new cluster.
    pub members: BTreeMap<u64, String>,
    /// After a recovery, the old members whose data was not compared, because they did not answer.
    pub not_compared: Vec<u64>,
}

/// Creates the directory of the first node of a new cluster from a backup.
///
/// # Errors
/// See [`RestoreError`]. The whole backup is verified before anything is written.
///
/// # Cancel safety
/// A node refuses to start in a directory whose restore was interrupted. Repeat the call.
pub async fn restore<R: Restorable>(
    node: &R,
    backup: &Path,
    members: Addresses,
) -> Restoring<R, (Restored, R::Summary)> {
    check_addresses(&members).map_err(invalid_input)?;
    let (content, (_, directory)) = (load(node, backup)?, node.place());
    let exists = |name| directory.join(name).try_exists();
    // An interrupted restore may be replaced. An interrupted recovery holds the node's own data.
    if exists(SAVED)? || (!exists(UNFINISHED)? && (exists(LOG)? || exists(STATE)?)) {
        return Err(RestoreError::NotEmpty(directory.to_owned()));
    }
    install(node, content, members).await
}

/// Turns the directory of a stopped node into the first node of a new cluster. Without `members`, it
/// becomes the only voter, at its old address. The old members are also asked at their addresses in
/// `moved`, and each must answer unless it is `lost`.
///
/// # Errors
/// See [`RestoreError`].
///
/// # Cancel safety
/// A node refuses to start in a directory whose recovery was interrupted. Repeat the call.
pub async fn recover<R: Restorable>(
    node: &R,
    members: Option<Addresses>,
    moved: &Addresses,
    lost: &[u64],
) -> Restoring<R, (Restored, R::Summary)> {
    check_addresses(members.iter().flatten()).map_err(invalid_input)?;
    let (id, directory) = node.place();
    let (saved, no_data) = (
        directory.join(SAVED),
        RestoreError::NoData(directory.into()),
    );
    let is_resumed = saved.try_exists()? && directory.join(UNFINISHED).try_exists()?;
    // The open log keeps the node from starting, and taking writes, during the checks.
    let (content, lock) = if is_resumed {
        (load(node, &saved)?, None)
    } else if directory.join(LOG).try_exists()? {
        let (content, log) = node.salvage().await?;
        (content, Some(log))
    } else {
        return Err(no_data);
    };
    let Source { founding_id, last } = node.source(&content);
    if last.1 == 0 {
        return Err(no_data);
    }
    let mut old = node.members(&content)?;
    let alone = old.remove_entry(&id).into_iter().collect();
    let members = members.unwrap_or(alone);
    check_member(id, &members)?;
    // Check a repeated recovery too, because the cluster may have returned in between.
    let moved = moved
        .iter()
        .chain(&members)
        .filter(|(id, _)| old.contains_key(id));
    let others = old
        .iter()
        .chain(moved)
        .map(|(id, at)| (*id, at.as_str()))
        .collect();
    if let Some(log) = &lock {
        check_later_members(log, &old, lost)?;
    }
    let ours = Survivor {
        id,
        founding_id,
        is_leading: false,
        last,
    };
    let not_compared = check_needed(ours, others, lost, |at| node.probe(at)).await?;
    if !is_resumed {
        let draft = Draft::create(&saved, R::MAGIC)?;
        write_through(draft.file(), |out| node.write(&content, out))?;
        draft.publish()?;
    }
    drop(lock);
    let (mut restored, summary) = install(node, content, members).await?;
    fs::remove_file(saved)?;
    restored.not_compared = not_compared;
    Ok((restored, summary))
}

/// Fails if a node that was replaced, and has not caught up, knows of a member that is neither in its
/// outdated membership nor `lost`. That member may have the rest of the log.
fn check_later_members<B, N>(
    log: &RedbLog<impl StandardTypes>,
    old: &Addresses,
    lost: &[u64],
) -> Result<(), RestoreError<B, N>> {
    let peers = log.peers_while_catching_up();
    let mut ids = peers.iter().filter_map(|it| postcard::from_bytes(it).ok());
    let Some(id) = ids.find(|id| !old.contains_key(id) && !lost.contains(id)) else {
        return Ok(());
    };
    Err(RestoreError::Unchecked {
        id,
        address: "an unknown address".into(),
        why: "this node has not finished copying the log".into(),
    })
}

/// Creates the first snapshot of a node's directory, durably.
///
/// # Errors
/// Any file system error, or that of `write`.
pub fn create_snapshot(
    directory: &Path,
    write: impl FnOnce(&mut BufWriter<&File>) -> io::Result<()>,
) -> io::Result<()> {
    create_directory(&directory.join(STATE))?;
    let path = directory.join(STATE).join(CURRENT);
    let file = private_file().create_new(true).open(&path)?;
    write_through(&file, write)?;
    file.sync_all()?;
    sync_name(&path)
}

fn write_through(
    file: &File,
    write: impl FnOnce(&mut BufWriter<&File>) -> io::Result<()>,
) -> io::Result<()> {
    let mut out = BufWriter::new(file);
    write(&mut out)?;
    out.flush()
}

fn load<R: Restorable>(node: &R, path: &Path) -> Restoring<R, R::Content> {
    let file = File::open(path).map_err(R::BackupError::from);
    let content = file.and_then(|file| node.read(file));
    content.map_err(|source| RestoreError::Backup {
        path: path.to_owned(),
        source,
    })
}

fn check_member<B, N>(id: u64, members: &Addresses) -> Result<(), RestoreError<B, N>> {
    let is_member = members.contains_key(&id);
    is_member.then_some(()).ok_or(RestoreError::NotAMember(id))
}

/// Replaces the node's files. A marker file exists until they are complete.
async fn install<R: Restorable>(
    node: &R,
    content: R::Content,
    members: Addresses,
) -> Restoring<R, (Restored, R::Summary)> {
    let ((id, directory), source) = (node.place(), node.source(&content));
    check_member(id, &members)?;
    let at = successor(source.last).ok_or_else(|| io::Error::other("the revision is out of range"));
    let (term, index) = at?;
    let last = log_id(term, id, index);
    let nodes = members.iter().map(|(id, at)| (*id, BasicNode::new(at)));
    let voters = Membership::from(BTreeMap::from_iter(nodes));

    let marker = directory.join(UNFINISHED);
    create_directory(directory)?;
    private_file().create(true).open(&marker)?;
    sync_name(&marker)?;
    ignore_not_found(fs::remove_file(directory.join(LOG)))?;
    ignore_not_found(fs::remove_dir_all(directory.join(STATE)))?;

    let voters = StoredMembership::new(Some(last), voters);
    let (summary, mut log) = node.create(content, voters).await?;
    log.reconcile(Some(last)).await?;
    log.save_vote(&Vote::new(term, id)).await?;
    log.supersede(source.founding_id).await?;
    let disk = log.disk_failure();
    drop(log);
    if let Some(why) = disk.get() {
        return Err(io::Error::other(why).into());
    }

    fs::remove_file(&marker)?;
    sync_name(&marker)?;
    let restored = Restored {
        source_index: source.last.1,
        index,
        members,
        not_compared: Vec::new(),
    };
    Ok((restored, summary))
}

/// Returns a term and an index beyond any that a cluster can have reached since this term and index.
///
/// The new index is the Unix time in microseconds. No cluster writes an entry per microsecond, so
/// the index is high enough even if the same backup is restored again later. It stays below 2^53,
/// so JSON readers represent it exactly.
fn successor((term, source): (u64, u64)) -> Option<(u64, u64)> {
    let now = system_clock::wall().unwrap_or_default().as_micros();
    let now = u64::try_from(now).ok()?;
    // The clock is wrong if its reading is below the source's index or before the year 2020.
    let index = if now > source.max(CLOCK_MIN) {
        now
    } else {
        source.checked_add(REVISION_GAP)?
    };
    let is_in_range = index < 1 << 62 && term < 1 << 62;
    is_in_range.then(|| (term + 1, index))
}

fn invalid_input(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, why)
}

fn ignore_not_found(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
