//! [`StreamError`], and conversions from internal errors to `io::Error`.

use std::io;
use std::net::SocketAddr;

use aqueduct_proto::config::ConfigError;
use aqueduct_proto::connection::{DatagramError, ReadError, WriteError};
use aqueduct_proto::error::{CloseReason, SecureError, TlsAlert};

use crate::runtime::{Blocked, ConnectionRef, Shard};

/// The details of a stream's `io::Error`, available through `get_ref`.
///
/// ```
/// # use aqueduct_net as aqueduct;
/// use aqueduct::{Stream, StreamError};
/// use std::net::UdpSocket;
///
/// // Find an unused port by binding a socket and dropping it.
/// let free = UdpSocket::bind("127.0.0.1:0")?.local_addr()?;
/// let error = Stream::connect(free).expect_err("nobody listens");
/// assert_eq!(error.kind(), std::io::ErrorKind::ConnectionRefused);
/// let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<StreamError>());
/// assert!(cause.expect("typed").to_string().contains(&free.to_string()));
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StreamError {
    /// The connection could not be opened, or failed later.
    #[error("connection to {peer} failed: {}", most_specific(reason, *alert))]
    Failed {
        /// The peer's address.
        peer: SocketAddr,
        /// The cause of the failure.
        reason: CloseReason,
        /// The TLS alert with which the peer ended the handshake. It tells the causes of
        /// [`SecureError::NotAllowed`] apart.
        alert: Option<TlsAlert>,
    },
    /// A write followed a shutdown or the end of the connection.
    #[error("cannot write to {peer}: the stream is shut down or closed")]
    WriteClosed {
        /// The peer's address.
        peer: SocketAddr,
    },
    /// The connection is closed.
    #[error("the stream to {peer} is not connected")]
    NotConnected {
        /// The peer's address.
        peer: SocketAddr,
    },
    /// Delivery was not confirmed before the timeout.
    #[error("timed out waiting for {peer} to confirm delivery; the data may still arrive")]
    Undelivered {
        /// The peer's address.
        peer: SocketAddr,
    },
}

impl StreamError {
    /// Returns the error kind that `std::net::TcpStream` would report.
    pub fn kind(&self) -> io::ErrorKind {
        match self {
            StreamError::Failed { reason, .. } => reason.kind(),
            StreamError::WriteClosed { .. } => io::ErrorKind::BrokenPipe,
            StreamError::NotConnected { .. } => io::ErrorKind::NotConnected,
            StreamError::Undelivered { .. } => io::ErrorKind::TimedOut,
        }
    }
}

/// Returns the alert as a reason if there is one, because its message says more.
fn most_specific(reason: &CloseReason, alert: Option<TlsAlert>) -> CloseReason {
    match alert {
        Some(TlsAlert(number)) => CloseReason::Secure(SecureError::Alert(number)),
        None => reason.clone(),
    }
}

impl From<StreamError> for io::Error {
    fn from(error: StreamError) -> Self {
        io::Error::new(error.kind(), error)
    }
}

/// What the error of a real or a simulated connection says besides its reason.
pub(super) trait ErrorDetails {
    fn peer(&self) -> SocketAddr;

    fn peer_alert(&self) -> Option<TlsAlert>;
}

impl ErrorDetails for ConnectionRef {
    fn peer(&self) -> SocketAddr {
        self.peer
    }

    fn peer_alert(&self) -> Option<TlsAlert> {
        self.lock().connection().peer_alert()
    }
}

/// Returns the error for a connection that failed. The caller must not hold its lock.
pub(super) fn failed(conn: &impl ErrorDetails, reason: CloseReason) -> io::Error {
    let is_tls = matches!(reason, CloseReason::Secure(_));
    let alert = is_tls.then(|| conn.peer_alert());
    io::Error::from(StreamError::Failed {
        peer: conn.peer(),
        reason,
        alert: alert.flatten(),
    })
}

/// Returns the error for a handle whose event loop is out of reach.
fn unusable(peer: SocketAddr, reason: CloseReason) -> io::Error {
    io::Error::from(StreamError::Failed {
        peer,
        reason,
        alert: None,
    })
}

/// Fails in a forked child, which must not use its parent's sockets.
pub(super) fn check_process(shard: &Shard, address: SocketAddr) -> io::Result<()> {
    if shard.is_inherited() {
        return Err(unusable(address, CloseReason::Forked));
    }
    Ok(())
}

/// Wraps a configuration error as `InvalidInput`.
pub(super) fn invalid(error: ConfigError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, error)
}

/// Converts a read error, as [`failed`] does. `Blocked` becomes `WouldBlock`.
pub(super) fn read_error(conn: &impl ErrorDetails, error: ReadError) -> io::Error {
    match error {
        ReadError::Blocked => io::ErrorKind::WouldBlock.into(),
        ReadError::Failed(reason) => failed(conn, reason),
        other => io::Error::other(other),
    }
}

/// Converts a write error, as [`failed`] does. `Blocked` becomes `WouldBlock`.
pub(super) fn write_error(conn: &impl ErrorDetails, error: WriteError) -> io::Error {
    match error {
        WriteError::Blocked => io::ErrorKind::WouldBlock.into(),
        WriteError::Closed => StreamError::WriteClosed { peer: conn.peer() }.into(),
        WriteError::Failed(reason) => failed(conn, reason),
        other => io::Error::other(other),
    }
}

/// Converts the error of sending or receiving a datagram. `Blocked` becomes `WouldBlock`.
pub(super) fn datagram_error(peer: SocketAddr, error: DatagramError) -> io::Error {
    let kind = match error {
        DatagramError::Blocked => io::ErrorKind::WouldBlock,
        DatagramError::Unsupported => io::ErrorKind::Unsupported,
        DatagramError::TooLarge { .. } => io::ErrorKind::InvalidInput,
        DatagramError::Closed => return StreamError::NotConnected { peer }.into(),
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, error)
}

/// Converts the reason why a wait ended early to the error that the platform's TCP would report.
pub(super) fn blocked_error(peer: SocketAddr, blocked: Blocked) -> io::Error {
    match blocked {
        Blocked::TimedOut if cfg!(windows) => io::ErrorKind::TimedOut.into(),
        Blocked::Nonblocking | Blocked::TimedOut => io::ErrorKind::WouldBlock.into(),
        Blocked::LoopEnded => unusable(peer, CloseReason::LoopEnded),
        Blocked::Forked => unusable(peer, CloseReason::Forked),
    }
}
