//! The errors that end a transfer or one of its entries, with their messages and exit codes.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use super::digest::Digest;
use super::protocol::{Frame, FrameError, Problem};
use crate::explain::{describe, describe_with_outage};
use crate::logging::escaped;
use crate::{interrupt, transport};

/// How many files that exist already are named. The others are only counted.
const EXISTING_NAMED: u64 = 3;

/// The reason why a transfer failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// A file to send cannot be read.
    #[error("cannot read {}: {source}", .path.display())]
    Source { path: PathBuf, source: io::Error },
    /// The name of a file cannot be sent.
    #[error("cannot send {}: {problem}", .path.display())]
    SourceName {
        path: PathBuf,
        problem: &'static str,
    },
    /// A file did not stay the same for as long as it took to read it.
    #[error("cannot send {}: it changed while it was read", .0.display())]
    Changed(PathBuf),
    /// Like `Changed`, for a file that became longer.
    #[error(
        "cannot send {}: it changed while it was read, and is now longer; if a prefix is useful, \
         as of a log, use `aqueduct send --growing GLOB` with a pattern for its file name", .0.display()
    )]
    Grown(PathBuf),
    /// A directory entry is of a type that is not sent.
    #[error("skipping {}, {what}", .path.display())]
    Skipped { path: PathBuf, what: &'static str },
    /// The transfer reached its end, but some entries failed. `cause` decides the exit code.
    #[error(
        "{count} {} not transferred{}",
        if *.count == 1 { "entry was" } else { "entries were" },
        if *.existing > EXISTING_NAMED { format!(", of which {} exist already", .existing) } else { String::new() }
    )]
    Incomplete {
        count: u64,
        existing: u64,
        cause: Box<Failure>,
    },
    /// A directory or link could not be created, or a mode or time could not be set.
    #[error("cannot create or update {}: {source}", .path.display())]
    Update { path: PathBuf, source: io::Error },
    /// Files cannot be created in the receiving directory.
    #[error("cannot write into {}: {source}", .path.display())]
    Directory { path: PathBuf, source: io::Error },
    /// A received file could not be written.
    #[error("cannot write {}: {source}; any partial file is kept", .path.display())]
    Target { path: PathBuf, source: io::Error },
    /// The disk is full.
    #[error("the disk is full: {}: {source}; any partial file is kept", .path.display())]
    DiskFull { path: PathBuf, source: io::Error },
    /// The peer's host name could not be resolved.
    #[error("cannot resolve {name}: {source}")]
    NotResolved { name: String, source: io::Error },
    /// Connecting to the peer failed.
    #[error("cannot connect to {name}: {}", describe(.source))]
    NobodyListens { name: String, source: io::Error },
    /// The peer does not accept this side's key, or has no place for another sender.
    #[error("cannot connect: {0}")]
    NotAllowed(String),
    /// The peer has stopped accepting this side's key.
    #[error("transfer aborted: {0}")]
    Revoked(&'static str),
    /// Binding the listener failed.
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
    #[error("the peer reports: {}", escaped(.text))]
    AtPeer { problem: Problem, text: String },
    /// The receiver was still receiving the file from another sender after the last retry.
    #[error("the peer reports: {}, still after {timeout:?}; try again later", escaped(.text))]
    StillBusy { text: String, timeout: Duration },
    /// The peer violated the transfer protocol.
    #[error("protocol violation by the peer: {0}")]
    Protocol(&'static str),
    /// The peer is another kind of server.
    #[error(transparent)]
    OtherServer(io::Error),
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
    pub fn exit_code(&self) -> u8 {
        match self {
            Failure::Other { .. } | Failure::Listen { .. } => 1,
            Failure::Source { .. }
            | Failure::SourceName { .. }
            | Failure::Changed(_)
            | Failure::Grown(_)
            | Failure::Skipped { .. } => 3,
            Failure::Incomplete { cause, .. } => cause.exit_code(),
            Failure::Directory { .. } | Failure::Target { .. } | Failure::Update { .. } => 4,
            Failure::DiskFull { .. } => 5,
            Failure::NotResolved { .. } => 6,
            Failure::NobodyListens { .. } | Failure::NotAllowed(_) | Failure::Revoked(_) => 7,
            Failure::PeerGone { .. } => 8,
            Failure::OtherServer(error) if error.kind() == io::ErrorKind::ConnectionAborted => 8,
            Failure::DigestMismatch { .. } => 9,
            Failure::Refused { problem, .. } | Failure::AtPeer { problem, .. } => match problem {
                Problem::NotWritable => 4,
                Problem::DiskFull => 5,
                Problem::DigestMismatch => 9,
                Problem::Protocol => 11,
                _ => 10,
            },
            Failure::StillBusy { .. } => 10,
            Failure::Protocol(_) | Failure::OtherServer(_) => 11,
            Failure::Interrupted => interrupt::EXIT_CODE,
        }
    }

    /// Returns whether the receiver may have kept a partial file from which a sender can resume.
    pub fn may_resume(&self) -> bool {
        match self {
            Failure::AtPeer { problem, .. } => *problem == Problem::DiskFull,
            Failure::Interrupted | Failure::PeerGone { .. } => true,
            Failure::Incomplete { cause, .. } => cause.may_resume(),
            _ => false,
        }
    }

    /// Returns whether the receiver has refused to overwrite something.
    pub fn is_existing_file(&self) -> bool {
        match self {
            Failure::AtPeer { problem, .. } => *problem == Problem::Exists,
            Failure::Incomplete {
                cause, existing, ..
            } => *existing > 0 || cause.is_existing_file(),
            _ => false,
        }
    }

    /// Returns whether a file was refused only for its name, without a comparison. On the wire,
    /// only the text tells that from other conflicts.
    fn is_taken_name(&self) -> bool {
        matches!(self, Failure::AtPeer { text, .. } | Failure::Refused { text, .. }
            if text.ends_with(" exists already; start the receiver with --force to overwrite"))
    }

    /// Returns whether this failure at the receiver concerns one entry, and not the connection.
    pub fn is_about_entry(&self) -> bool {
        !matches!(self.problem(), Problem::Other | Problem::Protocol)
    }

    /// Returns the code that reports this failure to the peer in a `Failed` frame.
    pub fn problem(&self) -> Problem {
        match self {
            Failure::Refused { problem, .. } => *problem,
            Failure::Target { .. } | Failure::Directory { .. } | Failure::Update { .. } => {
                Problem::NotWritable
            }
            Failure::DiskFull { .. } => Problem::DiskFull,
            Failure::DigestMismatch { .. } => Problem::DigestMismatch,
            Failure::Protocol(_) => Problem::Protocol,
            _ => Problem::Other,
        }
    }

    pub(super) fn no_thread(source: io::Error) -> Failure {
        let doing = "cannot start a thread";
        Failure::Other { doing, source }
    }

    /// Converts an error from reading or writing the stream. `doing` names the interrupted step.
    pub fn stream(doing: &str, error: &io::Error) -> Failure {
        if error.kind() == io::ErrorKind::PermissionDenied {
            return Failure::NotAllowed(describe(error));
        }
        Failure::PeerGone {
            doing: doing.to_owned(),
            reason: match error.kind() {
                io::ErrorKind::UnexpectedEof => "the peer stopped sending".to_owned(),
                _ if transport::has_own_timeouts() => describe_with_outage(error),
                _ => describe(error),
            },
        }
    }

    /// Converts an error from reading a frame. `doing` names the interrupted step.
    pub fn frame(doing: &str, error: FrameError) -> Failure {
        match error {
            FrameError::Stream(error) => Failure::stream(doing, &error),
            FrameError::Malformed(problem) => Failure::Protocol(problem),
            ended @ FrameError::Ended => Failure::PeerGone {
                doing: doing.to_owned(),
                reason: ended.to_string(),
            },
        }
    }

    /// Converts a frame that is not allowed at this point.
    pub fn unexpected(frame: Frame) -> Failure {
        match frame {
            Frame::Failed { problem, text } => Failure::AtPeer { problem, text },
            _ => Failure::Protocol("it sent an unexpected frame"),
        }
    }

    /// Converts an error from creating a directory or link, or from setting a mode or time.
    pub fn updating(path: &std::path::Path, source: io::Error) -> Failure {
        match Failure::writing(path, source) {
            Failure::Target { path, source } => Failure::Update { path, source },
            failure => failure,
        }
    }

    /// Converts an error from writing a received file.
    pub fn writing(path: &std::path::Path, source: io::Error) -> Failure {
        use io::ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull};
        let path = path.to_owned();
        match source.kind() {
            StorageFull | QuotaExceeded | FileTooLarge => Failure::DiskFull { path, source },
            _ => Failure::Target { path, source },
        }
    }
}

/// Counts the entries that have failed.
#[derive(Default)]
pub struct Tally {
    count: u64,
    existing: u64,
    /// The message of the latest failure.
    latest: String,
    /// The first failure at the receiver, or else the latest one at the sender.
    cause: Option<Failure>,
}

impl Tally {
    /// Returns whether `failure` needs a line. A repeated transfer would have one for every file,
    /// and so would a directory that has failed.
    pub fn is_news(&self, failure: &Failure) -> bool {
        (self.existing < EXISTING_NAMED || !failure.is_taken_name())
            && failure.to_string() != self.latest
    }

    pub fn add(&mut self, failure: Failure) {
        self.existing += u64::from(failure.is_taken_name());
        self.count += 1;
        self.latest = failure.to_string();
        if self.cause.as_ref().is_none_or(|it| it.exit_code() == 3) {
            self.cause = Some(failure);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns `Incomplete` if any entry has failed.
    pub fn into_result(self) -> Result<(), Failure> {
        let (count, existing, cause) = (self.count, self.existing, self.cause.map(Box::new));
        cause.map_or(Ok(()), |cause| {
            Err(Failure::Incomplete {
                count,
                existing,
                cause,
            })
        })
    }
}
