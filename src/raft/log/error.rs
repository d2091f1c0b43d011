//! Errors from opening a log.

use std::fmt;
use std::io;

use bytes::Bytes;

/// The location of corruption in a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum CorruptionLocation {
    /// The entry with this index.
    Entry(u64),
    /// The metadata record with this name: `vote`, `committed`, `purged`, `node`, `cluster` or
    /// `format`.
    Meta(&'static str),
    /// The structure of the file, when no particular entry can be identified.
    File,
}

impl fmt::Display for CorruptionLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CorruptionLocation::Entry(index) => write!(f, "entry {index}"),
            CorruptionLocation::Meta(name) => write!(f, "the record `{name}`"),
            CorruptionLocation::File => f.write_str("the file"),
        }
    }
}

/// An error from opening a log. Existing data is unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The log is corrupt. It is not truncated, because the corrupt part may have been
    /// acknowledged. Remove the node from the membership, delete its data, and add it as a learner.
    #[error("the log is damaged in {at}: {what}; this node must not start with it")]
    Corrupt {
        /// The location of the corruption.
        at: CorruptionLocation,
        /// A description of the corruption.
        what: String,
    },
    /// The file belongs to another cluster.
    #[error("the log belongs to cluster {got:x}, expected {want:x}")]
    WrongCluster {
        /// The value in the file.
        got: u128,
        /// The expected value.
        want: u128,
    },
    /// The file belongs to another node.
    #[error("the log belongs to node {got:?}, expected {want:?}")]
    WrongNode {
        /// The value in the file.
        got: Bytes,
        /// The expected value.
        want: Bytes,
    },
    /// The file has an unsupported format, written by another version of this library.
    #[error("the log has format {got}; this version supports {want}")]
    Format {
        /// The value in the file.
        got: u16,
        /// The expected value.
        want: u16,
    },
    /// The file is already open.
    #[error("the log is open already")]
    InUse,
    /// An I/O error, or a log that only another build can open, which has the kind `Unsupported`.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<OpenError> for io::Error {
    fn from(error: OpenError) -> Self {
        let kind = match &error {
            OpenError::Corrupt { .. } | OpenError::Format { .. } => io::ErrorKind::InvalidData,
            OpenError::WrongCluster { .. } | OpenError::WrongNode { .. } => {
                io::ErrorKind::InvalidInput
            }
            OpenError::InUse => io::ErrorKind::ResourceBusy,
            OpenError::Io(error) => error.kind(),
        };
        io::Error::new(kind, error)
    }
}
