//! The errors of a node and of its requests.

use std::io;
use std::path::{Path, PathBuf};

use crate::admission::refusal::Refusal;
use crate::local::{Failure, Leader, Unserved};

/// The reason why a request to a [`RaftNode`](super::RaftNode) failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// Another node leads. The request was not applied.
    #[error("this node is not the leader; node {} at {} is", .0.id, .0.address)]
    NotLeader(Leader),
    /// There is no leader or no majority, or the node is overloaded or no member. The request was
    /// not applied, and may succeed later or at another node.
    #[error("unavailable: {0}")]
    Unavailable(String),
    /// The request was applied once or not at all, and may still be applied.
    #[error("the request may or may not have been applied: {0}")]
    Unknown(String),
    /// The request is invalid or exceeds a limit. It was not applied.
    #[error("{0}")]
    Invalid(String),
    /// The command was applied, but postcard cannot carry its response.
    #[error("the command was applied, but its response is unreadable: {0}")]
    UnreadableResponse(String),
    /// The node has failed or was shut down. The request was not applied.
    #[error("the node has stopped: {0}")]
    Stopped(String),
    /// The request needs a version of the state machine or a variant that a member is not known to
    /// have. It was not applied, and succeeds once all members have been upgraded.
    #[error("not all members have been upgraded: {0}")]
    NotUpgraded(String),
}

impl RequestError {
    /// Returns false if the request was not and will not be applied, so that it is safe to repeat.
    pub fn maybe_applied(&self) -> bool {
        matches!(self, Self::Unknown(_) | Self::UnreadableResponse(_))
    }

    pub(super) fn stopped(why: impl ToString) -> Self {
        Self::Stopped(why.to_string())
    }

    pub(super) fn invalid(why: impl ToString) -> Self {
        Self::Invalid(why.to_string())
    }

    /// Describes why a read cannot get its answer from the leader.
    pub(super) fn not_passed(why: impl std::fmt::Display) -> Self {
        Self::Invalid(format!(
            "this node's state differs from the leader's, and only the leader can serve this call: {why}"
        ))
    }

    pub(super) fn of(unserved: Unserved) -> Self {
        match unserved {
            Unserved::NotLeader(Some(leader)) => Self::NotLeader(leader),
            Unserved::NotLeader(None) => Self::Unavailable("no leader is known".into()),
            Unserved::NoQuorum => {
                Self::Unavailable("no leader with a majority is reachable".into())
            }
            Unserved::Failed(why) => Self::Unknown(why),
            Unserved::Superseded(_) => Self::Unknown("this node is no longer the leader".into()),
            Unserved::Invalid(why) => Self::Invalid(why),
        }
    }
}

/// The reason why a [`RaftNode`](super::RaftNode) did not start, or has stopped.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// A setting, or the state machine's type, is invalid.
    #[error("{0}")]
    Config(String),
    /// The directory is inaccessible, in use or corrupt, or belongs to another node, cluster, state
    /// machine or release, or this program would misread it. Its data is left as it is.
    #[error("cannot use {}: {why}", path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// Why it cannot be used.
        why: String,
    },
    /// The node cannot listen at its address.
    #[error("cannot listen: {0}")]
    Listen(io::Error),
    /// The node's data contradicts what the cluster has recorded for it, and a restart does not end
    /// that. Keep the directory, which may have the only copy of some writes. Either replace the
    /// member, or [recover](super::RaftNode::recover) a new cluster from it.
    #[error(transparent)]
    Refused(Refusal),
    /// The disk, the state machine or Raft has failed.
    #[error("{0}")]
    Failed(String),
    /// The application has shut the node down.
    #[error("it was shut down")]
    ShutDown,
    /// The log has given another state than it did in the node's last run, so the node did not start.
    /// Its data is left as it is. See [changing `apply`](crate::StateMachine#changing-apply).
    #[error(
        "the state after entry {index} differs from that of this node's last run. If `apply` has \
         changed, run the old program, and make the change with an `Upgrade`. If the program only \
         writes the same values differently, or the last run's state was wrong, set \
         `NodeConfig::accept_other_state` to {index}. The node then keeps the new state"
    )]
    #[non_exhaustive]
    OtherState {
        /// The entry after which the states differ. The cause may be an earlier one.
        index: u64,
    },
}

impl NodeError {
    pub(super) fn of(failure: Failure) -> Self {
        match failure {
            Failure::Refused(refusal) => NodeError::Refused(refusal),
            Failure::Failed(why) => NodeError::Failed(why),
        }
    }

    pub(super) fn config(why: impl ToString) -> Self {
        NodeError::Config(why.to_string())
    }

    pub(super) fn failed(why: impl ToString) -> Self {
        NodeError::Failed(why.to_string())
    }

    pub(super) fn directory(path: &Path, why: impl ToString) -> Self {
        let (path, why) = (path.to_owned(), why.to_string());
        NodeError::Directory { path, why }
    }
}
