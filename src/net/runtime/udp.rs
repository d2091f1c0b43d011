//! A UDP socket in use: where it is, what it could not send yet, which paths take no offload.
//!
//! Any thread may send. While the socket is full it is *stalled*: what was built stays here in order, no
//! more is built, and the loop sends it when the socket says that it has room. A queue below it that is full,
//! of a slow device, say, concerns only those who send by that way: they wait ([`retry_queue`]), and the others go on.

pub(super) mod batches;
pub(super) mod credit;
mod gather;
mod offload;
pub(super) mod pool;
mod reopen;
mod retry_queue;

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};

use aqueduct_proto::endpoint::Handle;
use aqueduct_proto::time::Time;
use aqueduct_proto::wire::{Batch, Transmit};

use self::credit::SharedCredit;
use self::retry_queue::RetryQueue;
use super::sys::socket::{IcmpReport, Receiver, RecvBatch, SendFailure, Socket, SocketOptions};
use super::sys::{
    AtomicBool, AtomicU64, Interest, Mutex, Registry, RwLock, RwLockReadGuard, RwLockWriteGuard,
    Token, clock, lock,
};

/// A UDP socket of a shard.
#[derive(Debug)]
pub(crate) struct UdpIo<W> {
    pub(crate) token: Token,
    pub(crate) local: SocketAddr,
    /// Bytes of the socket's receive buffer, as the system counts them; 0 if it does not say.
    pub(crate) receive_buffer: usize,
    /// Divides that buffer after it has overflowed, unless the socket is `single`.
    pub(crate) credit: SharedCredit<W>,
    /// Whether it serves one stream alone and goes with it.
    pub(crate) single: bool,
    /// How it was opened.
    pub(crate) options: SocketOptions,
    /// The connection that was opened on it.
    owner: Mutex<Option<Handle>>,
    /// When it was last tried to open another socket in its place.
    reopened_at: Mutex<Option<Time>>,
    /// `None` once it is closed.
    socket: RwLock<Option<Socket>>,
    stalled: AtomicBool,
    send_queue: Mutex<SendQueue<W>>,
    retry_queue: RetryQueue<W>,
    /// Whether `without_offload` has any entry: spares its lock on the hot path.
    has_pauses: AtomicBool,
    without_offload: Mutex<VecDeque<(IpAddr, Time)>>,
    drops: AtomicU64,
    /// Whether the loop has it on its list of sockets to read; only the loop looks.
    pub(crate) is_ready: AtomicBool,
    /// Failures that the next sends shall have, instead of being tried.
    #[cfg(test)]
    faults: Mutex<VecDeque<SendFailure>>,
}

/// What waits for a full socket.
#[derive(Debug)]
struct SendQueue<W> {
    unsent: VecDeque<Unsent>,
    /// Those who found it full.
    starved: Vec<Arc<W>>,
    /// Those who had their turn, and filled it: they go on after the others, or somebody who always has more would leave them nothing.
    sated: Vec<Arc<W>>,
}

impl<W> Default for SendQueue<W> {
    fn default() -> Self {
        SendQueue {
            unsent: VecDeque::default(),
            starved: Vec::default(),
            sated: Vec::default(),
        }
    }
}

/// Datagrams that were built, and counted as sent, before they turned out to find no room.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Unsent {
    to: Transmit,
    bytes: Vec<u8>,
    segment: usize,
}

/// What became of a batch.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Sent {
    /// It left, or is as good as lost.
    All,
    /// The socket did not take all of it: the port keeps the rest.
    Stalled,
    /// A queue below the socket did not take this: [`UdpIo::hold`] it, or it is lost.
    Congested(Unsent),
    /// The interface takes no datagrams of this size; `before` of them had left.
    TooLarge { before: usize },
    /// This host has no way to the peer, or no longer the socket's address; `before` of them had left. The
    /// others are as good as lost.
    Away { before: usize },
}

/// How far the sending of a batch came.
struct Stuck {
    /// Bytes that were sent.
    at: usize,
    why: Hindrance,
}

/// What stopped a batch.
#[derive(Clone, Copy)]
enum Hindrance {
    Full,
    Congested,
    TooLarge,
    Away,
}

impl<W> UdpIo<W> {
    /// Opens a socket and has its events go to `token`.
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
            stalled: AtomicBool::new(false),
            send_queue: Mutex::default(),
            retry_queue: RetryQueue::default(),
            has_pauses: AtomicBool::new(false),
            without_offload: Mutex::default(),
            drops: AtomicU64::new(0),
            is_ready: AtomicBool::new(false),
            #[cfg(test)]
            faults: Mutex::default(),
        })
    }

    pub(crate) fn set_owner(&self, handle: Handle) {
        *lock(&self.owner) = Some(handle);
    }

    /// Returns the connection of a socket that serves only one.
    pub(crate) fn owner(&self) -> Option<Handle> {
        lock(&self.owner).filter(|_| self.single)
    }

    pub(crate) fn is_open(&self) -> bool {
        self.read_socket().is_some()
    }

    /// Closes the socket, whoever still holds the port.
    pub(crate) fn close(&self, registry: &Registry) {
        let Some(mut socket) = self.write_socket().take() else {
            return;
        };
        // Those that wait for it hold it themselves.
        let mut send_queue = lock(&self.send_queue);
        let unsent = std::mem::take(&mut *send_queue);
        self.stalled.store(false, Ordering::Release);
        drop(send_queue);
        drop(unsent);
        self.retry_queue.clear();
        // Linux forgets a socket with its last descriptor.
        if cfg!(all(target_os = "linux", not(model))) {
            return;
        }
        if let Err(error) = registry.deregister(&mut socket) {
            tracing::debug!(%error, "a socket could not be deregistered");
        }
    }

    /// Sends a batch. Keeps what a full socket does not take; the caller then tells the loop why.
    pub(crate) fn send(&self, now: Time, to: &Transmit, batch: &Batch) -> Sent {
        let to = self.addressed(to);
        let segment = batch.segment_size();
        let Err(stuck) = self.try_send(now, &to, batch.bytes(), segment) else {
            return Sent::All;
        };
        let before = stuck.at / segment.max(1);
        let rest = || Unsent {
            to,
            bytes: batch.bytes()[stuck.at..].to_vec(),
            segment,
        };
        match stuck.why {
            Hindrance::TooLarge => Sent::TooLarge { before },
            Hindrance::Away => Sent::Away { before },
            Hindrance::Congested => Sent::Congested(rest()),
            Hindrance::Full => {
                let mut send_queue = lock(&self.send_queue);
                if self.read_socket().is_none() {
                    // It was closed meanwhile, and nobody will try again.
                    return Sent::All;
                }
                send_queue.unsent.push_back(rest());
                self.stalled.store(true, Ordering::Release);
                Sent::Stalled
            }
        }
    }

    /// Only a socket that is bound to all addresses needs to be told from which to send.
    fn addressed(&self, to: &Transmit) -> Transmit {
        let from_ip = to
            .from_ip
            .filter(|_| self.local.ip().to_canonical().is_unspecified());
        Transmit { from_ip, ..*to }
    }

    /// Whether the socket is full: build nothing for it.
    pub(crate) fn is_stalled(&self) -> bool {
        self.stalled.load(Ordering::Acquire)
    }

    /// Whether anything waits here that a connection has sent.
    pub(crate) fn holds_any(&self) -> bool {
        self.is_stalled() || self.is_congested()
    }

    /// Has `waiter` drained once the socket has room, after those who found it full if this one has filled it; false if
    /// it has room already.
    pub(crate) fn park(&self, waiter: &Arc<W>, has_filled: bool) -> bool {
        let mut send_queue = lock(&self.send_queue);
        let stalled = self.is_stalled();
        if stalled {
            let row = match has_filled {
                true => &mut send_queue.sated,
                false => &mut send_queue.starved,
            };
            row.push(waiter.clone());
        }
        stalled
    }

    /// Sends what was kept. Once all of it has left: the connections that want to go on, in this order.
    pub(crate) fn flush(&self, now: Time) -> Option<Vec<Arc<W>>> {
        let mut send_queue = lock(&self.send_queue);
        while let Some(mut unsent) = send_queue.unsent.pop_front() {
            let sent = self.try_send(now, &unsent.to, &unsent.bytes, unsent.segment);
            let Err(stuck) = sent else { continue };
            unsent.bytes.drain(..stuck.at);
            match stuck.why {
                Hindrance::Full => {
                    send_queue.unsent.push_front(unsent);
                    return None;
                }
                Hindrance::Congested => self.hold(unsent, None),
                // It waited, and the way may have changed since: it is as good as lost.
                Hindrance::TooLarge | Hindrance::Away => {}
            }
        }
        let mut waiting = std::mem::take(&mut send_queue.starved);
        waiting.append(&mut send_queue.sated);
        if !waiting.is_empty() {
            // They may have their last words to say.
            self.retry_queue.linger();
        }
        self.stalled.store(false, Ordering::Release);
        Some(waiting)
    }

    /// The socket is full again before these have had their turn: they wait on, before all others.
    pub(crate) fn park_again(&self, mut waiting: Vec<Arc<W>>) {
        let mut send_queue = lock(&self.send_queue);
        waiting.append(&mut send_queue.starved);
        send_queue.starved = waiting;
    }

    /// Asks for an event when the socket has room, while it is full. Whether it is full is looked up under
    /// the lock that guards it, so that of two threads that come here the last one is right.
    pub(crate) fn watch_writable(&self, registry: &Registry) {
        let _send_queue = lock(&self.send_queue);
        let interest = self.interest();
        let mut socket = self.write_socket();
        let Some(socket) = socket.as_mut() else {
            return;
        };
        if let Err(error) = registry.reregister(socket, self.token, interest) {
            tracing::warn!(%error, "cannot register a socket for write readiness");
        }
    }

    /// The events that it wants to hear of.
    fn interest(&self) -> Interest {
        if self.is_stalled() {
            Interest::READABLE | Interest::WRITABLE
        } else {
            Interest::READABLE
        }
    }

    /// Receives one train of datagrams; `WouldBlock` when there is none.
    pub(crate) fn receive(&self, into: &mut Receiver) -> io::Result<RecvBatch> {
        let batch = self.with_socket(|socket| socket.receive(into))?;
        if let Some(drops) = batch.drops.map(u64::from).filter(|it| *it != self.drops()) {
            self.drops.store(drops, Ordering::Relaxed);
            if !self.single {
                self.credit.on_overflow(clock::now());
            }
        }
        Ok(batch)
    }

    /// Takes one ICMP error off the socket's queue.
    pub(crate) fn receive_error(&self, into: &mut Receiver) -> Option<IcmpReport> {
        self.read_socket().as_ref()?.receive_error(into)
    }

    /// Datagrams that the kernel dropped because the receive buffer was full.
    pub(crate) fn drops(&self) -> u64 {
        self.drops.load(Ordering::Relaxed)
    }

    /// Sets the time to live of what the socket sends, for all its connections.
    pub(crate) fn set_ttl(&self, ttl: u32) -> io::Result<()> {
        self.with_socket(|socket| socket.set_ttl(ttl))
    }

    /// The time to live of what the socket sends.
    pub(crate) fn ttl(&self) -> io::Result<u32> {
        self.with_socket(Socket::ttl)
    }

    fn try_send(
        &self,
        now: Time,
        to: &Transmit,
        bytes: &[u8],
        segment: usize,
    ) -> Result<(), Stuck> {
        let is_batch = bytes.len() > segment;
        let mut refused = false;
        if is_batch && !self.is_paused(now, to.to.ip()) {
            match self.send_once(to, bytes, segment) {
                Err(SendFailure::Offload) => refused = true,
                sent => return settle(sent, 0),
            }
        }
        for (index, datagram) in bytes.chunks(segment.max(1)).enumerate() {
            let sent = self.send_once(to, datagram, segment);
            settle(sent, index * segment)?;
            // Kernels refuse a batch of datagrams that are too large, or have nowhere to go, in the same words:
            // only now is it sure that it was not that.
            if sent.is_ok() && std::mem::take(&mut refused) {
                self.pause_offload(now, to.to.ip());
            }
        }
        Ok(())
    }

    /// Sends; again if the first try may only have brought the news of an earlier packet.
    fn send_once(&self, to: &Transmit, bytes: &[u8], segment: usize) -> Result<(), SendFailure> {
        let socket = self.read_socket();
        let Some(socket) = socket.as_ref() else {
            return Err(SendFailure::Lost);
        };
        match self.hand_down(socket, to, bytes, segment) {
            Err(SendFailure::Poisoned | SendFailure::TooLarge | SendFailure::Away) => {
                self.hand_down(socket, to, bytes, segment)
            }
            sent => sent,
        }
    }

    /// As if the socket had taken nothing.
    #[cfg(test)]
    pub(super) fn fill(&self) {
        self.stalled.store(true, Ordering::Release);
    }

    /// The next sends fail in this way.
    #[cfg(test)]
    pub(super) fn fail(&self, faults: impl IntoIterator<Item = SendFailure>) {
        lock(&self.faults).extend(faults);
    }

    fn hand_down(
        &self,
        socket: &Socket,
        to: &Transmit,
        bytes: &[u8],
        segment: usize,
    ) -> Result<(), SendFailure> {
        #[cfg(test)]
        if let Some(fault) = lock(&self.faults).pop_front() {
            return Err(fault);
        }
        socket.send(to, bytes, segment)
    }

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

/// What a try to send means for the rest of its batch: apart from a full socket, datagrams that are too large
/// and a way that is gone, anything counts as sent.
fn settle(sent: Result<(), SendFailure>, at: usize) -> Result<(), Stuck> {
    let why = match sent {
        Err(SendFailure::Full) => Hindrance::Full,
        Err(SendFailure::Congested) => Hindrance::Congested,
        Err(SendFailure::TooLarge) => Hindrance::TooLarge,
        Err(SendFailure::Away) => Hindrance::Away,
        Ok(()) | Err(SendFailure::Poisoned | SendFailure::Offload | SendFailure::Lost) => {
            return Ok(());
        }
    };
    Err(Stuck { at, why })
}

#[cfg(test)]
mod tests;
