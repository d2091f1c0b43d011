//! The reasons why a connection can fail.
//!
//! Errors of a single operation are defined next to that operation.

mod alert;

use std::fmt;
use std::io;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::alert::TlsAlert;

/// The code in a RST packet (docs/spec/WIRE.md, "RST").
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ResetCode(u16);

impl ResetCode {
    /// The application aborted, or closed with a linger time of 0.
    pub const ABORTED: ResetCode = ResetCode(0);
    /// There is no listener.
    pub const REFUSED: ResetCode = ResetCode(1);
    /// The stream was closed with received data unread.
    pub const UNREAD: ResetCode = ResetCode(2);
    /// The peer violated the protocol.
    pub const PROTOCOL: ResetCode = ResetCode(3);
    /// A critical option is unknown, or the datagram limit is below 1,200 bytes.
    pub const UNSUPPORTED: ResetCode = ResetCode(4);
    /// A resource limit was exceeded.
    pub const RESOURCES: ResetCode = ResetCode(5);
    /// The user timeout of the RST's sender expired.
    pub const TIMED_OUT: ResetCode = ResetCode(6);
    /// A plaintext SYN reached a secure listener.
    pub const MODE: ResetCode = ResetCode(7);
    /// The first code available to applications.
    pub const APPLICATION: u16 = 256;

    /// Creates a code from its number.
    pub const fn new(code: u16) -> Self {
        ResetCode(code)
    }

    /// Returns the number of the code.
    pub const fn get(self) -> u16 {
        self.0
    }

    /// Returns `code` if applications may use it, and otherwise `ABORTED`.
    pub const fn from_application(code: u16) -> Self {
        if code >= Self::APPLICATION {
            ResetCode(code)
        } else {
            ResetCode::ABORTED
        }
    }
}

impl fmt::Display for ResetCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let meaning = match *self {
            Self::ABORTED => "aborted by the application",
            Self::REFUSED => "no listener",
            Self::UNREAD => "closed with unread data",
            Self::PROTOCOL => "protocol violation",
            Self::UNSUPPORTED => "unsupported option or datagram size",
            Self::RESOURCES => "resource limit exceeded",
            Self::TIMED_OUT => "user timeout",
            Self::MODE => "secure mode required",
            ResetCode(Self::APPLICATION..) => "defined by the application",
            _ => "reserved",
        };
        write!(f, "code {}: {meaning}", self.0)
    }
}

/// Prints the meaning of the code as well as its number, because users see the `Debug` form after
/// `unwrap` or when `main` returns an error.
impl fmt::Debug for ResetCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ResetCode({self})")
    }
}

/// What an ICMP message or the local routing table reported as unreachable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Unreachable {
    /// The host is down, or a router filters traffic to it.
    #[error("the peer's host is unreachable")]
    Host,
    /// There is no route to the network.
    #[error("the peer's network is unreachable")]
    Network,
}

/// A protocol violation by the peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PeerFault {
    /// The peer repeatedly acknowledged packets that were never sent.
    #[error("it acknowledged packets that were never sent")]
    AcknowledgedUnsent,
    /// The peer sent two different final sizes for its stream, or data beyond the final size.
    #[error("it changed the final size of its stream")]
    FinalSize,
}

/// The reason why a secure connection could not be opened or continued.
///
/// `Untrusted` and `NotAllowed` have the kind `PermissionDenied`, and `PlaintextPeer` has
/// `ConnectionRefused`. The peer's alerts about this side's key, certificate or server name give
/// `NotAllowed`, and `decrypt_error` gives `Tampered`. Neither holds the alert, which a stream's
/// `StreamError::Failed` has in its field `alert`.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SecureError {
    /// The peer does not use secure mode.
    #[error("the peer uses plaintext, and this side requires secure mode")]
    PlaintextPeer,
    /// This side does not trust the peer's key or certificate. The field gives the reason.
    #[error("the peer is not trusted: {0}")]
    Untrusted(Box<str>),
    /// The peer does not accept this side's key or certificate, or the server name. The message of
    /// a stream's `io::Error` names the peer's TLS alert.
    #[error("the peer does not allow this side's key")]
    NotAllowed,
    /// The handshake was modified in transit.
    #[error("the handshake was modified in transit")]
    Tampered,
    /// The peer answered the SYN, but did not complete the TLS handshake.
    #[error("the TLS handshake timed out")]
    TimedOut,
    /// The peer ended the handshake with this TLS alert (RFC 8446 s6).
    #[error("the peer ended the TLS handshake with alert {}", TlsAlert(*.0))]
    Alert(u8),
    /// Any other failure.
    #[error("secure mode failed: {0}")]
    Failed(Box<str>),
}

impl SecureError {
    /// The TLS alert `decrypt_error`.
    pub(crate) const TAMPERED_ALERT: u8 = 51;
    /// The TLS alert `internal_error`.
    pub(crate) const INTERNAL_ALERT: u8 = 80;
    /// The TLS alert `user_canceled`.
    pub(crate) const CANCELED_ALERT: u8 = 90;

    pub(crate) fn from_alert(alert: u8) -> Self {
        match alert {
            // The certificate alerts, `access_denied` and `certificate_required`.
            42..=46 | 48 | 49 | 116 => SecureError::NotAllowed,
            Self::TAMPERED_ALERT => SecureError::Tampered,
            _ => SecureError::Alert(alert),
        }
    }

    /// Returns the kind of the `io::Error`.
    pub fn kind(&self) -> io::ErrorKind {
        match self {
            Self::PlaintextPeer => io::ErrorKind::ConnectionRefused,
            Self::Untrusted(_) | Self::NotAllowed => io::ErrorKind::PermissionDenied,
            Self::TimedOut => io::ErrorKind::TimedOut,
            Self::Alert(Self::CANCELED_ALERT) => io::ErrorKind::ConnectionReset,
            Self::Tampered | Self::Alert(_) | Self::Failed(_) => io::ErrorKind::InvalidData,
        }
    }
}

/// The reason why a connection ended without an orderly close.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CloseReason {
    /// The peer or its host reported that the address has no listener.
    #[error("the peer refused the connection: no listener on that port")]
    Refused,
    /// The peer lacks a required feature.
    #[error("the peer does not support this connection ({0})")]
    Unsupported(ResetCode),
    /// The peers have no protocol version in common.
    #[error("the peer supports no common protocol version")]
    Version,
    /// The connect timeout expired.
    #[error(
        "no response to {attempts} SYNs in {after:.1?}; check the address and that UDP is allowed"
    )]
    ConnectTimedOut {
        /// SYNs sent.
        attempts: u32,
        /// The time spent connecting.
        after: Duration,
    },
    /// The user timeout expired because the peer stopped acknowledging data.
    #[error("the peer acknowledged nothing for {after:?} (the user timeout)")]
    TimedOut {
        /// How long the oldest byte was unacknowledged.
        after: Duration,
    },
    /// The peer did not respond to keep-alive probes.
    #[error("the peer did not answer {probes} keep-alive probes")]
    KeepAlive {
        /// Probes sent.
        probes: u32,
    },
    /// Nothing was received within the [peer timeout](crate::Config::with_peer_timeout).
    #[error("the peer was silent for {after:?} (the peer timeout)")]
    Silent {
        /// The peer timeout.
        after: Duration,
    },
    /// Nothing was received within the negotiated idle timeout.
    #[error("the peer was silent for {after:?} (the idle timeout)")]
    Idle {
        /// The negotiated idle timeout.
        after: Duration,
    },
    /// The peer reset the connection.
    #[error("the peer reset the connection ({0})")]
    Reset(ResetCode),
    /// The peer finished sending and then reset the connection, so it will read no more data. This
    /// corresponds to `EPIPE` in TCP.
    #[error("the peer has closed the connection")]
    ReadSideGone,
    /// The connection closed normally before the peer reported that its application had read all
    /// data. No further report can arrive.
    #[error("the connection closed before the peer reported reading all data")]
    Ended,
    /// The peer has no state for the connection, usually because it restarted. Behind a balancer, other
    /// servers have answered instead. In a [declared](crate::Config::with_pool) pool, a search has
    /// failed to find the peer.
    #[error(
        "the peer has no record of this connection; it may have restarted, or its balancer now \
         chooses other servers (check that those have `--pool` or `Config::with_pool`)"
    )]
    Forgotten,
    /// The peer's host reported the port closed, usually because the process exited.
    #[error("the peer's host reports that its port is closed")]
    Gone,
    /// The peer violated the protocol.
    #[error("the peer violated the protocol: {0}")]
    Protocol(#[from] PeerFault),
    /// This side aborted the connection.
    #[error("the connection was aborted locally ({0})")]
    Aborted(ResetCode),
    /// A resource limit was exceeded.
    #[error("the connection was aborted at a local resource limit ({0})")]
    Resources(&'static str),
    /// The event loop of the socket has stopped.
    #[error("the event loop of this socket has stopped")]
    LoopEnded,
    /// The peer was reported unreachable, either while connecting or during an outage that lasted
    /// until the user timeout.
    #[error(transparent)]
    Unreachable(Unreachable),
    /// The handle was inherited through `fork`, and only the parent process can use it.
    #[error("the handle belongs to the parent process and cannot be used after fork")]
    Forked,
    /// Secure mode has failed.
    #[error(transparent)]
    Secure(SecureError),
    /// The stream was closed locally before all of its data was read, as at process exit.
    #[error("the stream was closed locally, and its unread data was discarded")]
    Discarded,
    /// A TCP server has accepted the connection of the fallback, but does not speak its protocol.
    #[error("the TCP server on that port does not speak aqueduct's TCP fallback")]
    OtherServer,
    /// The connect has returned, but the server has not confirmed the last packets of the handshake.
    #[error(
        "the server did not confirm the handshake in {after:.0?}; it or the path is overloaded or down"
    )]
    Unconfirmed {
        /// How long the client has waited.
        after: Duration,
    },
}

impl CloseReason {
    /// Returns the error kind that `std::net::TcpStream` would report.
    pub fn kind(&self) -> io::ErrorKind {
        use io::ErrorKind::*;
        match self {
            Self::Refused | Self::Unsupported(_) | Self::OtherServer => ConnectionRefused,
            Self::Version => Unsupported,
            Self::ConnectTimedOut { .. }
            | Self::Unconfirmed { .. }
            | Self::TimedOut { .. }
            | Self::KeepAlive { .. }
            | Self::Silent { .. }
            | Self::Idle { .. } => TimedOut,
            Self::Reset(_) | Self::Forgotten | Self::Gone | Self::Protocol(_) => ConnectionReset,
            Self::ReadSideGone => BrokenPipe,
            Self::Ended => NotConnected,
            Self::Aborted(_) | Self::Resources(_) | Self::Discarded => ConnectionAborted,
            Self::LoopEnded | Self::Forked => Other,
            Self::Unreachable(Unreachable::Host) => HostUnreachable,
            Self::Unreachable(Unreachable::Network) => NetworkUnreachable,
            Self::Secure(error) => error.kind(),
        }
    }
}
