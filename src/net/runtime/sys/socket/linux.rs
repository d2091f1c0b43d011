//! The Linux socket, with GSO, GRO, the ICMP error queue and the kernel's drop counter.
//!
//! Unlike the other platforms, it does not use `quinn-udp`, because that crate:
//!
//! * has no space for `SO_RXQ_OVFL` in its control buffer;
//! * does not read the error queue;
//! * passes the destination on every send, which costs a connected socket a route lookup;
//! * probes the kernel's features with two IPv6 sockets whenever a socket is opened. That costs ten
//!   times as much as opening the socket, since the kernel patches its code for the first GRO
//!   socket of a family.

mod headers;
mod marking;
mod mmsg;
mod receive;
mod send;

use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::sync::{Arc, OnceLock};

use aqueduct_proto::wire::Ecn;
use mio::event::Source;
use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::sockopt::{
    IpRecvTos, Ipv4PacketInfo, Ipv4RecvErr, Ipv6RecvErr, Ipv6RecvPacketInfo, Ipv6RecvTClass,
    RxqOvfl, UdpGroSegment, UdpGsoSegment,
};
use nix::sys::socket::{
    ControlMessageOwned, MsgFlags, SockaddrStorage, getsockopt, recvmsg, setsockopt,
};
use rustix::net::sockopt::{
    Ipv4PathMtuDiscovery, Ipv6PathMtuDiscovery, set_ip_mtu_discover, set_ipv6_mtu_discover,
};
use socket2::SockRef;

use self::marking::Marking;
use super::pooled::Pooled;
use super::ports::PortUse;
use super::{Icmp, IcmpReport, SocketOptions, adopt_plain, open_plain};

pub(crate) use receive::Receiver;

/// Space for an extended error, and for the control messages that any datagram may have.
const ERROR_CONTROL_BYTES: usize = 256;

/// A UDP socket.
#[derive(Debug)]
pub(crate) struct Socket {
    /// Dropped first, so that the port's last use is recorded before another socket can bind it.
    _port: PortUse,
    pub(super) io: Arc<std::net::UdpSocket>,
    /// Set if further sockets have this address.
    pooled: Option<Box<Pooled>>,
    /// Set if other processes may take over the socket. Dropped after `io` and `pooled`.
    #[cfg(not(feature = "_portable"))]
    pub(super) share: Option<super::sharing::Share>,
    local: SocketAddr,
    v4: bool,
    connected: bool,
    /// The bound IP address of an unconnected or dedicated socket, unless it is a wildcard. This
    /// saves requesting the destination address with each datagram.
    pub(super) sole_ip: Option<IpAddr>,
    marking: Marking,
    /// The upper six bits of the TOS byte.
    dscp: u8,
    /// Whether the kernel supports GSO. Before Linux 4.18, it would send a batch as one datagram
    /// without any error.
    pub(super) has_gso: bool,
}

impl Socket {
    pub(crate) fn open(options: &SocketOptions) -> io::Result<Self> {
        Self::new(open_plain(options)?, options)
    }

    /// Takes over a socket that is bound to `options.bind`.
    pub(crate) fn adopt(io: std::net::UdpSocket, options: &SocketOptions) -> io::Result<Self> {
        adopt_plain(&io, options)?;
        // The ECN bits share the TOS byte with the application's DSCP. Read the DSCP, so that
        // setting the ECN bits can preserve it.
        let tos = match options.bind {
            SocketAddr::V4(_) => SockRef::from(&io).tos_v4(),
            SocketAddr::V6(_) => SockRef::from(&io).tclass_v6(),
        };
        let dscp = tos.unwrap_or(0).to_le_bytes()[0] & !0b11;
        Ok(Socket {
            dscp,
            ..Self::new(io, options)?
        })
    }

    fn new(io: std::net::UdpSocket, options: &SocketOptions) -> io::Result<Self> {
        static HAS_GSO: OnceLock<bool> = OnceLock::new();
        let v4 = options.bind.is_ipv4();
        let connected = options.peer.is_some();
        let is_any = options.bind.ip().to_canonical().is_unspecified();
        let sole_ip = (!connected && !is_any).then(|| options.bind.ip());
        // Forbid fragmentation, and do not let the kernel's path MTU estimate reject datagrams.
        let mut probing = set_ip_mtu_discover(&io, Ipv4PathMtuDiscovery::PROBE);
        if !v4 {
            probing = probing.and(set_ipv6_mtu_discover(&io, Ipv6PathMtuDiscovery::PROBE));
        }
        if let Err(errno) = probing {
            // Some gVisor releases lack the option.
            aqueduct_proto::log!(DEBUG, %errno, "IP_PMTUDISC_PROBE is not supported");
        }
        for errno in set_optional_options(&io, v4, is_any && !connected)
            .into_iter()
            .flatten()
        {
            aqueduct_proto::log!(DEBUG, %errno, "a socket option is not supported");
        }
        let local = io.local_addr()?;
        Ok(Socket {
            _port: PortUse::new(local.port(), options.peer),
            local,
            has_gso: *HAS_GSO.get_or_init(|| getsockopt(&io, UdpGsoSegment).is_ok()),
            io: Arc::new(io),
            pooled: None,
            #[cfg(not(feature = "_portable"))]
            share: None,
            v4,
            connected,
            sole_ip,
            marking: Marking::default(),
            dscp: 0,
        })
    }

    /// Also uses `further`, which must be registered with this socket's token.
    pub(crate) fn pool_with(&mut self, further: &[Socket]) {
        let sockets = std::iter::once(&*self).chain(further);
        let sockets = sockets.map(|it| it.io.clone()).collect();
        self.pooled = Some(Box::new(Pooled::new(sockets)));
        if let Err(error) = self.ttl().and_then(|ttl| self.set_ttl(ttl)) {
            aqueduct_proto::log!(DEBUG, %error, "cannot set the TTL of further sockets");
        }
    }

    /// Returns the number of further sockets.
    pub(crate) fn further(&self) -> usize {
        self.further_sockets().len()
    }

    fn further_sockets(&self) -> &[Arc<std::net::UdpSocket>] {
        self.pooled.as_ref().map_or(&[], |it| &it.sockets[1..])
    }

    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local)
    }

    /// Returns the socket, for reading its options.
    pub(crate) fn as_socket(&self) -> SockRef<'_> {
        SockRef::from(&*self.io)
    }

    /// Returns the receive buffer size in the kernel's accounting, or 0 if it is unknown.
    pub(crate) fn receive_buffer(&self) -> usize {
        SockRef::from(&self.io).recv_buffer_size().unwrap_or(0)
    }

    /// Sets the TTL or hop limit of outgoing packets.
    pub(crate) fn set_ttl(&self, ttl: u32) -> io::Result<()> {
        let mut sockets = std::iter::once(&self.io).chain(self.further_sockets());
        sockets.try_for_each(|io| super::set_ttl(&SockRef::from(io), self.v4, ttl))
    }

    /// Returns the TTL or hop limit of outgoing packets.
    pub(crate) fn ttl(&self) -> io::Result<u32> {
        super::ttl(&SockRef::from(&self.io), self.v4)
    }

    /// Takes one entry from the error queue, and stores the packet that it quotes in `into`.
    pub(crate) fn receive_error(&self, into: &mut Receiver) -> Option<IcmpReport> {
        match &self.pooled {
            Some(pooled) => pooled
                .with_errors()
                .find_map(|io| Self::take_error(io, into)),
            None => Self::take_error(&self.io, into),
        }
    }

    fn take_error(io: &std::net::UdpSocket, into: &mut Receiver) -> Option<IcmpReport> {
        let mut slices = [IoSliceMut::new(into.slabs.space())];
        let mut control = vec![0; ERROR_CONTROL_BYTES];
        let message = recvmsg::<SockaddrStorage>(
            io.as_raw_fd(),
            &mut slices,
            Some(&mut control),
            MsgFlags::MSG_ERRQUEUE | MsgFlags::MSG_DONTWAIT,
        )
        .ok()?;
        let to = message.address.as_ref().and_then(socket_addr)?;
        let error = message
            .cmsgs()
            .into_iter()
            .flatten()
            .find_map(|cmsg| icmp_error(&cmsg, to.ip()));
        Some(IcmpReport {
            to,
            quoted: message.bytes,
            error,
        })
    }
}

/// Sets the optional socket options, and returns the errors of those that the kernel rejected.
///
/// Without them the socket still works, but batches arrive as single datagrams, a closed port is
/// detected only by a timeout, and drops are not counted.
fn set_optional_options(
    io: &std::net::UdpSocket,
    v4: bool,
    has_many_ips: bool,
) -> [Option<Errno>; 6] {
    // An IPv6 socket may also carry IPv4, so it gets the IPv4 options too.
    let (mut ecn, mut errors, mut addresses) = (Ok(()), Ok(()), Ok(()));
    if !v4 {
        ecn = setsockopt(io, Ipv6RecvTClass, &true);
        errors = setsockopt(io, Ipv6RecvErr, &true);
    }
    if has_many_ips {
        addresses = if v4 {
            setsockopt(io, Ipv4PacketInfo, &true)
        } else {
            setsockopt(io, Ipv6RecvPacketInfo, &true)
        };
    }
    [
        setsockopt(io, UdpGroSegment, &true),
        setsockopt(io, IpRecvTos, &true).and(ecn),
        setsockopt(io, Ipv4RecvErr, &true),
        errors,
        addresses,
        setsockopt(io, RxqOvfl, &1),
    ]
    .map(Result::err)
}

/// This socket is never shared if the portable one replaces it.
#[cfg(feature = "_portable")]
impl Socket {
    fn has_successors(&self) -> bool {
        false
    }

    fn had_successors(&self) -> bool {
        false
    }

    fn relay(&self, _: &mut [super::RecvBatch], _: &mut Receiver) {}
}

impl Source for Socket {
    fn register(&mut self, registry: &Registry, token: Token, what: Interest) -> io::Result<()> {
        SourceFd(&self.io.as_raw_fd()).register(registry, token, what)
    }

    fn reregister(&mut self, registry: &Registry, token: Token, what: Interest) -> io::Result<()> {
        // An interest cannot be empty, and a UDP socket never has priority data.
        let without = |all: Interest, one| all.remove(one).unwrap_or(Interest::PRIORITY);
        let what = match self.has_successors() {
            true => without(what, Interest::READABLE),
            false => what,
        };
        for further in self.further_sockets() {
            let what = without(what, Interest::WRITABLE);
            SourceFd(&further.as_raw_fd()).reregister(registry, token, what)?;
        }
        SourceFd(&self.io.as_raw_fd()).reregister(registry, token, what)
    }

    fn deregister(&mut self, registry: &Registry) -> io::Result<()> {
        for further in self.further_sockets() {
            SourceFd(&further.as_raw_fd()).deregister(registry)?;
        }
        SourceFd(&self.io.as_raw_fd()).deregister(registry)
    }
}

fn socket_addr(address: &SockaddrStorage) -> Option<SocketAddr> {
    if let Some(v4) = address.as_sockaddr_in() {
        return Some(SocketAddr::from((v4.ip(), v4.port())));
    }
    let v6 = address.as_sockaddr_in6()?;
    Some(std::net::SocketAddrV6::new(v6.ip(), v6.port(), v6.flowinfo(), v6.scope_id()).into())
}

/// Decodes an entry of the error queue, if it is an ICMP error of a kind that this crate trusts.
/// `to` is the destination of the packet that caused it.
fn icmp_error(cmsg: &ControlMessageOwned, to: IpAddr) -> Option<Icmp> {
    let (error, sender) = match cmsg {
        ControlMessageOwned::Ipv4RecvErr(error, from) => (
            error,
            from.map(|it| IpAddr::from(it.sin_addr.s_addr.to_ne_bytes())),
        ),
        ControlMessageOwned::Ipv6RecvErr(error, from) => {
            (error, from.map(|it| IpAddr::from(it.sin6_addr.s6_addr)))
        }
        _ => return None,
    };
    // Only a known router or firewall is on the path. gVisor does not report the sender.
    let sender = sender.map(|it| it.to_canonical());
    let is_from_path = sender.is_some_and(|it| !it.is_unspecified() && it != to.to_canonical());
    if ![libc::SO_EE_ORIGIN_ICMP, libc::SO_EE_ORIGIN_ICMP6].contains(&error.ee_origin) {
        return None;
    }
    match Errno::from_raw(i32::try_from(error.ee_errno).ok()?) {
        Errno::ECONNREFUSED if is_from_path => Some(Icmp::Rejected),
        // ICMPv6 "administratively prohibited", and ICMP "host unknown" and "host isolated".
        Errno::EACCES | Errno::EHOSTDOWN | Errno::ENONET => {
            Icmp::of(io::ErrorKind::HostUnreachable)
        }
        errno => Icmp::of(io::Error::from(errno).kind()),
    }
}

fn ecn(bits: i32) -> Option<Ecn> {
    match bits & 0b11 {
        0b01 => Some(Ecn::Ect1),
        0b10 => Some(Ecn::Ect0),
        0b11 => Some(Ecn::Ce),
        _ => None,
    }
}

fn ecn_bits(ecn: Option<Ecn>) -> u8 {
    match ecn {
        None => 0b00,
        Some(Ecn::Ect1) => 0b01,
        Some(Ecn::Ect0) => 0b10,
        Some(Ecn::Ce) => 0b11,
    }
}
