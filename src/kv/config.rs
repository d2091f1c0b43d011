//! A node's settings and errors.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::{fmt, io};

use aqueduct_raft::internal::{Failure, StartError, check_addresses};
use aqueduct_raft::{OpenError, RaftProfile, Refusal};
use aqueduct_rpc::msg::CodecError;

use super::access::Access;
use super::disk::StoreError;
use super::limits::Limits;

/// The connections at which a node refuses clients. It allows 4,096 clients with a session (the
/// default session limit), 4,096 clients without one, and 1,024 connections from other nodes.
const CONNECTIONS_MAX: usize = 8_192 + 1_024;

/// Settings for a [`KvNode`](crate::KvNode).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeConfig {
    /// The node ID, which is unique in the cluster.
    pub id: u64,
    /// The cluster ID. Choose it once, at random.
    pub cluster: u128,
    /// The data directory.
    #[doc(alias = "data_dir")]
    pub folder: PathBuf,
    /// The minimum Raft timeouts. The node lengthens them if its disk is slow or the RTT is long.
    /// The default is [`RaftProfile::lan`].
    pub profile: RaftProfile,
    /// The store's limits, which must be equal on all nodes and cannot change.
    pub limits: Limits,
    /// The number of log entries between snapshots. The default is 0, which follows the size of the
    /// state: a snapshot is taken once there are 10,000 new entries, and they are larger than the state.
    pub snapshot_after: u64,
    /// A snapshot is also taken once this many bytes of entries have been logged since the last
    /// one. If the state is larger than this, the state's size is the threshold. Default 16 MiB.
    pub snapshot_after_bytes: u64,
    /// New addresses of members. Use it if so many members have moved that no majority is reachable
    /// to commit the change. The node uses the addresses at once, and stores them in the membership
    /// when it is the leader. Empty by default.
    ///
    /// Each entry applies once, so a restart does not undo a later
    /// [`set_address`](crate::KvClient::set_address). To apply it again, first start without it.
    #[doc(alias = "address_overrides")]
    pub moved: BTreeMap<u64, String>,
    /// The roles of peer keys. A secure endpoint requires at least the nodes' keys, and a plaintext
    /// endpoint allows none.
    pub access: Access,
    pub(crate) connections: usize,
}

impl NodeConfig {
    /// Returns the default settings for a cluster ID, node ID and data directory.
    pub fn new(cluster: u128, id: u64, folder: impl Into<PathBuf>) -> Self {
        NodeConfig {
            id,
            cluster,
            folder: folder.into(),
            profile: RaftProfile::lan(),
            limits: Limits::default(),
            snapshot_after: 0,
            snapshot_after_bytes: 16 << 20,
            moved: BTreeMap::new(),
            access: Access::default(),
            connections: CONNECTIONS_MAX,
        }
    }
}

/// An error from starting or operating a node.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The log could not be opened.
    #[error(transparent)]
    Log(#[from] OpenError),
    /// The state could not be opened.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Entries are missing between the state and the log, because the snapshot that held them is
    /// lost or corrupt. Replace the member.
    #[error(
        "the state ends at entry {applied} but the log starts after {purged}, and the snapshot is missing"
    )]
    Gap {
        /// The index of the last entry applied to the state.
        applied: u64,
        /// The index of the last entry purged from the log.
        purged: u64,
    },
    /// The node's identity could not be encoded.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// An I/O error, or `InvalidInput` if the address of a member is not `host:port`.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// Raft failed to start or has stopped.
    #[error("raft: {0}")]
    Raft(String),
    /// The node's data does not match what the cluster has recorded for it. A restart does not end that.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The log is missing, or does not belong to the state next to it. Replace the member.
    #[error("`log.redb` is missing, or does not belong to the `state` directory next to it")]
    Mismatched,
    /// A restore or recovery of this directory was interrupted. Repeat it.
    #[error("a restore or recovery of this directory was interrupted; run it again")]
    Unfinished,
}

impl NodeError {
    pub(super) fn of(failure: Failure) -> Self {
        match failure {
            Failure::Refused(refusal) => NodeError::Refused(refusal),
            Failure::Failed(why) => NodeError::Raft(why),
        }
    }

    pub(super) fn of_start(error: StartError) -> Self {
        match error {
            StartError::Gap { applied, purged } => NodeError::Gap { applied, purged },
            StartError::Refused(refusal) => NodeError::Refused(refusal),
            StartError::Profile(why) | StartError::Failed(why) => NodeError::Raft(why),
        }
    }
}

pub(super) fn check_members(members: &BTreeMap<u64, String>) -> io::Result<()> {
    check_addresses(members).map_err(|why| io::Error::new(io::ErrorKind::InvalidInput, why))
}

pub(super) fn raft(error: impl fmt::Display) -> NodeError {
    NodeError::Raft(error.to_string())
}
