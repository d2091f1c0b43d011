//! [`Refusal`]: why a node may not take part in its cluster.

use std::fmt;

/// What is wrong with a node's data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum RefusalCause {
    /// The cluster knows this node ID with a different data directory.
    Replaced,
    /// The directory is an older copy, or has lost entries that the node acknowledged.
    Stale,
    /// The directory belongs to a separately created cluster with the same cluster ID.
    Foreign,
    /// This cluster was created while a member that has data was unreachable.
    Refounded,
    /// The cluster was replaced by a restore or recovery.
    Superseded,
    /// The directory was restored or recovered, but the original cluster is still running.
    OriginalIsRunning,
    /// This directory and another node's directory were each restored or recovered separately.
    RestoredTwice,
    /// The leader's log lacks entries that this node has applied.
    Diverged,
    /// Another node is creating the cluster with other members.
    Contradicted,
}

impl fmt::Display for RefusalCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Replaced => {
                "its data directory is empty or new, or was replaced; the cluster knows this node ID with other data"
            }
            Self::Stale => "its data directory is an older copy, or has lost acknowledged data",
            Self::Foreign => "its data directory belongs to another founding of the cluster",
            Self::Refounded => {
                "its cluster was created while a member with the original cluster's data was unreachable"
            }
            Self::Superseded => "its cluster was replaced by a restore or recovery",
            Self::OriginalIsRunning => {
                "it was restored or recovered, but the original cluster is still running"
            }
            Self::RestoredTwice => "it was restored or recovered separately from another member",
            Self::Contradicted => "another node is creating the cluster with other members",
            Self::Diverged => {
                "it has applied entries that the leader lacks, so other members have lost data"
            }
        })
    }
}

/// The reason why this node was stopped. See [`RaftNet::refused`](crate::RaftNet::refused).
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("this node was refused on contact with node {peer}: {cause}")]
#[non_exhaustive]
pub struct Refusal {
    /// What is wrong with this node's data.
    pub cause: RefusalCause,
    /// The ID of the node whose records revealed the problem.
    pub peer: String,
}
