//! [`Refusal`]: why a node may not take part in its cluster.

use std::fmt;

use serde::{Deserialize, Serialize};

/// What is wrong with a node's data.
// A log stores the position of the variant, so new ones go last.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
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

impl RefusalCause {
    /// Returns whether the data is an earlier state of the cluster's own history. The node may then
    /// catch up once its ID is readmitted. Any other data can only be recovered as a new cluster.
    pub(crate) fn ends_with_readmission(self) -> bool {
        matches!(self, Self::Replaced | Self::Stale)
    }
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
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[error("this node was refused on contact with node {peer}: {cause}")]
#[non_exhaustive]
pub struct Refusal {
    /// What is wrong with this node's data.
    pub cause: RefusalCause,
    /// The ID of the node whose records revealed the problem.
    pub peer: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These are the bytes that follow the checksum in a log's `refusal` record of version 1.
    #[test]
    fn stored_refusals_keep_their_meaning() {
        use RefusalCause::*;
        let causes = [
            Replaced,
            Stale,
            Foreign,
            Refounded,
            Superseded,
            OriginalIsRunning,
            RestoredTwice,
            Diverged,
        ];
        for (number, cause) in (0..).zip(causes) {
            let peer = "3".to_owned();
            let decoded = postcard::from_bytes(&[1, number, 1, b'3']);
            assert_eq!(decoded, Ok((1_u16, Refusal { cause, peer })));
        }
    }
}
