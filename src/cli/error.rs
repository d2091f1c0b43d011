//! The errors that end a command, and their exit codes.

use std::fmt::Display;
use std::io::{self, Write};
use std::process::ExitCode;

use aqueduct::CloseReason;

use crate::clients::{KEY_REMOVED, KEY_REMOVED_TEXT};
use crate::explain::describe;
use crate::log_queue::Log;
use crate::logging::{self, escaped};
use crate::transfer::failure::Failure;
use crate::transport::reason;

pub(crate) const EXIT_CODES: &str = "\
Exit codes:
  0    success
  1    other error; any error of kv, chain and plot
  2    invalid arguments or key files
  3    a file to send is missing, unreadable or was skipped
  4    the receiving directory is not writable
  5    the receiving disk is full
  6    the host name does not resolve
  7    cannot connect, or a key was refused
  8    the connection was lost
  9    a digest does not match
  10   the receiver refused a file, or the peer reported a failure of its own
  11   the peer uses another protocol
  130  interrupted

`aqueduct ssh` has the exit code of ssh.";

/// The exit codes that do not come from a [`Failure`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum Code {
    Other = 1,
    Usage = 2,
    Resolve = 6,
    Connect = 7,
    Lost = 8,
    Protocol = 11,
    Interrupted = 130,
    Ssh = 255,
}

#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub(crate) struct Error {
    code: u8,
    text: String,
}

impl Error {
    pub(crate) fn new(code: Code, text: impl Display) -> Self {
        let (code, text) = (code as u8, text.to_string());
        Error { code, text }
    }

    pub(crate) fn other(text: impl Display) -> Self {
        Error::new(Code::Other, text)
    }

    /// Describes the failure of an open connection.
    pub(crate) fn lost(error: io::Error) -> Self {
        let why = describe(&error);
        match error.kind() {
            _ if matches!(reason(&error), Some(CloseReason::Reset(it)) if it.get() == KEY_REMOVED) => {
                Error::new(Code::Connect, KEY_REMOVED_TEXT)
            }
            io::ErrorKind::PermissionDenied | io::ErrorKind::ConnectionRefused => {
                Error::new(Code::Connect, why)
            }
            io::ErrorKind::InvalidData => Error::new(Code::Protocol, why),
            _ => Error::new(Code::Lost, format!("connection lost: {why}")),
        }
    }

    pub(crate) fn connect(server: &str, error: &io::Error) -> Self {
        Error::new(
            Code::Connect,
            format!("cannot connect to {server}: {}", describe(error)),
        )
    }

    pub(crate) fn listen(address: impl Display) -> impl Fn(io::Error) -> Self {
        move |error| Error::new(Code::Other, format!("cannot listen on {address}: {error}"))
    }

    pub(crate) fn prefixed(mut self, prefix: &str) -> Self {
        self.text.insert_str(0, prefix);
        self
    }

    pub(crate) fn report(self) -> ExitCode {
        if !self.text.is_empty() {
            announce(format_args!("error: {self}"));
        }
        ExitCode::from(self.code)
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        let (code, text) = (failure.exit_code(), failure.to_string());
        Error { code, text }
    }
}

/// Prints a line to stderr, with control characters escaped. Ignores write errors.
pub(crate) fn log(line: impl Display) {
    let _ = Log::Stderr.write_all(logging::line(escaped(line.to_string())).as_bytes());
}

/// Like [`log`], but never with the time, because scripts read these lines.
pub(crate) fn announce(line: impl Display) {
    let _ = Log::Stderr.write_all(format!("{}\n", escaped(line.to_string())).as_bytes());
}

/// Writes a result to stdout. A broken pipe is not an error.
pub(crate) fn print(text: &[u8]) -> Result<(), Error> {
    match io::stdout().write_all(text) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(Error::new(
            Code::Other,
            format!("cannot write the output: {error}"),
        )),
        _ => Ok(()),
    }
}
