//! Receives on Linux, several datagrams or GRO batches in one system call.

use std::io;
use std::net::{IpAddr, SocketAddr, SocketAddrV6, UdpSocket};
use std::os::fd::AsFd;

use aqueduct_proto::drive::Buffer;
use aqueduct_proto::wire::Meta;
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

    /// Returns the first `len` bytes that were received, for their connections.
    pub(crate) fn buffer(&mut self, len: usize) -> Buffer<'_> {
        self.slabs.buffer(len)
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
    #[inline]
    pub(crate) fn receive_several(
        &self,
        into: &mut Receiver,
        most: usize,
        batches: &mut Vec<RecvBatch>,
    ) -> io::Result<Remaining> {
        if self.has_successors() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        match &self.pooled {
            Some(pooled) => {
                pooled.receive(batches, |io, batches| self.read(io, into, most, batches))
            }
            None => self.read(&self.io, into, most, batches),
        }
    }

    #[inline]
    fn read(
        &self,
        io: &UdpSocket,
        into: &mut Receiver,
        most: usize,
        batches: &mut Vec<RecvBatch>,
    ) -> io::Result<Remaining> {
        let asked = into.wanted.min(most);
        let received = recvmmsg(io.as_fd(), into.slabs.spaces(asked), &mut into.headers);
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

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use aqueduct_proto::wire::{Ecn, Transmit};
    use aqueduct_testkit::random::Random;

    use super::super::super::SocketOptions;
    use super::*;

    fn open() -> Socket {
        Socket::open(&SocketOptions::at((Ipv4Addr::LOCALHOST, 0).into(), 1 << 20)).unwrap()
    }

    /// Receives `count` batches. Returns them with their bytes, and the size of the largest call.
    fn receive(socket: &Socket, into: &mut Receiver, count: usize) -> (Vec<Received>, usize) {
        let (mut all, mut largest) = (Vec::new(), 0);
        for _ in 0..1_000_000 {
            let mut batches = Vec::new();
            // Loopback delivery may finish on another CPU.
            if let Err(error) = socket.receive_several(into, usize::MAX, &mut batches) {
                assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
            }
            largest = largest.max(batches.len());
            for (index, batch) in batches.into_iter().enumerate() {
                into.select(index);
                all.push((batch, into.bytes(batch.len).to_vec()));
            }
            if all.len() >= count {
                return (all, largest);
            }
        }
        panic!("{} of {count} batches were received", all.len());
    }

    type Received = (RecvBatch, Vec<u8>);

    #[test]
    fn one_call_receives_from_several_peers() {
        let (socket, mut receiver) = (open(), Receiver::new());
        let peers = [(); 30].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
        let message = |index: usize| format!("peer {index}").repeat(index).into_bytes();
        for (index, peer) in peers.iter().enumerate() {
            let to = socket.local_addr().unwrap();
            peer.send_to(&message(index), to).unwrap();
        }
        let (received, largest) = receive(&socket, &mut receiver, peers.len());
        assert_eq!(largest, MESSAGES_MAX);
        for (batch, bytes) in received {
            let is_source = |it: &UdpSocket| it.local_addr().unwrap() == batch.meta.from;
            assert_eq!(bytes, message(peers.iter().position(is_source).unwrap()));
        }
    }

    #[test]
    fn control_messages_survive_a_call_with_fewer() {
        let (sender, socket, mut receiver) = (open(), open(), Receiver::new());
        for (len, ecn) in [(100, None), (2_500, Some(Ecn::Ect0)), (100, None)] {
            let (to, from_ip) = (socket.local_addr().unwrap(), None);
            let bytes = Random::new(1).bytes(len);
            let transmit = Transmit { to, from_ip, ecn };
            sender.send(&transmit, &bytes, 1_000).unwrap();
            let (batch, received) = receive(&socket, &mut receiver, 1).0.remove(0);
            let seen = (batch.stride, batch.meta.ecn, received);
            assert_eq!(seen, (len.min(1_000), ecn, bytes));
        }
    }

    #[test]
    fn only_a_short_result_reports_an_empty_socket() {
        let (socket, mut receiver) = (open(), Receiver::new());
        let peer = UdpSocket::bind("127.0.0.1:0").unwrap();
        for (most, expected) in [(1, Remaining::Unknown), (2, Remaining::Nothing)] {
            peer.send_to(b"one", socket.local_addr().unwrap()).unwrap();
            let attempt = || socket.receive_several(&mut receiver, most, &mut Vec::new());
            let remaining = std::iter::repeat_with(attempt)
                .take(1_000_000)
                .flatten()
                .next();
            assert_eq!(remaining, Some(expected));
        }
    }

    #[test]
    fn truncated_control_messages_are_ignored() {
        let data = 1_200_i32.to_ne_bytes();
        let len = size_of::<libc::cmsghdr>() + data.len();
        let (level, kind) = (libc::SOL_UDP.to_ne_bytes(), libc::UDP_GRO.to_ne_bytes());
        let whole = [&len.to_ne_bytes()[..], &level, &kind, &data].concat();
        let expected = ((libc::SOL_UDP, libc::UDP_GRO), &data[..]);
        assert_eq!(take_cmsg(&mut &whole[..]), Some(expected));
        for len in 0..whole.len() {
            assert_eq!(take_cmsg(&mut &whole[..len]), None);
            let short = [&len.to_ne_bytes()[..], &whole[size_of::<usize>()..]].concat();
            let data = take_cmsg(&mut &short[..]).map(|(_, data)| data.len());
            assert_eq!(data, len.checked_sub(size_of::<libc::cmsghdr>()));
        }
    }
}
