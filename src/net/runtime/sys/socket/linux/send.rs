//! Sends on Linux, using the cheapest system call that supports each message.
//!
//! Packets of different connections are not combined with `sendmmsg`. That saves only the entry
//! into the kernel, which gives no measurable gain.

use std::io::IoSlice;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;

use aqueduct_proto::wire::Transmit;
use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{ControlMessage, MsgFlags, SockaddrStorage, sendmmsg, sendmsg};
use rustix::net::SendFlags;
use rustix::net::sockopt::{set_ip_tos, set_ipv6_tclass};

use super::super::SendFailure;
use super::headers::with_header;
use super::{Socket, ecn_bits};

impl Socket {
    /// Sends `bytes` in one call, as datagrams of `segment` bytes. The last one may be shorter.
    ///
    /// # Errors
    /// See [`SendFailure`]. On an error, nothing was sent.
    #[inline(always)]
    pub(crate) fn send(
        &self,
        to: &Transmit,
        bytes: &[u8],
        segment: usize,
    ) -> Result<(), SendFailure> {
        self.send_with(bytes, segment, |segment| {
            self.send_marked(to, bytes, segment)
        })
    }

    /// Like [`Socket::send`], on the further socket with this index.
    #[cold]
    pub(crate) fn send_on_further(
        &self,
        index: usize,
        to: &Transmit,
        bytes: &[u8],
        segment: usize,
    ) -> Result<(), SendFailure> {
        let io = self.further_sockets().get(index).ok_or(SendFailure::Full)?;
        let tos = Some(self.dscp | ecn_bits(to.ecn));
        self.send_with(bytes, segment, |segment| {
            self.send_with_control(io, to, bytes, segment, tos)
        })
    }

    /// Calls `send` with the segment size if `bytes` need GSO, and classifies its error.
    #[inline(always)]
    fn send_with(
        &self,
        bytes: &[u8],
        segment: usize,
        send: impl FnOnce(Option<&u16>) -> Result<(), Errno>,
    ) -> Result<(), SendFailure> {
        let batch = segment < bytes.len();
        if batch && !self.has_gso {
            return Err(SendFailure::Offload);
        }
        let Ok(segment) = u16::try_from(segment) else {
            return Err(SendFailure::Lost);
        };
        send(batch.then_some(&segment)).map_err(|errno| SendFailure::of(&errno.into(), batch))
    }

    /// Sends with the control messages that are needed for GSO, ECN and the source address.
    #[inline(always)]
    fn send_marked(&self, to: &Transmit, bytes: &[u8], segment: Option<&u16>) -> Result<(), Errno> {
        let ecn = ecn_bits(to.ecn);
        let tos = self.dscp | ecn;
        let own = (!self.had_successors()).then(|| self.marking.hold(ecn, || self.set_tos(tos)));
        let tos = (own.as_deref() != Some(&ecn)).then_some(tos);
        match (segment, tos, to.from_ip) {
            (None, None, None) => self.send_plain(&to.to, bytes),
            _ => self.send_with_control(&self.io, to, bytes, segment, tos),
        }
    }

    #[inline(never)]
    fn send_with_control(
        &self,
        io: &UdpSocket,
        to: &Transmit,
        bytes: &[u8],
        segment: Option<&u16>,
        tos: Option<u8>,
    ) -> Result<(), Errno> {
        let mut cmsgs = [segment.map(ControlMessage::UdpGsoSegments), None, None];
        let class = tos.map_or(0, i32::from);
        if let Some(tos) = &tos {
            cmsgs[1] = Some(if to.to.ip().to_canonical().is_ipv4() {
                ControlMessage::Ipv4Tos(tos)
            } else {
                ControlMessage::Ipv6TClass(&class)
            });
        }
        let source = to.from_ip.map(PacketInfo::new);
        cmsgs[2] = source.as_ref().map(PacketInfo::cmsg);
        self.send_message(io, &to.to, &[IoSlice::new(bytes)], cmsgs)
    }

    /// Sets the socket's default TOS byte. Returns true on success.
    #[cold]
    pub(in crate::runtime::sys::socket) fn set_tos(&self, tos: u8) -> bool {
        let set = set_ip_tos(&self.io, tos).and_then(|()| match self.v4 {
            true => Ok(()),
            false => set_ipv6_tclass(&self.io, tos.into()),
        });
        if let Err(errno) = set {
            aqueduct_proto::log!(DEBUG, %errno, "ECN marks are not supported");
        }
        set.is_ok()
    }

    /// Sends one datagram without control messages. This saves the kernel copying a header and an
    /// iovec.
    #[inline]
    fn send_plain(&self, to: &SocketAddr, bytes: &[u8]) -> Result<(), Errno> {
        let sent = rustix::io::retry_on_intr(|| match self.connected {
            true => rustix::net::send(&self.io, bytes, SendFlags::DONTWAIT),
            false => rustix::net::sendto(&self.io, bytes, SendFlags::DONTWAIT, to),
        });
        sent.map(drop)
            .map_err(|errno| Errno::from_raw(errno.raw_os_error()))
    }

    fn send_message(
        &self,
        io: &UdpSocket,
        to: &SocketAddr,
        slices: &[IoSlice<'_>],
        cmsgs: [Option<ControlMessage<'_>>; 3],
    ) -> Result<(), Errno> {
        let address = (!self.connected).then(|| SockaddrStorage::from(*to));
        let (mut used, mut count) = ([ControlMessage::UdpGsoSegments(&0); 3], 0);
        for cmsg in cmsgs.into_iter().flatten() {
            used[count] = cmsg;
            count += 1;
        }
        let (fd, cmsgs, flags) = (io.as_raw_fd(), &used[..count], MsgFlags::MSG_DONTWAIT);
        loop {
            let sent = match cmsgs {
                [] => sendmsg(fd, slices, cmsgs, flags, address.as_ref()).map(drop),
                _ => with_header(cmsgs, |header| {
                    sendmmsg(fd, header, &[slices], [address], cmsgs, flags).map(drop)
                }),
            };
            match sent {
                Err(Errno::EINTR) => {}
                sent => return sent,
            }
        }
    }
}

/// A datagram's source address, in the form of `IP_PKTINFO` or `IPV6_PKTINFO`.
enum PacketInfo {
    V4(libc::in_pktinfo),
    V6(libc::in6_pktinfo),
}

impl PacketInfo {
    fn new(ip: IpAddr) -> Self {
        match ip {
            IpAddr::V4(ip) => PacketInfo::V4(libc::in_pktinfo {
                ipi_ifindex: 0,
                ipi_spec_dst: libc::in_addr {
                    s_addr: u32::from_ne_bytes(ip.octets()),
                },
                ipi_addr: libc::in_addr { s_addr: 0 },
            }),
            IpAddr::V6(ip) => PacketInfo::V6(libc::in6_pktinfo {
                ipi6_addr: libc::in6_addr {
                    s6_addr: ip.octets(),
                },
                ipi6_ifindex: 0,
            }),
        }
    }

    fn cmsg(&self) -> ControlMessage<'_> {
        match self {
            PacketInfo::V4(info) => ControlMessage::Ipv4PacketInfo(info),
            PacketInfo::V6(info) => ControlMessage::Ipv6PacketInfo(info),
        }
    }
}
