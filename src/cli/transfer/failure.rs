//! The errors that end a transfer, with their messages and exit codes.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use super::digest::Digest;
use super::protocol::{FrameError, Problem};
use crate::interrupt;

/// The reason why a transfer failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// A file to send cannot be read.
    #[error("cannot read {}: {source}", .path.display())]
    Source { path: PathBuf, source: io::Error },
    /// The name of a file cannot be sent.
    #[error("cannot send {}: {problem}", .path.display())]
    SourceName {
        path: PathBuf,
        problem: &'static str,
    },
    /// Files cannot be created in the receiving directory.
    #[error("cannot write into {}: {source}", .path.display())]
    Directory { path: PathBuf, source: io::Error },
    /// A received file could not be written.
    #[error("cannot write {}: {source}; the partial file is kept", .path.display())]
    Target { path: PathBuf, source: io::Error },
    /// The disk is full.
    #[error("the disk is full: {}: {source}; the partial file is kept", .path.display())]
    DiskFull { path: PathBuf, source: io::Error },
    /// The peer's host name could not be resolved.
    #[error("cannot resolve {name}: {source}")]
    NotResolved { name: String, source: io::Error },
    /// Connecting to the peer failed.
    #[error("cannot connect to {name}: {source}")]
    NobodyListens { name: String, source: io::Error },
    /// The peer does not accept this side's key, or has no place for another sender.
    #[error("cannot connect: {0}")]
    NotAllowed(String),
    /// The peer has stopped accepting this side's key.
    #[error("transfer aborted: {0}")]
    Revoked(&'static str),
    /// Binding the listener failed.
    #[allow(dead_code, reason = "only the `file_transfer` example uses it")]
    #[error("cannot listen on {address}: {source}")]
    Listen {
        address: SocketAddr,
        source: io::Error,
    },
    /// The connection was lost.
    #[error("connection lost during {doing}: {reason}")]
    PeerGone { doing: String, reason: String },
    /// The digest of the received data differs from the sender's.
    #[error("{name}: the digest does not match: sent {sent}, arrived {arrived}; nothing is kept")]
    DigestMismatch {
        name: String,
        sent: Digest,
        arrived: Digest,
    },
    /// This side refused a file.
    #[error("{text}")]
    Refused { problem: Problem, text: String },
    /// The peer reported a failure in a `Failed` frame.
    #[error("the peer reports: {text}")]
    AtPeer { problem: Problem, text: String },
    /// The receiver was still receiving the file from another sender after the last retry.
    #[error("the peer reports: {text}, still after {timeout:?}; try again later")]
    StillBusy { text: String, timeout: Duration },
    /// The peer violated the transfer protocol.
    #[error("protocol violation by the peer: {0}")]
    Protocol(&'static str),
    /// The user pressed Ctrl-C.
    #[error("interrupted")]
    Interrupted,
    /// Any other I/O error.
    #[error("{doing}: {source}")]
    Other {
        doing: &'static str,
        source: io::Error,
    },
}

impl Failure {
    /// Returns the process exit code for this failure. `--help` lists the codes.
    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Failure::Other { .. } | Failure::Listen { .. } => 1,
            Failure::Source { .. } | Failure::SourceName { .. } => 3,
            Failure::Directory { .. } | Failure::Target { .. } => 4,
            Failure::DiskFull { .. } => 5,
            Failure::NotResolved { .. } => 6,
            Failure::NobodyListens { .. } | Failure::NotAllowed(_) | Failure::Revoked(_) => 7,
            Failure::PeerGone { .. } => 8,
            Failure::DigestMismatch { .. } => 9,
            Failure::Refused { problem, .. } | Failure::AtPeer { problem, .. } => match problem {
                Problem::NotWritable => 4,
                Problem::DiskFull => 5,
                Problem::DigestMismatch => 9,
                Problem::Protocol => 11,
                _ => 10,
            },
            Failure::StillBusy { .. } => 10,
            Failure::Protocol(_) => 11,
            Failure::Interrupted => interrupt::EXIT_CODE,
        }
    }

    /// Returns whether the receiver may have kept a partial file from which a sender can resume.
    pub(crate) fn may_resume(&self) -> bool {
        match self {
            Failure::AtPeer { problem, .. } => *problem == Problem::DiskFull,
            Failure::Interrupted | Failure::PeerGone { .. } => true,
            _ => false,
        }
    }

    /// Returns whether the receiver has refused to overwrite something.
    pub(crate) fn is_existing_file(&self) -> bool {
        matches!(
            self,
            Failure::AtPeer {
                problem: Problem::Exists,
                ..
            }
        )
    }

    /// Returns the code that reports this failure to the peer in a `Failed` frame.
    pub(crate) fn problem(&self) -> Problem {
        match self {
            Failure::Refused { problem, .. } => *problem,
            Failure::Target { .. } | Failure::Directory { .. } => Problem::NotWritable,
            Failure::DiskFull { .. } => Problem::DiskFull,
            Failure::DigestMismatch { .. } => Problem::DigestMismatch,
            Failure::Protocol(_) => Problem::Protocol,
            _ => Problem::Other,
        }
    }

    /// Converts an error from reading or writing the stream. `doing` names the interrupted step.
    pub(crate) fn stream(doing: &str, error: &io::Error) -> Failure {
        if error.kind() == io::ErrorKind::PermissionDenied {
            return Failure::NotAllowed(error.to_string());
        }
        Failure::PeerGone {
            doing: doing.to_owned(),
            reason: match error.kind() {
                io::ErrorKind::UnexpectedEof => "the peer stopped sending".to_owned(),
                _ => error.to_string(),
            },
        }
    }

    /// Converts an error from reading a frame. `doing` names the interrupted step.
    pub(crate) fn frame(doing: &str, error: FrameError) -> Failure {
        match error {
            FrameError::Stream(error) => Failure::stream(doing, &error),
            FrameError::Malformed(problem) => Failure::Protocol(problem),
            ended @ FrameError::Ended => Failure::PeerGone {
                doing: doing.to_owned(),
                reason: ended.to_string(),
            },
        }
    }

    /// Converts an error from writing a received file.
    pub(crate) fn writing(path: &std::path::Path, source: io::Error) -> Failure {
        use io::ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull};
        let path = path.to_owned();
        match source.kind() {
            StorageFull | QuotaExceeded | FileTooLarge => Failure::DiskFull { path, source },
            _ => Failure::Target { path, source },
        }
    }
}
