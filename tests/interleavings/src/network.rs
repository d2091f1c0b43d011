//! In-memory UDP sockets, with immediate in-order delivery and unlimited buffers.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use aqueduct_proto::drive::Buffer;
use aqueduct_proto::limits::SLAB_BYTES;
use aqueduct_proto::wire::{Meta, Transmit};
use shuttle::rand::{Rng, thread_rng};

use super::poll::{Interest, Registry, Token};
use super::sync::{Mutex, held};
use super::world::world;
use crate::runtime::sys::socket::{IcmpReport, RecvBatch, Remaining, SendFailure, SocketOptions};

/// A socket's receive queue.
#[derive(Debug, Default)]
pub(crate) struct Inbox(Mutex<InboxState>);

#[derive(Debug, Default)]
struct InboxState {
    datagrams: VecDeque<(SocketAddr, Vec<u8>)>,
    /// The polls that report the socket's datagrams.
    watchers: Vec<(Registry, Token)>,
    /// The socket was dedicated, and gets no more datagrams.
    is_disconnected: bool,
}

impl Inbox {
    fn lock(&self) -> super::MutexGuard<'_, InboxState> {
        held(self.0.lock())
    }

    /// Returns false if the socket has been disconnected since the sender looked it up. Linux could
    /// lose such a datagram, which the scenarios would take for a lost wakeup.
    fn push(&self, from: SocketAddr, datagram: &[u8]) -> bool {
        let mut inbox = self.lock();
        if inbox.is_disconnected {
            return false;
        }
        inbox.datagrams.push_back((from, datagram.to_vec()));
        let watchers = inbox.watchers.clone();
        drop(inbox);
        for (registry, token) in watchers {
            registry.push_event(token, Interest::READABLE);
        }
        true
    }
}

/// A receive buffer.
#[derive(Debug)]
pub(crate) struct Receiver(Vec<u8>);

impl Receiver {
    pub(crate) fn new() -> Self {
        Receiver(Vec::new())
    }

    pub(crate) fn select(&mut self, _: usize) {}

    pub(crate) fn bytes(&self, len: usize) -> &[u8] {
        &self.0[..len.min(self.0.len())]
    }

    /// Returns the first `len` bytes that were received, for their connections.
    pub(crate) fn buffer(&mut self, len: usize) -> Buffer<'_> {
        Buffer::Bytes(&mut self.0[..len])
    }
}

/// A UDP socket.
#[derive(Debug)]
pub(crate) struct Socket {
    address: SocketAddr,
    peer: Option<SocketAddr>,
    inbox: Arc<Inbox>,
}

impl Socket {
    pub(crate) fn open(options: &SocketOptions) -> io::Result<Self> {
        let mut world = world();
        let mut address = options.bind;
        if address.ip().is_unspecified() {
            address.set_ip(IpAddr::V4(Ipv4Addr::LOCALHOST));
        }
        if address.port() == 0 {
            world.next_port += 1;
            address.set_port(world.next_port);
        }
        if world.inboxes.contains_key(&address) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        let inbox = Arc::new(Inbox::default());
        world.inboxes.insert(address, inbox.clone());
        Ok(Socket {
            address,
            peer: options.peer,
            inbox,
        })
    }

    /// Opens a socket that gets what `options.peer` sends to the address of another socket.
    pub(crate) fn open_dedicated(options: &SocketOptions) -> io::Result<Self> {
        let (address, peer) = (options.bind, options.peer.expect("it is connected"));
        let inbox = Arc::new(Inbox::default());
        world().dedicated.insert((address, peer), inbox.clone());
        Ok(Socket {
            address,
            peer: Some(peer),
            inbox,
        })
    }

    /// Leaves the peer's further datagrams to the other socket.
    pub(crate) fn end_dedication(&self) -> io::Result<()> {
        (world().dedicated).retain(|_, it| !Arc::ptr_eq(it, &self.inbox));
        self.inbox.lock().is_disconnected = true;
        Ok(())
    }

    /// Fails, because the model cannot use real sockets.
    pub(crate) fn adopt(_: std::net::UdpSocket, _: &SocketOptions) -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }

    pub(crate) fn receive_buffer(&self) -> usize {
        8 << 20
    }

    pub(crate) fn set_ttl(&self, _: u32) -> io::Result<()> {
        Ok(())
    }

    pub(crate) fn ttl(&self) -> io::Result<u32> {
        Ok(64)
    }

    pub(crate) fn receive_several(
        &self,
        into: &mut Receiver,
        _: usize,
        batches: &mut Vec<RecvBatch>,
    ) -> io::Result<Remaining> {
        batches.push(self.receive(into)?);
        Ok(match self.inbox.lock().datagrams.is_empty() {
            true => Remaining::Nothing,
            false => Remaining::Unknown,
        })
    }

    pub(crate) fn receive(&self, into: &mut Receiver) -> io::Result<RecvBatch> {
        let (from, datagram) = match self.inbox.lock().datagrams.pop_front() {
            Some(next) => next,
            None => return Err(io::ErrorKind::WouldBlock.into()),
        };
        into.0 = datagram;
        assert!(into.0.len() <= SLAB_BYTES, "the datagram exceeds a slab");
        Ok(RecvBatch {
            meta: Meta {
                from,
                to_ip: None,
                ecn: None,
            },
            len: into.0.len(),
            stride: into.0.len(),
            truncated: false,
            drops: None,
        })
    }

    pub(crate) fn receive_error(&self, _: &mut Receiver) -> Option<IcmpReport> {
        None
    }

    pub(crate) fn send(
        &self,
        to: &Transmit,
        bytes: &[u8],
        segment: usize,
    ) -> Result<(), SendFailure> {
        let to = self.peer.unwrap_or(to.to);
        let mut world = world();
        if world.to_lose > 0 {
            world.to_lose -= 1;
            return Ok(());
        }
        if world.to_refuse > 0 {
            world.to_refuse -= 1;
            let is_full = thread_rng().gen_bool(0.5);
            return Err(if is_full {
                SendFailure::Full
            } else {
                SendFailure::Congested
            });
        }
        let dedicated = world.dedicated.get(&(to, self.address));
        let inboxes = [dedicated, world.inboxes.get(&to)].map(Option::<&_>::cloned);
        drop(world);
        for datagram in bytes.chunks(segment.max(1)) {
            _ = (inboxes.iter().flatten()).any(|it| it.push(self.address, datagram));
        }
        Ok(())
    }

    pub(super) fn watch(&mut self, registry: Registry, token: Token) {
        let mut inbox = self.inbox.lock();
        if !inbox.datagrams.is_empty() {
            registry.push_event(token, Interest::READABLE);
        }
        inbox.watchers.push((registry, token));
    }

    pub(super) fn unwatch(&mut self, registry: &Registry) {
        let mut inbox = self.inbox.lock();
        inbox.watchers.retain(|(it, _)| !it.is_same(registry));
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let mut world = world();
        world.inboxes.retain(|_, it| !Arc::ptr_eq(it, &self.inbox));
        world
            .dedicated
            .retain(|_, it| !Arc::ptr_eq(it, &self.inbox));
    }
}
