//! A UDP socket that never blocks, with the offloads that its platform has.
//!
//! The facade hides three things: batches (one call carries many datagrams where the kernel can), marks
//! (ECN, the local address), and what a send error means. It keeps no queue: `UdpIo` does.

#[cfg(all(target_os = "linux", not(model)))]
#[cfg_attr(
    feature = "_portable",
    expect(dead_code, reason = "built so that it is linted and tested")
)]
mod linux;
#[cfg(not(model))]
mod open;
#[cfg(all(any(not(target_os = "linux"), test, feature = "_portable"), not(model)))]
#[cfg_attr(
    all(target_os = "linux", not(feature = "_portable")),
    expect(dead_code, reason = "built here so that its tests run")
)]
mod portable;
#[cfg(not(model))]
mod ports;
#[cfg(all(target_os = "linux", not(feature = "_portable"), not(model)))]
mod steering;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use aqueduct_proto::error::Unreachable;
use aqueduct_proto::wire::Meta;

use super::Namespace;
#[cfg(not(model))]
use open::{adopt_plain, open_plain, set_ttl, ttl};
#[cfg(feature = "tokio")]
pub(crate) use {open::new_nonblocking, ports::bind_fresh};

#[cfg(all(target_os = "linux", not(feature = "_portable"), not(model)))]
pub(crate) use linux::{Receiver, Socket};
#[cfg(all(any(not(target_os = "linux"), feature = "_portable"), not(model)))]
pub(crate) use portable::{Receiver, Socket};

#[cfg(model)]
pub(crate) use super::model::{Receiver, Socket};

/// Datagrams that arrived together from one peer: they fill the buffer, each `stride` bytes but the last.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecvBatch {
    pub(crate) meta: Meta,
    /// Bytes in the buffer.
    pub(crate) len: usize,
    /// Bytes of each datagram but the last.
    pub(crate) stride: usize,
    /// Whether the kernel cut the datagram off: what is left of it is no use.
    pub(crate) truncated: bool,
    /// Datagrams that the kernel has dropped because the receive buffer was full, if it says so.
    pub(crate) drops: Option<u32>,
}

/// An ICMP error, and where in the buffer the packet of ours stands that it quotes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IcmpReport {
    /// Where our packet went.
    pub(crate) to: SocketAddr,
    /// Bytes of the packet in the buffer. Only Linux quotes any.
    pub(crate) quoted: usize,
    /// What happened to it; `None` for what this crate does not believe, as "packet too big".
    pub(crate) error: Option<Icmp>,
}

/// The ICMP errors that affect a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Icmp {
    PortUnreachable,
    Unreachable(Unreachable),
}

impl Icmp {
    /// Returns the ICMP error that a connected socket reports as `kind`.
    fn of(kind: io::ErrorKind) -> Option<Icmp> {
        use io::ErrorKind::*;
        match kind {
            // Windows reports a closed port as a reset.
            ConnectionRefused | ConnectionReset => Some(Icmp::PortUnreachable),
            HostUnreachable => Some(Icmp::Unreachable(Unreachable::Host)),
            NetworkUnreachable => Some(Icmp::Unreachable(Unreachable::Network)),
            _ => None,
        }
    }
}

/// Asks the routing table why `to` is unreachable, without sending anything.
///
/// The error of a send on a shared socket is no proof, because it may concern another peer.
/// A thread outside `namespace` has other routes, and gets `None`.
pub(crate) fn route_error(to: SocketAddr, namespace: Namespace) -> Option<Unreachable> {
    if !namespace.is_current() {
        return None;
    }
    let socket = std::net::UdpSocket::bind((unspecified_like(to.ip()), 0)).ok()?;
    match Icmp::of(socket.connect(to).err()?.kind())? {
        Icmp::Unreachable(error) => Some(error),
        Icmp::PortUnreachable => None,
    }
}

/// What a failed send means (semantics are those of a datagram: no error of one send ends anything).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SendFailure {
    /// The socket is full: nothing was sent, and it will say when it has room.
    Full,
    /// The queue below the socket is full: try again soon.
    Congested,
    /// The error belongs to an earlier packet, perhaps another peer's; nothing was sent.
    Poisoned,
    /// The datagrams are larger than the interface takes, if the second try says so too: the first may tell
    /// the news of an ICMP message, which anybody can forge.
    TooLarge,
    /// The path does not take offloaded batches.
    Offload,
    /// This host has no way to the peer, or no longer the address that the socket has, if the second try says
    /// so too: the first may tell the news of an ICMP message.
    Away,
    /// As good as lost on the way.
    Lost,
}

impl SendFailure {
    /// What the error of a send means; `batch` tells whether it was to be segmented below.
    fn of(error: &io::Error, batch: bool) -> SendFailure {
        use io::ErrorKind::{
            AddrNotAvailable, HostUnreachable, InvalidInput, NetworkDown, NetworkUnreachable,
            WouldBlock,
        };
        match error.kind() {
            WouldBlock => return SendFailure::Full,
            InvalidInput if batch => return SendFailure::Offload,
            // Linux says "invalid" of an IPv4 address that the host had when the socket was connected.
            InvalidInput | AddrNotAvailable | NetworkDown | NetworkUnreachable
            | HostUnreachable => return SendFailure::Away,
            _ => {}
        }
        match error.raw_os_error() {
            Some(code) if code == codes::EMSGSIZE => SendFailure::TooLarge,
            _ if is_packet_error(error) => SendFailure::Poisoned,
            Some(code) if code == codes::ENOBUFS => SendFailure::Congested,
            Some(code) if code == codes::EIO && batch => SendFailure::Offload,
            _ => SendFailure::Lost,
        }
    }
}

/// Whether the error of a call tells of an earlier packet, by ICMP, and nothing about the call: the socket
/// goes on, and the same call may do better. Linux has more of these errors than `io::ErrorKind` has names.
pub(crate) fn is_packet_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionRefused, ConnectionReset, HostUnreachable, NetworkUnreachable};
    let kinds = [
        ConnectionRefused,
        ConnectionReset,
        HostUnreachable,
        NetworkUnreachable,
    ];
    let code = error.raw_os_error();
    kinds.contains(&error.kind()) || code.is_some_and(|code| codes::NEWS.contains(&code))
}

#[cfg(all(unix, not(model)))]
mod codes {
    pub(super) use libc::{EIO, EMSGSIZE, ENOBUFS};

    /// The errors that other ICMP messages about a packet cause.
    pub(super) const NEWS: &[i32] = &[
        EMSGSIZE,
        libc::EPROTO,
        libc::ENOPROTOOPT,
        libc::EOPNOTSUPP,
        libc::EHOSTDOWN,
        #[cfg(any(target_os = "linux", target_os = "android"))]
        libc::ENONET,
        libc::EACCES,
    ];
}

/// Winsock's error codes.
#[cfg(any(not(unix), model))]
mod codes {
    pub(super) const EMSGSIZE: i32 = 10_040;
    /// Also `WSAENETRESET`, for an expired TTL, and `WSAEHOSTDOWN`.
    pub(super) const NEWS: &[i32] = &[EMSGSIZE, 10_052, 10_064];
    pub(super) const ENOBUFS: i32 = 10_055;
    pub(super) const EIO: i32 = 5;
}

/// What a socket is opened with.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SocketOptions {
    /// The local address; port 0 lets the system choose.
    pub(crate) bind: SocketAddr,
    /// The only peer, if there is to be one: the kernel then tells at once that its port is closed.
    pub(crate) peer: Option<SocketAddr>,
    /// Bytes asked for each of the kernel's two buffers.
    pub(crate) buffer: usize,
    /// Whether it joins sockets that have this address already and let others in ([`Socket::let_in`]).
    pub(crate) joins: bool,
    /// The network namespace of the thread that opens it.
    pub(crate) namespace: Namespace,
    /// Whether the application chose its address, device or TOS, so that no other may replace it.
    pub(crate) is_pinned: bool,
}

impl SocketOptions {
    /// Options for a socket that listens to everybody.
    pub(crate) fn at(bind: SocketAddr, buffer: usize) -> Self {
        SocketOptions {
            bind,
            peer: None,
            buffer,
            joins: false,
            namespace: Namespace::current(),
            is_pinned: false,
        }
    }

    /// Options for a socket of one stream to `peer`.
    pub(crate) fn toward(peer: SocketAddr, buffer: usize) -> Self {
        SocketOptions {
            peer: Some(peer),
            ..Self::at(SocketAddr::new(unspecified_like(peer.ip()), 0), buffer)
        }
    }
}

#[cfg(any(not(target_os = "linux"), feature = "_portable", model))]
impl Socket {
    /// Lets others join it at its address.
    ///
    /// # Errors
    /// `Unsupported`: no other system lets a program say which of them gets a packet.
    pub(crate) fn let_in(&self) -> io::Result<()> {
        let text = "several shards of an endpoint need Linux";
        Err(io::Error::new(io::ErrorKind::Unsupported, text))
    }

    /// Has each packet come to the socket of its shard.
    ///
    /// # Errors
    /// As [`Socket::let_in`].
    pub(crate) fn steer(&self, _count: usize) -> io::Result<()> {
        self.let_in()
    }
}

/// The address that means "any" in the family of `ip`.
fn unspecified_like(ip: IpAddr) -> IpAddr {
    match ip {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    }
}

#[cfg(test)]
mod tests;
