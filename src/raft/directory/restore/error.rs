//! [`RestoreError`], which a `RaftNode` and the store share.

use std::io;
use std::path::PathBuf;

/// An error of a restore or a recovery. `B` is the error of a backup, and `N` that of a node.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError<B, N> {
    /// The backup is unreadable or damaged. Nothing was written.
    #[error("cannot read {}", path.display())]
    Backup {
        /// The backup file.
        path: PathBuf,
        /// What is wrong with it.
        source: B,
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
    Node(N),
    /// An I/O error, or `InvalidInput` if the address of a new member is not `host:port`.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A member could not be asked, so it may be running or have newer data. Nothing was written.
    /// Name it as lost if it is.
    #[error("cannot tell whether node {id} at {address} is running or has newer data: {why}")]
    Unchecked {
        /// The member's ID.
        id: u64,
        /// The address that was tried.
        address: String,
        /// Why it gave no status.
        why: String,
    },
    /// A node of another founding runs with a member's ID and address. Nothing was written.
    #[error(
        "node {id} at {address} belongs to a cluster that was created, restored or recovered separately; \
         to replace that cluster with this node's data, stop its nodes first, and keep their directories"
    )]
    OtherFounding {
        /// The member's ID.
        id: u64,
        /// The address at which the node runs.
        address: String,
    },
}
