//! A shard's UDP socket: its registration, its options and receiving. [`send`] has the other
//! direction.

pub(super) mod batches;
pub(super) mod credit;
mod dedicated;
mod drops;
pub(super) mod failover;
mod lending;
mod offload;
pub(super) mod pool;
mod reopen;
pub(super) mod reserve;
mod retry_queue;
pub(super) mod secondary;
mod send;
mod send_queue;

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::PoisonError;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering;

use aqueduct_proto::congestion::Congestion;
use aqueduct_proto::endpoint::Handle;
use aqueduct_proto::time::Time;

use self::credit::SharedCredit;
use self::dedicated::Dedication;
use self::drops::Drops;
use self::failover::Alternatives;
use self::reserve::Reserve;
use self::retry_queue::RetryQueue;
pub(crate) use self::send::Sent;
use self::send_queue::SendQueue;
use super::sys::direct::mute;
use super::sys::socket::{IcmpReport, Receiver, RecvBatch, Remaining, Socket, SocketOptions};
use super::sys::tcp::Settings;
use super::sys::{
    AtomicBool, Interest, Mutex, Registry, RwLock, RwLockReadGuard, RwLockWriteGuard, Token, clock,
    lock,
};

/// A UDP socket of a shard.
#[derive(Debug)]
pub(crate) struct UdpIo<W> {
    pub(crate) token: Token,
    pub(crate) local: SocketAddr,
    /// The receive buffer size in the kernel's accounting, or 0 if it is unknown.
    pub(crate) receive_buffer: usize,
    /// Divides the receive buffer among connections that would overflow it. Unused if the socket
    /// carries only one stream.
    pub(crate) credit: SharedCredit<W>,
    /// Whether the socket carries only one stream, and closes when that stream ends.
    pub(crate) single: bool,
    /// The options that the socket was opened with.
    pub(crate) options: SocketOptions,
    /// The connection that was last opened on the socket.
    owner: Mutex<Option<Handle>>,
    /// The time of the last attempt to replace the socket.
    reopened_at: Mutex<Option<Time>>,
    /// The socket, or `None` once it is closed.
    socket: RwLock<Option<Socket>>,
    alternatives: Mutex<Option<Box<Alternatives>>>,
    /// Whether `alternatives` has a secondary socket. This avoids taking its lock on the hot path.
    has_secondary: AtomicBool,
    stalled: AtomicBool,
    send_queue: Mutex<SendQueue<W>>,
    retry_queue: RetryQueue<W>,
    reserve: Reserve,
    dedication: Option<Box<Dedication<W>>>,
    /// Whether `without_offload` has entries. This avoids taking its lock on the hot path.
    has_pauses: AtomicBool,
    without_offload: Mutex<VecDeque<(IpAddr, Time)>>,
    drops: Drops,
    /// Whether the socket is on the event loop's ready list. Only the loop uses this.
    pub(crate) is_ready: AtomicBool,
    received: AtomicUsize,
    /// See [`UdpIo::keep_order`].
    receiving: Mutex<()>,
    /// Injected failures, which the next sends return without sending.
    #[cfg(test)]
    faults: Mutex<VecDeque<super::sys::socket::SendFailure>>,
}

impl<W> UdpIo<W> {
    /// Opens a socket and registers it with `token`.
    pub(crate) fn open(
        registry: &Registry,
        token: Token,
        options: &SocketOptions,
    ) -> io::Result<Self> {
        Self::new(registry, token, Socket::open(options)?, options)
    }

    /// Registers an open socket.
    pub(crate) fn new(
        registry: &Registry,
        token: Token,
        mut socket: Socket,
        options: &SocketOptions,
    ) -> io::Result<Self> {
        let local = socket.local_addr()?;
        registry.register(&mut socket, token, Interest::READABLE)?;
        let receive_buffer = socket.receive_buffer();
        Ok(UdpIo {
            token,
            local,
            receive_buffer,
            credit: SharedCredit::new(receive_buffer),
            single: options.peer.is_some(),
            options: *options,
            owner: Mutex::default(),
            reopened_at: Mutex::default(),
            socket: RwLock::new(Some(socket)),
            alternatives: Mutex::default(),
            has_secondary: AtomicBool::new(false),
            stalled: AtomicBool::new(false),
            send_queue: Mutex::default(),
            retry_queue: RetryQueue::default(),
            reserve: Reserve::default(),
            dedication: None,
            has_pauses: AtomicBool::new(false),
            without_offload: Mutex::default(),
            drops: Drops::default(),
            is_ready: AtomicBool::new(false),
            received: AtomicUsize::new(0),
            receiving: Mutex::default(),
            #[cfg(test)]
            faults: Mutex::default(),
        })
    }

    /// Also uses `further`, which are registered with this socket's token.
    #[cfg(all(target_os = "linux", not(feature = "_portable"), not(model)))]
    pub(crate) fn pool_with(&self, registry: &Registry, further: &[Socket]) {
        if let Some(socket) = self.write_socket().as_mut() {
            socket.pool_with(further);
        }
        // This repeats the events for what they have received already.
        self.watch_writable(registry);
    }

    pub(crate) fn set_owner(&self, handle: Handle) {
        *lock(&self.owner) = Some(handle);
    }

    /// Returns the socket's connection, if the socket carries only one stream.
    pub(crate) fn owner(&self) -> Option<Handle> {
        lock(&self.owner).filter(|_| self.single)
    }

    pub(crate) fn is_open(&self) -> bool {
        self.read_socket().is_some()
    }

    /// Closes the socket, even if other references to this value remain.
    pub(crate) fn close(&self, registry: &Registry) {
        let Some(mut socket) = self.write_socket().take() else {
            return;
        };
        self.close_secondary();
        // Queued connections hold references to this socket, so drop them to break the cycle.
        let mut send_queue = lock(&self.send_queue);
        let unsent = std::mem::take(&mut *send_queue);
        self.stalled.store(false, Ordering::Release);
        drop(send_queue);
        drop(unsent);
        self.retry_queue.clear();
        // Linux removes a socket from epoll when its last descriptor closes. But a concurrent poll can
        // keep it bound a little longer, which matters if the program binds that address next.
        if cfg!(all(target_os = "linux", not(model))) && self.single && self.shared().is_none() {
            return;
        }
        if let Err(error) = registry.deregister(&mut socket) {
            aqueduct_proto::log!(DEBUG, %error, "a socket could not be deregistered");
        }
    }

    /// Returns the number of datagrams that the event loop has read. It wraps around.
    pub(super) fn received(&self) -> usize {
        self.received.load(Ordering::Relaxed)
    }

    /// Only the holder of the driver lock may call this.
    pub(super) fn add_received(&self, count: usize) {
        self.received
            .store(self.received().wrapping_add(count), Ordering::Relaxed);
    }

    /// Registers for writable events if the socket is stalled, and deregisters otherwise. It holds
    /// the send queue's lock, so that if two threads call it at once, the later one registers the
    /// current state.
    pub(crate) fn watch_writable(&self, registry: &Registry) {
        let send_queue = lock(&self.send_queue);
        let interest = self.interest();
        let mut socket = self.write_socket();
        let Some(socket) = socket.as_mut() else {
            return;
        };
        let is_lent = |lent| socket.local_addr().is_ok_and(|it| it == lent);
        let registered = match send_queue.lent.is_some_and(is_lent) {
            true => mute(registry, socket, self.token, interest),
            false => registry.reregister(socket, self.token, interest),
        };
        if let Err(error) = registered {
            aqueduct_proto::log!(WARN, %error, "cannot change the events of a socket");
        }
    }

    /// Returns the events to register for.
    fn interest(&self) -> Interest {
        if self.is_stalled() {
            Interest::READABLE | Interest::WRITABLE
        } else {
            Interest::READABLE
        }
    }

    /// Receives up to `most` datagrams or GRO batches, which replace the contents of `batches`.
    /// Returns `WouldBlock` if there is none.
    #[inline]
    pub(crate) fn receive(
        &self,
        into: &mut Receiver,
        most: usize,
        batches: &mut Vec<RecvBatch>,
    ) -> io::Result<Remaining> {
        batches.clear();
        let remaining = self.with_socket(|socket| socket.receive_several(into, most, batches))?;
        for batch in batches {
            match (self.drops.on_received(batch), self.shared()) {
                (0, _) => {}
                (dropped, Some(shared)) => shared.drops.add(dropped),
                (_, None) if self.single => {}
                (_, None) => self.credit.on_overflow(clock::now()),
            }
        }
        // A secondary socket shares this socket's events.
        Ok(match self.has_secondary.load(Ordering::Acquire) {
            true => Remaining::Unknown,
            false => remaining,
        })
    }

    /// Takes one ICMP error off the socket's queue.
    pub(crate) fn receive_error(&self, into: &mut Receiver) -> Option<IcmpReport> {
        let report = self.read_socket().as_ref()?.next_error(into);
        report.or_else(|| self.receive_error_on_secondary(into))
    }

    /// Returns about how many datagrams the kernel has dropped because the receive buffer was full.
    pub(crate) fn drops(&self) -> u64 {
        self.drops.datagrams()
    }

    /// Sets the TTL or hop limit for all connections on the socket.
    pub(crate) fn set_ttl(&self, ttl: u32) -> io::Result<()> {
        self.with_socket(|socket| socket.set_ttl(ttl))
    }

    /// Returns the TTL or hop limit.
    pub(crate) fn ttl(&self) -> io::Result<u32> {
        self.with_socket(Socket::ttl)
    }

    /// Returns the settings for TCP sockets that stand in for this socket.
    pub(crate) fn tcp_settings(&self, congestion: &Congestion) -> io::Result<Settings> {
        self.with_socket(|socket| Settings::of(socket, congestion))
    }

    #[inline]
    fn with_socket<T>(&self, act: impl FnOnce(&Socket) -> io::Result<T>) -> io::Result<T> {
        match self.read_socket().as_ref() {
            Some(socket) => act(socket),
            None => Err(io::ErrorKind::NotConnected.into()),
        }
    }

    fn read_socket(&self) -> RwLockReadGuard<'_, Option<Socket>> {
        self.socket.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write_socket(&self) -> RwLockWriteGuard<'_, Option<Socket>> {
        self.socket.write().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests;
