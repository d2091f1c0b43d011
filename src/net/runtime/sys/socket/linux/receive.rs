//! Receives on Linux, several datagrams or GRO batches in one system call.

use std::io;
use std::net::{IpAddr, SocketAddr, SocketAddrV6};
use std::os::fd::AsFd;
use std::sync::Arc;

use aqueduct_proto::wire::{Meta, Slab};
use nix::errno::Errno;
use nix::libc;

use super::super::{RecvBatch, Remaining};
use super::mmsg::{Header, MESSAGES_MAX, recvmmsg};
use super::{Socket, ecn};
use crate::runtime::sys::slabs::Slabs;

/// A call asks for at least this many messages. Getting only one shows that the socket is empty.
const MESSAGES_MIN: usize = 2;
/// After a message of this many bytes, a call asks for few. More bulk data would leave the CPU
/// cache before it is processed.
const BULK_BYTES: usize = 8 << 10;

/// Receive buffers, which any number of sockets can share.
#[derive(Debug)]
pub(crate) struct Receiver {
    pub(super) slabs: Slabs,
    headers: Vec<Header>,
    /// How many messages the next call asks for. Each costs time, even if it is not used.
    wanted: usize,
}

impl Receiver {
    pub(crate) fn new() -> Self {
        Receiver {
            slabs: Slabs::new(),
            headers: vec![Header::EMPTY; MESSAGES_MAX],
            wanted: MESSAGES_MIN,
        }
    }

    /// Makes the other methods refer to this batch of the last [`Socket::receive_several`].
    pub(crate) fn select(&mut self, index: usize) {
        self.slabs.select(index);
    }

    /// Returns the first `len` received bytes.
    pub(crate) fn bytes(&self, len: usize) -> &[u8] {
        self.slabs.bytes(len)
    }

    /// Like `bytes`, but mutable. Call it before any connection references the buffer.
    pub(crate) fn bytes_mut(&mut self, len: usize) -> &mut [u8] {
        self.slabs.bytes_mut(len)
    }

    /// Returns the slab that holds the received bytes.
    pub(crate) fn slab(&self) -> Option<&Arc<Slab>> {
        Some(self.slabs.latest())
    }

    /// Chooses how many messages the next call asks for, after one that received `count`.
    fn adapt(&mut self, count: usize) {
        let wanted = match self.headers[..count].last() {
            Some(last) if last.len >= BULK_BYTES => MESSAGES_MIN,
            _ if count == self.wanted => 2 * count,
            _ => (count + 1).max(self.wanted - 1),
        };
        self.wanted = wanted.clamp(MESSAGES_MIN, MESSAGES_MAX);
    }
}

impl Socket {
    /// Receives one datagram or GRO batch.
    ///
    /// # Errors
    /// `WouldBlock` if there is none. The socket remains usable after any error.
    pub(crate) fn receive(&self, into: &mut Receiver) -> io::Result<RecvBatch> {
        let mut batches = Vec::new();
        self.receive_several(into, 1, &mut batches)?;
        batches.pop().ok_or(io::ErrorKind::WouldBlock.into())
    }

    /// Receives up to `most` datagrams or GRO batches, and adds them to the empty `batches`.
    ///
    /// # Errors
    /// As [`Socket::receive`].
    pub(crate) fn receive_several(
        &self,
        into: &mut Receiver,
        most: usize,
        batches: &mut Vec<RecvBatch>,
    ) -> io::Result<Remaining> {
        if self.has_successors() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let asked = into.wanted.min(most);
        let received = recvmmsg(self.io.as_fd(), into.slabs.spaces(asked), &mut into.headers);
        into.adapt(*received.as_ref().unwrap_or(&0));
        let count = received?;
        for header in &into.headers[..count] {
            batches.push(self.decode(header)?);
            if let Some(batch) = batches.last_mut() {
                batch.apply_cmsgs(header.control());
            }
        }
        self.relay(batches, into);
        // An ICMP error can also end the call early, but that causes a new event.
        Ok(match count < asked {
            true => Remaining::Nothing,
            false => Remaining::Unknown,
        })
    }

    #[inline]
    fn decode(&self, header: &Header) -> Result<RecvBatch, Errno> {
        Ok(RecvBatch {
            meta: Meta {
                from: source(&header.name).ok_or(Errno::EAFNOSUPPORT)?,
                to_ip: self.sole_ip,
                ecn: None,
            },
            len: header.len,
            stride: header.len,
            truncated: header.is_truncated,
            drops: None,
        })
    }
}

impl RecvBatch {
    #[inline]
    fn apply_cmsgs(&mut self, mut control: &[u8]) {
        while let Some((kind, data)) = take_cmsg(&mut control) {
            self.apply_cmsg(kind, data);
        }
    }

    /// Applies a control message of this level and type. Ignores one that is too short.
    #[inline]
    fn apply_cmsg(&mut self, kind: (libc::c_int, libc::c_int), data: &[u8]) -> Option<()> {
        match kind {
            (libc::IPPROTO_IP, libc::IP_TOS) => self.meta.ecn = ecn((*data.first()?).into()),
            (libc::IPPROTO_IPV6, libc::IPV6_TCLASS) => {
                self.meta.ecn = ecn(i32::from_ne_bytes(field(data, 0)?));
            }
            (libc::IPPROTO_IP, libc::IP_PKTINFO) => {
                let at = std::mem::offset_of!(libc::in_pktinfo, ipi_addr);
                self.meta.to_ip = Some(IpAddr::from(field::<4>(data, at)?));
            }
            (libc::IPPROTO_IPV6, libc::IPV6_PKTINFO) => {
                self.meta.to_ip = Some(IpAddr::from(field::<16>(data, 0)?));
            }
            (libc::SOL_UDP, libc::UDP_GRO) => {
                self.stride = i32::from_ne_bytes(field(data, 0)?).try_into().ok()?;
            }
            (libc::SOL_SOCKET, libc::SO_RXQ_OVFL) => {
                self.drops = Some(u32::from_ne_bytes(field(data, 0)?));
            }
            _ => {}
        }
        Some(())
    }
}

/// Removes the first control message from `control`, and returns its level, type and data. The
/// layout is that of cmsg(3).
#[inline]
fn take_cmsg<'a>(control: &mut &'a [u8]) -> Option<((libc::c_int, libc::c_int), &'a [u8])> {
    const WORD: usize = size_of::<usize>();
    let len = usize::from_ne_bytes(field(control, 0)?);
    let message = control.get(..len)?;
    let data = message.get(size_of::<libc::cmsghdr>()..)?;
    let level = i32::from_ne_bytes(field(message, WORD)?);
    let kind = i32::from_ne_bytes(field(message, WORD + 4)?);
    *control = control
        .get(len.next_multiple_of(WORD)..)
        .unwrap_or_default();
    Some(((level, kind), data))
}

/// Decodes a `sockaddr_in` or `sockaddr_in6`.
#[inline]
fn source(name: &[u8]) -> Option<SocketAddr> {
    let port = u16::from_be_bytes(field(name, 2)?);
    match u16::from_ne_bytes(field(name, 0)?).into() {
        libc::AF_INET => Some((field::<4>(name, 4)?, port).into()),
        libc::AF_INET6 => {
            let (flow, scope) = (field(name, 4)?, field(name, 24)?);
            let (flow, scope) = (u32::from_ne_bytes(flow), u32::from_ne_bytes(scope));
            Some(SocketAddrV6::new(field::<16>(name, 8)?.into(), port, flow, scope).into())
        }
        _ => None,
    }
}

#[inline]
fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}
