//! Starts a new cluster from a backup, or from one surviving node.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use aqueduct_raft::internal::{
    self as shared, LOG, LocalNode, Magic, Probe, Replicated, Restorable, STATE, Source,
    StoredMembership, Survivor, create_snapshot,
};
use aqueduct_raft::{PeerIdentity, RedbLog};
use openraft::RaftLogReader;

use super::backup::{Backup, BackupError, MAGIC, header, read_backup};
use super::client::{ClientConfig, KvClient};
use super::config::{NodeConfig, NodeError, raft};
use super::directory;
use super::machine::{KvStore, KvTypes, members_of, rebase};
use super::snapshot::write_snapshot;

/// An error from [`restore`] or [`recover_with`].
pub type RestoreError = shared::RestoreError<BackupError, NodeError>;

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
/// Leases start their TTL again. A lock that was taken after the backup is free at once, and its
/// holder learns that only at its next renewal. A node of the old cluster stops when it meets the
/// new one. If instead the old cluster has a leader that was started before the new one first ran,
/// the new one stops for good.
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
    let options = &RecoverOptions::default();
    let restored = shared::restore(&Node { config, options }, backup, members).await;
    restored.map(Restored::of)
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
    let node = Node { config, options };
    let recovered = shared::recover(&node, members, &config.moved, &options.lost).await;
    recovered.map(Restored::of)
}

impl Restored {
    fn of((restored, records): (aqueduct_raft::Restored, usize)) -> Self {
        Restored {
            source_revision: restored.source_index,
            revision: restored.index,
            records,
            members: restored.members,
            not_compared: restored.not_compared,
        }
    }
}

struct Node<'a> {
    config: &'a NodeConfig,
    options: &'a RecoverOptions,
}

impl Restorable for Node<'_> {
    const MAGIC: Magic = MAGIC;
    type Types = KvTypes;
    type Content = Backup;
    /// The number of records.
    type Summary = usize;
    type BackupError = BackupError;
    type NodeError = NodeError;

    fn place(&self) -> (u64, &Path) {
        (self.config.id, &self.config.folder)
    }

    fn source(&self, content: &Backup) -> Source {
        let last = content.state.applied();
        Source {
            founding_id: content.founding_id,
            last: (last.term, last.index),
        }
    }

    fn members(&self, content: &Backup) -> Result<BTreeMap<u64, String>, RestoreError> {
        members_of(&content.state).map_err(failed)
    }

    fn read(&self, mut backup: File) -> Result<Backup, BackupError> {
        read_backup(&mut backup, &self.config.limits)
    }

    fn write(&self, content: &Backup, backup: &mut impl Write) -> io::Result<()> {
        backup.write_all(&header(content.founding_id))?;
        write_snapshot(&content.state, backup).map(drop)
    }

    async fn salvage(&self) -> Result<(Backup, RedbLog<KvTypes>), RestoreError> {
        let (store, mut log) = directory::open(self.config).map_err(failed)?;
        if !store.belongs_to(log.directory_id()).map_err(failed)? {
            return Err(failed(NodeError::Mismatched));
        }
        let next = LocalNode::check_log(&mut log, &store).await;
        let next = next.map_err(NodeError::of_start).map_err(failed)?;
        let entries = log.try_get_log_entries(next..).await.map_err(raft);
        let state = store.preview(entries.map_err(failed)?).map_err(failed)?;
        let founding_id = log.founding_id();
        Ok((Backup { founding_id, state }, log))
    }

    async fn probe(&self, address: &str) -> Probe<Survivor> {
        let mut config = ClientConfig::new(self.config.cluster);
        config.transport = self.options.transport.clone();
        let client = match KvClient::without_session(Vec::new(), config) {
            Ok(client) => client,
            Err(error) => return Probe::Refused(error.to_string()),
        };
        let ask = || async {
            let report = client.report(address).await?;
            let status = report.status;
            Ok(Survivor {
                id: status.id,
                founding_id: report.founding_id,
                is_leading: status.leader == Some(status.id) && status.has_quorum,
                last: (report.last_log_term, status.last_log_index.unwrap_or(0)),
            })
        };
        client.probe_with(address, ask).await
    }

    async fn create(
        &self,
        Backup { mut state, .. }: Backup,
        members: StoredMembership,
    ) -> Result<(usize, RedbLog<KvTypes>), RestoreError> {
        let (config, directory) = (self.config, &self.config.folder);
        rebase(&mut state, members).map_err(failed)?;
        create_snapshot(directory, |out| write_snapshot(&state, out).map(drop))?;
        let me = PeerIdentity::of(config.cluster, &config.id).map_err(failed)?;
        let store = KvStore::open(directory.join(STATE), &me, config.limits).map_err(failed)?;
        let disk = store.disk_failure();
        drop(store);
        if let Some(why) = disk.get() {
            return Err(io::Error::other(why).into());
        }
        let log = RedbLog::open(directory.join(LOG), &me).map_err(failed)?;
        Ok((state.records(), log))
    }
}

fn failed(error: impl Into<NodeError>) -> RestoreError {
    RestoreError::Node(error.into())
}
