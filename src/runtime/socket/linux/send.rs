//! Sending on Linux: each message by the cheapest call that can say what it needs.

use std::cell::RefCell;
use std::io::IoSlice;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::sync::atomic::Ordering;

use nix::errno::Errno;
use nix::sys::socket::{
    ControlMessage, MsgFlags, MultiHeaders, SockaddrStorage, sendmmsg, sendmsg,
};
use nix::{cmsg_space, libc};
use rustix::net::SendFlags;
use rustix::net::sockopt::{set_ip_tos, set_ipv6_tclass};

use super::super::{SendFailure, is_ipv4};
use super::{Socket, ecn_bits};
use crate::wire::Transmit;

/// Messages in a row with other ECN bits than the socket's, after which it takes theirs.
const STRAYS_MAX: u8 = 3;

impl Socket {
    /// Sends datagrams of `segment` bytes each, but the last, in one call.
    ///
    /// # Errors
    /// See [`SendFailure`]; nothing was sent then.
    pub(crate) fn send(
        &self,
        to: &Transmit,
        bytes: &[u8],
        segment: usize,
    ) -> Result<(), SendFailure> {
        let batch = segment < bytes.len();
        let Ok(segment) = u16::try_from(segment) else {
            return Err(SendFailure::Lost);
        };
        self.send_slices(to, &[IoSlice::new(bytes)], batch.then_some(&segment))
            .map_err(|errno| SendFailure::of(&errno.into(), batch))
    }

    /// Sends one datagram that consists of these slices; whether it has left.
    pub(crate) fn gather(&self, to: &Transmit, slices: &[IoSlice<'_>]) -> bool {
        self.send_slices(to, slices, None).is_ok()
    }

    /// Sends with the notes that it takes: the size of segments, a mark, a source.
    fn send_slices(
        &self,
        to: &Transmit,
        slices: &[IoSlice<'_>],
        segment: Option<&u16>,
    ) -> Result<(), Errno> {
        let mut notes = [segment.map(ControlMessage::UdpGsoSegments), None, None];
        let (tos, class) = (ecn_bits(to.ecn), i32::from(ecn_bits(to.ecn)));
        if self.needs_tos(tos) {
            notes[1] = Some(if is_ipv4(&to.to) {
                ControlMessage::Ipv4Tos(&tos)
            } else {
                ControlMessage::Ipv6TClass(&class)
            });
        }
        let source = to.from_ip.map(Source4or6::new);
        notes[2] = source.as_ref().map(Source4or6::note);
        self.send_message(&to.to, slices, notes)
    }

    /// Whether datagrams with these ECN bits must bring them along.
    ///
    /// On the socket of one stream a mark beside the datagram makes the kernel look up the route again (2.9 µs
    /// for a small one instead of 2.5), so the socket's own bits follow the stream; but not for a bare ACK now
    /// and then. On a shared socket streams with and without a mark take turns, on any thread, and the route
    /// is looked up anyway: there the mark beside the datagram costs 0.1 µs for each call.
    fn needs_tos(&self, tos: u8) -> bool {
        if !self.connected {
            return tos != 0;
        }
        if self.tos.load(Ordering::Relaxed) == tos {
            self.strays.store(0, Ordering::Relaxed);
            return false;
        }
        if self.strays.fetch_add(1, Ordering::Relaxed) < STRAYS_MAX {
            return true;
        }
        self.set_tos(tos);
        false
    }

    /// Marks all that leaves from now on. If that fails nothing is marked, as the peer's counts will tell.
    fn set_tos(&self, tos: u8) {
        self.strays.store(0, Ordering::Relaxed);
        self.tos.store(tos, Ordering::Relaxed);
        let set = set_ip_tos(&self.io, tos).and_then(|()| match self.v4 {
            true => Ok(()),
            false => set_ipv6_tclass(&self.io, tos.into()),
        });
        if let Err(errno) = set {
            tracing::debug!(%errno, "ECN marks are not supported");
        }
    }

    /// Sends one datagram without notes: the kernel has no header to fetch, and no vector.
    fn send_plain(&self, to: &SocketAddr, bytes: &[u8]) -> Result<(), Errno> {
        let sent = rustix::io::retry_on_intr(|| match self.connected {
            true => rustix::net::send(&self.io, bytes, SendFlags::DONTWAIT),
            false => rustix::net::sendto(&self.io, bytes, SendFlags::DONTWAIT, to),
        });
        sent.map(drop)
            .map_err(|errno| Errno::from_raw(errno.raw_os_error()))
    }

    /// Sends a batch without other notes.
    fn send_segments(
        &self,
        to: Option<SockaddrStorage>,
        bytes: &[u8],
        segment: &u16,
    ) -> Result<(), Errno> {
        // Where a thread ends its header is gone, and what the exit of the process drains is still to be sent.
        let sent = SEGMENTED
            .try_with(|headers| self.send_with(&mut headers.borrow_mut(), to, bytes, segment));
        sent.unwrap_or_else(|_| self.send_with(&mut segmented(), to, bytes, segment))
    }

    fn send_with(
        &self,
        headers: &mut MultiHeaders<SockaddrStorage>,
        to: Option<SockaddrStorage>,
        bytes: &[u8],
        segment: &u16,
    ) -> Result<(), Errno> {
        let slices = [[IoSlice::new(bytes)]];
        let notes = [ControlMessage::UdpGsoSegments(segment)];
        loop {
            let sent = sendmmsg(
                self.io.as_raw_fd(),
                headers,
                &slices,
                [to],
                notes,
                MsgFlags::MSG_DONTWAIT,
            );
            match sent {
                Err(Errno::EINTR) => {}
                sent => return sent.map(drop),
            }
        }
    }

    fn send_message(
        &self,
        to: &SocketAddr,
        slices: &[IoSlice<'_>],
        notes: [Option<ControlMessage<'_>>; 3],
    ) -> Result<(), Errno> {
        if let ([bytes], [None, None, None]) = (slices, &notes) {
            return self.send_plain(to, bytes);
        }
        let address = (!self.connected).then(|| SockaddrStorage::from(*to));
        if let ([bytes], [Some(ControlMessage::UdpGsoSegments(segment)), None, None]) =
            (slices, &notes)
        {
            return self.send_segments(address, bytes, segment);
        }
        let (mut used, mut count) = ([ControlMessage::UdpGsoSegments(&0); 3], 0);
        for note in notes.into_iter().flatten() {
            used[count] = note;
            count += 1;
        }
        loop {
            let sent = sendmsg(
                self.io.as_raw_fd(),
                slices,
                &used[..count],
                MsgFlags::MSG_DONTWAIT,
                address.as_ref(),
            );
            match sent {
                Err(Errno::EINTR) => {}
                sent => return sent.map(drop),
            }
        }
    }
}

thread_local! {
    /// The header of a batch that has no other note than the size of its segments: the batch allocates nothing.
    static SEGMENTED: RefCell<MultiHeaders<SockaddrStorage>> =
        RefCell::new(segmented());
}

fn segmented() -> MultiHeaders<SockaddrStorage> {
    MultiHeaders::preallocate(1, Some(cmsg_space!(u16)))
}

/// The local address that a datagram shall come from, as the kernel wants it.
enum Source4or6 {
    V4(libc::in_pktinfo),
    V6(libc::in6_pktinfo),
}

impl Source4or6 {
    fn new(ip: IpAddr) -> Self {
        match ip {
            IpAddr::V4(ip) => Source4or6::V4(libc::in_pktinfo {
                ipi_ifindex: 0,
                ipi_spec_dst: libc::in_addr {
                    s_addr: u32::from_ne_bytes(ip.octets()),
                },
                ipi_addr: libc::in_addr { s_addr: 0 },
            }),
            IpAddr::V6(ip) => Source4or6::V6(libc::in6_pktinfo {
                ipi6_addr: libc::in6_addr {
                    s6_addr: ip.octets(),
                },
                ipi6_ifindex: 0,
            }),
        }
    }

    fn note(&self) -> ControlMessage<'_> {
        match self {
            Source4or6::V4(info) => ControlMessage::Ipv4PacketInfo(info),
            Source4or6::V6(info) => ControlMessage::Ipv6PacketInfo(info),
        }
    }
}
