//! Shows readiness to epoll through a pair of Unix sockets.
//!
//! epoll watches one of them, and the other puts it into the state that a TCP socket would have:
//!
//! | State | The watched socket |
//! |---|---|
//! | Readable | Has a byte to read for each arrival |
//! | Not writable | Has a full send buffer |
//! | Closed | Is shut down, for reading or in both directions |
//! | Failed | Has lost its peer, which had not read everything |
//!
//! The bytes stay when the data is read, which saves a system call for each message. epoll looks at
//! them only for a new event, so they are removed before any that is not an arrival.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::{AsFd, AsRawFd};

use mio::net::UnixStream;
use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use socket2::SockRef;

/// The size of the writes that fill the smallest send buffer.
const FILLER_BYTES: usize = 4_096;
/// The most bytes in the watched socket. Each takes a kernel buffer of almost a kilobyte.
const SIGNALS_MAX: usize = 4;

/// How much of a stream has ended.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum End {
    None,
    Read,
    Both,
    Failed,
}

#[derive(Debug)]
pub(super) struct Notifier {
    watched: UnixStream,
    /// It is `None` after a failure.
    other: Option<UnixStream>,
    is_readable: bool,
    /// The number of bytes in the watched socket.
    signals: usize,
    is_writable: bool,
    end: End,
    is_registered: bool,
}

impl Notifier {
    /// Creates a notifier that is only writable.
    pub(super) fn new() -> io::Result<Self> {
        let (watched, other) = UnixStream::pair()?;
        SockRef::from(&watched).set_send_buffer_size(0)?;
        Ok(Notifier {
            watched,
            other: Some(other),
            is_readable: false,
            signals: 0,
            is_writable: true,
            end: End::None,
            is_registered: false,
        })
    }

    /// Shows whether there is something to read. If it `is_new`, that raises another event.
    pub(super) fn set_readable(&mut self, is_readable: bool, is_new: bool) {
        let was_readable = std::mem::replace(&mut self.is_readable, is_readable);
        if !is_readable || (was_readable && !is_new) || self.end != End::None {
            return;
        }
        if self.signals == SIGNALS_MAX {
            self.remove_signals();
        }
        if let Some(other) = &mut self.other {
            self.is_readable = check(other.write_all(&[0]));
            self.signals += usize::from(self.is_readable);
        }
    }

    fn remove_signals(&mut self) {
        if check(
            self.watched
                .read_exact(&mut [0; SIGNALS_MAX][..self.signals]),
        ) {
            self.signals = 0;
        }
    }

    /// Keeps the next event from being readable because of data that has been read.
    fn remove_stale_signals(&mut self) {
        if !self.is_readable && self.end == End::None {
            self.remove_signals();
        }
    }

    pub(super) fn is_writable(&self) -> bool {
        self.is_writable
    }

    pub(super) fn set_writable(&mut self, is_writable: bool) {
        if self.is_writable == is_writable {
            return;
        }
        self.remove_stale_signals();
        let (End::None | End::Read, Some(other)) = (self.end, &mut self.other) else {
            return;
        };
        self.is_writable = is_writable;
        let mut filler = [0; FILLER_BYTES];
        let mut step = || match is_writable {
            true => other.read_exact(&mut filler),
            false => self.watched.write_all(&filler),
        };
        while check(step()) {}
    }

    pub(super) fn set_end(&mut self, end: End) {
        if end <= self.end {
            return;
        }
        if end >= End::Both {
            self.set_writable(end == End::Both);
        }
        self.end = end;
        if end == End::Failed {
            self.other = None;
            // That has raised the event, unless a forked child holds a copy of the socket.
            let watched = PollFd::new(self.watched.as_fd(), PollFlags::empty());
            if poll(&mut [watched], PollTimeout::ZERO) == Ok(1) {
                return;
            }
        }
        check(self.watched.shutdown(match end {
            End::Read => Shutdown::Read,
            _ => Shutdown::Both,
        }));
    }

    /// Sets the token and the interests, or ends the registration with `None`.
    pub(super) fn register(
        &mut self,
        registry: &Registry,
        wanted: Option<(Token, Interest)>,
    ) -> io::Result<()> {
        self.remove_stale_signals();
        let descriptor = self.watched.as_raw_fd();
        let source = &mut SourceFd(&descriptor);
        match (self.is_registered, wanted) {
            (false, Some((token, interests))) => registry.register(source, token, interests)?,
            (true, Some((token, interests))) => registry.reregister(source, token, interests)?,
            (true, None) => registry.deregister(source)?,
            (false, None) => {}
        }
        self.is_registered = wanted.is_some();
        Ok(())
    }
}

/// Returns whether a call has succeeded. A waker has no caller to report an error to.
fn check(result: io::Result<()>) -> bool {
    if let Some(error) = (result.as_ref().err()).filter(|it| it.kind() != io::ErrorKind::WouldBlock)
    {
        let error = error.to_string();
        aqueduct_proto::log!(WARN, %error, "cannot signal readiness to mio");
    }
    result.is_ok()
}
