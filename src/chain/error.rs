//! The errors of clients, nodes and stored formats.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use aqueduct_kv::KvError;

use crate::history::Conflict;
use crate::loss::Loss;

/// The reason why a client's call failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ChainError {
    /// The control plane has no chain of this name.
    #[error("no chain is named {0:?}; check the name, or start its first replica")]
    UnknownChain(String),
    /// The control plane could not be read.
    #[error("control plane: {0}")]
    Control(KvError),
    /// No replica could serve the call in time. It was not applied.
    #[error("chain unavailable: {0}")]
    Unavailable(String),
    /// The write was applied once or not at all, and may still be applied.
    #[error("the write may or may not have been applied: {0}")]
    Unknown(String),
    /// The request is invalid or exceeds a limit. It was not applied.
    #[error("{0}")]
    Invalid(String),
    /// The chain runs another state machine, other types, or a release that this one cannot talk to.
    #[error("incompatible chain: {0}")]
    Incompatible(String),
}

/// The reason why a node did not start, or has stopped.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// A setting is invalid.
    #[error("{0}")]
    Config(String),
    /// A file is corrupt or missing. The directory is left as it is.
    #[error("{} is corrupted: {what}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        what: String,
    },
    /// The directory belongs to another replica, chain, cluster or release, is in use, or would be
    /// misread with these types.
    #[error("cannot use {}: {why}", path.display())]
    WrongDirectory {
        /// The directory.
        path: PathBuf,
        /// Why it cannot be used.
        why: String,
    },
    /// The directory holds data, but the control plane has no record of the chain. See
    /// [`NodeConfig::recover`](crate::NodeConfig::recover).
    #[error("this replica has data, but the control plane has no record of its chain")]
    Unregistered,
    /// Joining would discard committed writes. The directory is left as it is; see
    /// [`NodeConfig::accept_loss`](crate::NodeConfig::accept_loss).
    #[error(transparent)]
    Conflict(Conflict),
    /// The chain runs another state machine, other types, or a release that this one cannot talk to.
    #[error("incompatible chain: {0}")]
    Incompatible(String),
    /// The disk or the socket failed.
    #[error(transparent)]
    Io(Arc<io::Error>),
    /// A task of the node panicked, for example in the state machine.
    #[error("the node has panicked: {0}")]
    Panicked(String),
    /// The writes have given another state than they did in the replica's last run, so it did not
    /// start. The directory is left as it is. See [changing `apply`](crate::StateMachine#changing-apply).
    #[error(
        "the state after write {index} differs from that of this replica's last run. If `apply` has \
         changed, run the old program, and give the new rule a new command. If the program only writes \
         the same values differently, or the last run's state was wrong, set `accept_loss` to {loss}. The \
         replica then keeps the new state"
    )]
    #[non_exhaustive]
    OtherState {
        /// The write after which the states differ. The cause may be an earlier one.
        index: u64,
        /// The value for [`NodeConfig::accept_loss`](crate::NodeConfig::accept_loss) with which the
        /// replica starts.
        loss: Loss,
    },
}

impl From<io::Error> for NodeError {
    fn from(error: io::Error) -> Self {
        NodeError::Io(Arc::new(error))
    }
}

/// The reason why a snapshot or a value in the control plane could not be decoded.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FormatError {
    /// The data was written by a release with another format.
    #[error("it has format version {0}, which this release cannot read")]
    Version(u8),
    /// The data is corrupt.
    #[error("{0}")]
    Invalid(String),
}

impl FormatError {
    pub(crate) fn invalid(what: impl ToString) -> Self {
        FormatError::Invalid(what.to_string())
    }
}
