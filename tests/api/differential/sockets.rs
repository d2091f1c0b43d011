//! One interface to both transports, and ways to observe a stream without changing it.

use std::fmt;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::os::fd::AsRawFd;
use std::thread;
use std::time::{Duration, Instant};

use aqueduct::{Stream, TcpState};
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use socket2::{Domain, SockRef, Type};

use super::operations::BYTES_MAX;

/// The timeout for an event that the test expects to occur.
pub(crate) const DEADLINE: Duration = Duration::from_secs(20);

/// The result of a call, in a form that can be compared.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done,
    Written(usize),
    /// The bytes that were read. An empty vector stands for `Ok(0)`.
    Data(Vec<u8>),
    Error(ErrorKind),
}

impl Outcome {
    pub(crate) fn of<T>(result: io::Result<T>, ok: impl FnOnce(T) -> Outcome) -> Outcome {
        result.map_or_else(|error| Outcome::Error(error.kind()), ok)
    }

    pub(crate) fn of_unit(result: io::Result<()>) -> Outcome {
        Outcome::of(result, |()| Outcome::Done)
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Outcome::Done => write!(f, "Ok"),
            Outcome::Written(count) => write!(f, "Ok({count})"),
            Outcome::Data(data) => {
                write!(f, "Ok({}) {:02x?}", data.len(), &data[..data.len().min(4)])
            }
            Outcome::Error(kind) => write!(f, "{kind:?}"),
        }
    }
}

/// The calls that the test compares.
pub(crate) trait Socket: Read + Write {
    fn peek(&self, buffer: &mut [u8]) -> io::Result<usize>;
    fn shutdown(&self, how: Shutdown) -> io::Result<()>;
    fn take_error(&self) -> io::Result<Option<io::Error>>;
    fn set_nonblocking(&self, nonblocking: bool) -> io::Result<()>;
    fn set_read_timeout(&self, timeout: Option<Duration>) -> io::Result<()>;
    fn set_linger(&self, linger: Option<Duration>) -> io::Result<()>;
}

macro_rules! implement_socket {
    ($stream:ty, $set_linger:expr) => {
        impl Socket for $stream {
            fn peek(&self, buffer: &mut [u8]) -> io::Result<usize> {
                <$stream>::peek(self, buffer)
            }
            fn shutdown(&self, how: Shutdown) -> io::Result<()> {
                <$stream>::shutdown(self, how)
            }
            fn take_error(&self) -> io::Result<Option<io::Error>> {
                <$stream>::take_error(self)
            }
            fn set_nonblocking(&self, nonblocking: bool) -> io::Result<()> {
                <$stream>::set_nonblocking(self, nonblocking)
            }
            fn set_read_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
                <$stream>::set_read_timeout(self, timeout)
            }
            fn set_linger(&self, linger: Option<Duration>) -> io::Result<()> {
                $set_linger(self, linger)
            }
        }
    };
}

implement_socket!(TcpStream, set_kernel_linger);
implement_socket!(Stream, Stream::set_linger);

fn set_kernel_linger(stream: &TcpStream, linger: Option<Duration>) -> io::Result<()> {
    SockRef::from(stream).set_linger(linger)
}

/// Connects from the listener's own IP address, so that TIME_WAIT uses up no port of 127.0.0.1.
pub(crate) fn connect_kernel(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = socket2::Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.bind(&SocketAddr::new(address.ip(), 0).into())?;
    socket.connect_timeout(&address.into(), DEADLINE)?;
    Ok(socket.into())
}

/// Something that an operation causes at one end of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Event {
    /// The stream has received `total` bytes. The kernel's stream holds `queued` unread bytes.
    Data { total: usize, queued: usize },
    /// A FIN has arrived at a stream that has not sent its own.
    Fin,
    /// The connection was reset, or both FINs were acknowledged.
    Closed,
}

impl Event {
    pub(crate) fn has_reached_kernel(self, stream: &TcpStream) -> bool {
        match self {
            Event::Data { queued, .. } => {
                stream.set_read_timeout(Some(DEADLINE)).expect("a timeout");
                stream
                    .peek(&mut [0; BYTES_MAX])
                    .is_ok_and(|count| count == queued)
            }
            Event::Fin => is_read_closed(stream).expect("epoll"),
            Event::Closed => stream.peer_addr().is_err(),
        }
    }

    pub(crate) fn has_reached_aqueduct(self, stream: &Stream) -> bool {
        use TcpState::{CloseWait, Closed, TimeWait};
        let info = stream.info();
        match self {
            Event::Data { total, .. } => info.bytes_received == total as u64,
            Event::Fin => info.state == CloseWait,
            Event::Closed => matches!(info.state, TimeWait | Closed),
        }
    }
}

/// Checks for `EPOLLRDHUP`, which shows a FIN even behind unread data.
fn is_read_closed(stream: &TcpStream) -> io::Result<bool> {
    let (mut poll, mut events) = (Poll::new()?, Events::with_capacity(1));
    let source = &mut SourceFd(&stream.as_raw_fd());
    poll.registry()
        .register(source, Token(0), Interest::READABLE)?;
    poll.poll(&mut events, Some(Duration::ZERO))?;
    Ok(events.iter().any(mio::event::Event::is_read_closed))
}

/// Polls `condition` until it holds. Returns false at the deadline.
pub(crate) fn wait_until(mut condition: impl FnMut() -> bool) -> bool {
    let start = now();
    let mut backoff = Duration::from_micros(100);
    while !condition() {
        if start.elapsed() > DEADLINE {
            return condition();
        }
        thread::park_timeout(backoff);
        backoff = (backoff * 2).min(Duration::from_millis(4));
    }
    true
}

#[expect(clippy::disallowed_methods, reason = "a deadline needs a clock")]
pub(crate) fn now() -> Instant {
    Instant::now()
}
