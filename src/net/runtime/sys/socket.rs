//! A non-blocking UDP socket that uses the offloads of its platform.
//!
//! It hides three platform differences: batching (GSO and GRO), per-packet metadata (ECN and the
//! local address), and the meaning of send errors. Queueing is left to `UdpIo`.

#[cfg(all(target_os = "linux", not(model)))]
#[cfg_attr(
    feature = "_portable",
    expect(dead_code, reason = "built so that it is linted and tested")
)]
mod linux;
#[cfg(not(model))]
mod open;
#[cfg(all(target_os = "linux", not(model)))]
#[cfg_attr(feature = "_portable", allow(dead_code, reason = "as for `linux`"))]
mod pooled;
#[cfg(all(any(not(target_os = "linux"), test, feature = "_portable"), not(model)))]
#[cfg_attr(
    all(target_os = "linux", not(feature = "_portable")),
    expect(dead_code, reason = "built here so that its tests run")
)]
mod portable;
#[cfg(not(model))]
mod ports;
#[cfg(all(target_os = "linux", not(feature = "_portable"), not(model)))]
pub(crate) mod sharing;
#[cfg(all(target_os = "linux", not(feature = "_portable"), not(model)))]
mod steering;
#[cfg(not(model))]
mod udp_memory;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use aqueduct_proto::error::Unreachable;
use aqueduct_proto::wire::Meta;

use super::Namespace;
#[cfg(not(model))]
pub(super) use open::set_ttl;
#[cfg(not(model))]
use open::{adopt_plain, open_plain, ttl};
#[cfg(feature = "tokio")]
pub(crate) use {open::new_nonblocking, ports::bind_fresh};

#[cfg(all(target_os = "linux", not(feature = "_portable"), not(model)))]
pub(crate) use linux::{Receiver, Socket};
#[cfg(all(any(not(target_os = "linux"), feature = "_portable"), not(model)))]
pub(crate) use portable::{Receiver, Socket};

#[cfg(model)]
pub(crate) use super::model::{Receiver, Socket};

/// Datagrams from one peer that were received in one call, back to back in the buffer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecvBatch {
    pub(crate) meta: Meta,
    /// The total length in bytes.
    pub(crate) len: usize,
    /// The length of each datagram. The last one may be shorter.
    pub(crate) stride: usize,
    /// Whether the kernel truncated the datagram, which makes it unusable.
    pub(crate) truncated: bool,
    /// The socket's count of datagrams dropped for lack of buffer space, if the kernel reports it.
    pub(crate) drops: Option<u32>,
}

/// What a socket still holds after a receive call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Remaining {
    /// The socket was empty, so an event will report its next datagram.
    #[cfg_attr(not(target_os = "linux"), allow(dead_code))]
    Nothing,
    Unknown,
}

/// An entry of the error queue. The sent packet that it quotes is in the receive buffer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IcmpReport {
    /// The destination of the quoted packet.
    pub(crate) to: SocketAddr,
    /// The length of the quoted packet. It is zero except on Linux.
    pub(crate) quoted: usize,
    /// The error, or `None` for one that this crate does not trust, such as "packet too big".
    pub(crate) error: Option<Icmp>,
}

/// The ICMP errors that affect a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Icmp {
    PortUnreachable,
    /// Port unreachable from another address than the packet's destination: a firewall on the path.
    #[cfg_attr(not(target_os = "linux"), allow(dead_code))]
    Rejected,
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
/// A failed send on a shared socket does not reveal the reason, because its error may concern
/// another peer. Returns `None` on a thread outside `namespace`, because that thread has different
/// routes.
pub(crate) fn route_error(to: SocketAddr, namespace: Namespace) -> Option<Unreachable> {
    if !namespace.is_current() {
        return None;
    }
    let socket = std::net::UdpSocket::bind((unspecified_like(to.ip()), 0)).ok()?;
    match Icmp::of(socket.connect(to).err()?.kind())? {
        Icmp::Unreachable(error) => Some(error),
        Icmp::PortUnreachable | Icmp::Rejected => None,
    }
}

/// The meaning of a send error. None of these is fatal to the socket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SendFailure {
    /// The send buffer is full. Nothing was sent, and a writable event will follow.
    Full,
    /// The device queue is full. No event will follow, so retry soon.
    Congested,
    /// The call reported an ICMP error about an earlier packet, perhaps to another peer, and sent
    /// nothing.
    EarlierIcmp,
    /// The datagrams exceed the interface's MTU. Trust this only if a retry fails too, because the
    /// first error may come from an ICMP message, which can be forged.
    TooLarge,
    /// The path does not support GSO batches.
    Offload,
    /// This host has no route to the peer, or has lost the socket's address. Trust this only if a
    /// retry fails too, because the first error may come from an ICMP message.
    NoRoute,
    /// Any other error, which is treated as packet loss.
    Lost,
}

impl SendFailure {
    /// Classifies a send error. `batch` is true if the send used GSO.
    fn of(error: &io::Error, batch: bool) -> SendFailure {
        use io::ErrorKind::{
            AddrNotAvailable, HostUnreachable, InvalidInput, NetworkDown, NetworkUnreachable,
            WouldBlock,
        };
        match error.kind() {
            WouldBlock => return SendFailure::Full,
            InvalidInput if batch => return SendFailure::Offload,
            // Linux returns EINVAL if the host has lost the IPv4 address of a connected socket.
            InvalidInput | AddrNotAvailable | NetworkDown | NetworkUnreachable
            | HostUnreachable => return SendFailure::NoRoute,
            _ => {}
        }
        match error.raw_os_error() {
            Some(code) if code == codes::EMSGSIZE => SendFailure::TooLarge,
            _ if is_icmp_error(error) => SendFailure::EarlierIcmp,
            Some(code) if code == codes::ENOBUFS => SendFailure::Congested,
            Some(code) if code == codes::EIO && batch => SendFailure::Offload,
            _ => SendFailure::Lost,
        }
    }
}

/// Whether an error reports an ICMP message about an earlier packet, so that repeating the call may
/// succeed. Linux has more such errors than `io::ErrorKind` has variants.
pub(crate) fn is_icmp_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionRefused, ConnectionReset, HostUnreachable, NetworkUnreachable};
    let kinds = [
        ConnectionRefused,
        ConnectionReset,
        HostUnreachable,
        NetworkUnreachable,
    ];
    let code = error.raw_os_error();
    kinds.contains(&error.kind()) || code.is_some_and(|code| codes::ICMP_ERRORS.contains(&code))
}

#[cfg(all(unix, not(model)))]
mod codes {
    pub(super) use libc::{EIO, EMSGSIZE, ENOBUFS};

    /// The errors caused by ICMP messages that `io::ErrorKind` does not identify.
    pub(super) const ICMP_ERRORS: &[i32] = &[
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
    /// The errors caused by ICMP messages: `WSAEMSGSIZE`, `WSAENETRESET` (an expired TTL) and
    /// `WSAEHOSTDOWN`.
    pub(super) const ICMP_ERRORS: &[i32] = &[EMSGSIZE, 10_052, 10_064];
    pub(super) const ENOBUFS: i32 = 10_055;
    pub(super) const EIO: i32 = 5;
}

/// The settings for opening a socket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SocketOptions {
    /// The local address; port 0 lets the system choose.
    pub(crate) bind: SocketAddr,
    /// The peer to connect the socket to, if any. The kernel then reports a closed port at once.
    pub(crate) peer: Option<SocketAddr>,
    /// The requested size of the kernel's send and receive buffers, in bytes.
    pub(crate) buffer: usize,
    /// Whether to join other sockets on this address. See [`Socket::enable_reuse_port`].
    pub(crate) reuse_port: bool,
    /// The network namespace of the thread that opens it.
    pub(crate) namespace: Namespace,
    /// Whether the application chose the address, device or TOS, so the socket must not be
    /// replaced.
    pub(crate) is_pinned: bool,
    /// Whether the socket is opened for outgoing connections, which prefer even ports.
    pub(crate) is_outgoing: bool,
}

impl SocketOptions {
    /// Returns options for an unconnected socket.
    pub(crate) fn at(bind: SocketAddr, buffer: usize) -> Self {
        Self::in_namespace(Namespace::current(), bind, buffer)
    }

    fn in_namespace(namespace: Namespace, bind: SocketAddr, buffer: usize) -> Self {
        SocketOptions {
            bind,
            peer: None,
            buffer,
            reuse_port: false,
            namespace,
            is_pinned: false,
            is_outgoing: false,
        }
    }

    /// Returns options for a socket that carries one stream to `peer`. A shard must exist.
    pub(crate) fn toward(peer: SocketAddr, buffer: usize) -> Self {
        let any = SocketAddr::new(unspecified_like(peer.ip()), 0);
        SocketOptions {
            peer: Some(peer),
            is_outgoing: true,
            ..Self::in_namespace(Namespace::current_among_threads(), any, buffer)
        }
    }
}

#[cfg(any(not(target_os = "linux"), feature = "_portable", model))]
impl Socket {
    /// Always fails on this platform. On Linux, it allows other sockets to bind this socket's
    /// address.
    ///
    /// # Errors
    /// Always `Unsupported`, because only Linux lets a program choose which socket gets a packet.
    pub(crate) fn enable_reuse_port(&self) -> io::Result<()> {
        let text = "several shards of an endpoint need Linux";
        Err(io::Error::new(io::ErrorKind::Unsupported, text))
    }

    /// Always fails on this platform. On Linux, it makes the kernel deliver each packet to the
    /// socket of its shard.
    ///
    /// # Errors
    /// As [`Socket::enable_reuse_port`].
    pub(crate) fn steer(&self, _count: usize) -> io::Result<()> {
        self.enable_reuse_port()
    }

    /// Always fails, because only Linux has dedicated sockets.
    #[cfg(not(model))]
    pub(crate) fn open_dedicated(_: &SocketOptions) -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Does nothing, because only Linux has dedicated sockets.
    #[cfg(not(model))]
    pub(crate) fn end_dedication(&self) -> io::Result<()> {
        Ok(())
    }

    /// Returns 0, because only Linux has further sockets.
    pub(crate) fn further(&self) -> usize {
        0
    }

    /// Always fails on this platform.
    pub(crate) fn send_on_further(
        &self,
        _index: usize,
        _to: &aqueduct_proto::wire::Transmit,
        _bytes: &[u8],
        _segment: usize,
    ) -> Result<(), SendFailure> {
        Err(SendFailure::Full)
    }

    /// Takes one entry from the error queue. On Linux, it also handles a shared port.
    pub(crate) fn next_error(&self, into: &mut Receiver) -> Option<IcmpReport> {
        self.receive_error(into)
    }
}

/// Returns the wildcard address of the same family as `ip`.
fn unspecified_like(ip: IpAddr) -> IpAddr {
    match ip {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    }
}

#[cfg(test)]
mod tests;
