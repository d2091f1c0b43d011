//! A connection behind its mutex, with its waiters and its stream options.
//!
//! A thread that modifies the connection must flush it before releasing the lock. The flush sends
//! packets on that thread, wakes waiters and updates the deadline, so a write needs no other
//! thread.

mod coalesce;
pub(super) mod direct;
pub(super) mod flush;
pub(super) mod links;
pub(super) mod observer;
mod slot;
mod sockets;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use aqueduct_proto::config::TcpMode;
use aqueduct_proto::connection::{Connection, Info, PathClass, TcpState, WriteError};
use aqueduct_proto::endpoint::Handle;
use aqueduct_proto::error::CloseReason;
use aqueduct_proto::time::Time;
use aqueduct_proto::trace::Tracer;
use aqueduct_proto::wire::Transport;

use self::coalesce::Coalescer;
use self::direct::DirectState;
use self::observer::{Observer, Occasion};
use self::slot::ConnectionSlot;
use self::sockets::SocketUse;
use super::context::ShardContext;
use super::sys::{Mutex, MutexGuard, clock, lock};
use super::totals::{CloseKind, Direction, History};
use super::udp::UdpIo;
use super::udp::credit::Grant;
use super::waiters::{Limit, Waiters};

/// With up to this many unread bytes, a thread that has received for itself flushes only after it
/// has read them. More than this is bulk data rather than a message.
const SHORT_MESSAGE: usize = 1_200;

/// The number of consecutive probe timeouts after which the connection checks that the host still
/// has the socket's local address. A single timeout usually just means a lost packet.
const SILENT_TIMEOUTS: u32 = 2;

/// A UDP socket that queues connections while it has no space for their packets.
pub(crate) type Udp = UdpIo<SharedConnection>;

/// One connection and everything that threads need to share it.
#[derive(Debug)]
#[repr(C)] // Keeps the fields that every flush needs in adjacent cache lines.
pub(crate) struct SharedConnection {
    pub(crate) handle: Handle,
    udp: Arc<Udp>,
    /// The shared socket that the connection migrated to after its stream was dropped. It replaces
    /// `udp`.
    moved_to: OnceLock<Arc<Udp>>,
    context: Arc<ShardContext>,
    /// Whether the configuration allows TCP.
    pub(super) has_tcp: bool,
    pub(crate) direction: Direction,
    /// Whether the application has dropped its last handle.
    is_released: AtomicBool,
    readers: Waiters,
    /// Threads and tasks that wait to write, or for the handshake.
    writers: Waiters,
    /// Threads and tasks that wait for delivery. They are separate from `writers` because every ACK
    /// wakes them, whereas not every ACK needs to wake a writing task.
    delivery_waiters: Waiters,
    state: Mutex<ConnectionState>,

    // A healthy, busy connection does not use the rest.
    /// Held by a thread while it waits to lock `state`. A long copy locks this between its steps,
    /// so that the waiting thread gets `state` first.
    turnstile: Mutex<()>,
    pub(crate) peer: SocketAddr,
    /// The local address. Its IP is unspecified if the actual one is not known.
    pub(crate) local: SocketAddr,
}

/// The part of a connection that its mutex guards.
#[derive(Debug)]
pub(crate) struct ConnectionState {
    pub(super) slot: ConnectionSlot,
    pub(crate) options: Options,
    /// Why the connection failed, whether or not that has been reported.
    failure: Option<Box<CloseReason>>,
    /// The latest time that was passed to the connection.
    latest: Time,
    /// The deadline that is registered in the shard's timers.
    pub(super) deadline: Option<Time>,
    socket_use: SocketUse,
    /// The connection is on the event loop's list of connections to flush.
    pub(super) touched: bool,
    /// The connection is in the event loop's queue of postponed timeouts.
    pub(super) postponed: bool,
    pub(super) coalescer: Coalescer,
    pub(super) direct: DirectState,
    /// The connection is closed, so it must not register further deadlines.
    closed: bool,
    /// The event loop ended while the connection was still open.
    pub(super) orphaned: bool,
    tracer: Tracer,
    pub(crate) observer: Option<Box<dyn Observer>>,
}

/// The options that the application has set. Clones of a stream share them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Options {
    pub(crate) read_timeout: Option<Duration>,
    pub(crate) write_timeout: Option<Duration>,
    pub(crate) nonblocking: bool,
    pub(crate) nodelay: bool,
    pub(crate) linger: Option<Duration>,
}

/// The kind of event that an operation waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Side {
    Read,
    Write,
    Delivery,
}

impl SharedConnection {
    pub(crate) fn new(
        context: Arc<ShardContext>,
        udp: Arc<Udp>,
        handle: Handle,
        mut connection: Connection,
        local: SocketAddr,
        direction: Direction,
    ) -> Self {
        let tracer = connection.open_trace(local, clock::wall);
        if connection.state() == TcpState::SynSent {
            connection.enable_failover();
            if udp.can_fail_over() && !PathClass::of(udp.local).is_loopback() {
                context.watch_routes();
            }
        }
        connection.enable_tcp(Transport::Udp);
        SharedConnection {
            handle,
            has_tcp: connection.config().tcp() != TcpMode::Off,
            peer: connection.remote(),
            local,
            direction,
            udp,
            moved_to: OnceLock::new(),
            is_released: AtomicBool::new(false),
            context,
            state: Mutex::new(ConnectionState {
                slot: ConnectionSlot::new(connection),
                options: Options::default(),
                failure: None,
                latest: Time::ZERO,
                deadline: None,
                socket_use: SocketUse::default(),
                touched: false,
                postponed: false,
                coalescer: Coalescer::default(),
                direct: DirectState::default(),
                closed: false,
                orphaned: false,
                tracer,
                observer: None,
            }),
            turnstile: Mutex::default(),
            readers: Waiters::default(),
            writers: Waiters::default(),
            delivery_waiters: Waiters::default(),
        }
    }

    /// Returns the address from which the connection was opened, over either transport.
    pub(crate) fn local_addr(&self) -> SocketAddr {
        let of_link = || self.inspect(|state| state.connection().first_link_addr());
        let of_link = self.has_tcp.then(of_link).flatten();
        of_link
            .or_else(|| self.udp.opened_from())
            .unwrap_or(self.local)
    }

    /// Returns the socket that the connection uses.
    pub(crate) fn udp(&self) -> &Arc<Udp> {
        self.moved_to.get().unwrap_or(&self.udp)
    }

    /// Switches to another socket, once. The caller must hold the shard and connection locks.
    pub(super) fn move_to(&self, udp: Arc<Udp>) {
        self.moved_to.get_or_init(|| udp);
    }

    pub(super) fn is_released(&self) -> bool {
        self.is_released.load(Ordering::Relaxed)
    }

    /// Records that the last handle was dropped. Returns false if that was already recorded.
    pub(super) fn mark_released(&self) -> bool {
        !self.is_released.swap(true, Ordering::Relaxed)
    }

    /// Locks the connection. A caller that modifies it must flush it.
    #[inline]
    pub(crate) fn lock(&self) -> MutexGuard<'_, ConnectionState> {
        // If the mutex is poisoned, the error holds the guard, which `ok` drops.
        let state = self.state.try_lock().ok();
        state.unwrap_or_else(|| self.lock_contended())
    }

    #[cold]
    fn lock_contended(&self) -> MutexGuard<'_, ConnectionState> {
        let _turnstile = lock(&self.turnstile);
        lock(&self.state)
    }

    /// Blocks until a thread that is waiting for the lock has acquired it. Call this between the
    /// steps of a long copy, because the mutex is not fair.
    pub(crate) fn let_others_lock(&self) {
        drop(lock(&self.turnstile));
    }

    /// Runs a closure that needs no flush afterwards. If the connection is idle, it is then packed
    /// into its compact form again.
    pub(crate) fn inspect<T>(&self, query: impl FnOnce(&mut ConnectionState) -> T) -> T {
        let mut state = self.lock();
        let result = query(&mut state);
        state.compact();
        result
    }

    pub(crate) fn info(&self) -> Info {
        let mut info = self.inspect(|state| {
            let now = state.now(clock::now());
            state.connection().info(now)
        });
        info.socket_drops = self.udp().drops();
        info
    }

    /// Adds a connection that leaves its shard to the shard's totals.
    pub(super) fn record_close(&self, history: &History) {
        let mut state = self.lock();
        let kind = match state.closed {
            true => CloseKind::of(state.failure()),
            false => CloseKind::Other,
        };
        state.observe(Occasion::Close);
        let now = state.latest;
        let info = state.connection().info(now);
        history.with(self.direction, |totals| totals.add_closed(&info, kind));
    }

    /// Marks the connection as needing a flush. Returns true if it was not marked before, in which
    /// case the caller must add it to the event loop's list.
    pub(crate) fn touch(state: &mut ConnectionState) -> bool {
        !std::mem::replace(&mut state.touched, true)
    }

    /// Whether a timer has expired that a packet from the peer could have cancelled. If so, the
    /// socket must be read before the timer fires.
    pub(crate) fn is_overdue(&self, now: Time) -> bool {
        self.lock().connection().is_overdue(now)
    }

    /// Handles a deadline that was removed from the shard's timers. If [`Self::is_overdue`] is
    /// true, the caller must have read the connection's socket first.
    pub(crate) fn fire(&self, now: Time) -> MutexGuard<'_, ConnectionState> {
        let mut state = self.lock();
        let now = state.now(now);
        state.deadline = None;
        self.check_direct_reader(&mut state, now);
        if state.is_due(now) {
            state.connection().handle_timeout(now);
            state.observe(Occasion::Timer);
            self.check_local_address(&mut state, now);
        }
        state
    }

    /// Replaces the socket if the peer has stopped responding because this host has lost the
    /// socket's local address. With IPv4, every send would report the loss as an error. But Linux
    /// keeps sending from an IPv6 address that it no longer has.
    fn check_local_address(&self, state: &mut ConnectionState, now: Time) {
        let is_silent = state.connection().pto_count() >= SILENT_TIMEOUTS;
        if is_silent
            && self.udp().has_lost_address()
            && self.udp().reopen(now, &self.context.registry)
        {
            state.connection().handle_moved(now);
        }
    }

    /// Locks the connection and ends its wait for space in the socket's send buffer.
    pub(crate) fn unpark(&self) -> MutexGuard<'_, ConnectionState> {
        let mut state = self.lock();
        state.socket_use.parked = false;
        state
    }

    /// Locks the connection and grants it a share of the socket's receive buffer.
    pub(crate) fn admit(&self, grant: Grant) -> MutexGuard<'_, ConnectionState> {
        let mut state = self.lock();
        state.socket_use.share.get_or_insert_default().admit(grant);
        state
    }

    /// Locks the connection and ends its wait for space in a device queue. Call this once the batch
    /// that the device refused has been sent or dropped.
    pub(crate) fn end_backpressure(&self) -> MutexGuard<'_, ConnectionState> {
        let mut state = self.lock();
        state.socket_use.congested = false;
        state
    }

    /// Fails the connection and wakes its waiters, because the event loop has ended.
    pub(crate) fn orphan(&self) {
        let mut state = self.lock();
        state.orphaned = true;
        self.end_direct_reader(&mut state);
        let ended = || Box::new(CloseReason::LoopEnded);
        state.failure.get_or_insert_with(ended);
        drop(state);
        self.wake_waiters();
    }

    /// Wakes all waiters, including those that sleep in a poll.
    pub(crate) fn wake_all(&self) {
        let holder = self.lock().direct.other_holder();
        self.wake_waiters();
        holder.inspect(|it| direct::wake(it));
    }

    /// Whether a thread or task waits to be woken by a flush.
    fn has_waiters(&self) -> bool {
        self.readers.any() || self.writers.any() || self.delivery_waiters.any()
    }

    fn wake_waiters(&self) {
        self.readers.wake();
        self.writers.wake();
        self.delivery_waiters.wake();
    }

    pub(super) fn waiters(&self, side: Side) -> &Waiters {
        match side {
            Side::Read => &self.readers,
            Side::Write => &self.writers,
            Side::Delivery => &self.delivery_waiters,
        }
    }
}

impl Options {
    /// Returns how long an operation with this timeout may wait.
    pub(crate) fn limit(&self, timeout: Option<Duration>) -> Limit {
        match timeout {
            _ if self.nonblocking => Limit::Now,
            None => Limit::Never,
            Some(timeout) => Limit::After(timeout),
        }
    }
}

impl ConnectionState {
    /// Returns the connection, unpacking it if it was compacted.
    pub(crate) fn connection(&mut self) -> &mut Connection {
        self.slot.unpacked()
    }

    pub(super) fn observe(&mut self, occasion: Occasion) {
        if let Some(observer) = &mut self.observer {
            observer.observe(occasion, self.slot.unpacked(), self.latest);
        }
    }

    /// Runs an application write, and marks its data as eligible for coalescing.
    pub(crate) fn write(
        &mut self,
        write: impl FnOnce(&mut Connection) -> Result<usize, WriteError>,
    ) -> Result<usize, WriteError> {
        let written = write(self.connection());
        self.coalescer.has_written = written.is_ok();
        written
    }

    /// Returns the time to pass to the connection. It never decreases, even if threads take the
    /// lock in a different order than they read the clock.
    pub(crate) fn now(&mut self, now: Time) -> Time {
        self.latest = self.latest.max(now);
        self.latest
    }

    /// Compacts the connection again if it is still idle after an access.
    #[inline(always)]
    pub(super) fn compact(&mut self) {
        self.slot.compact(self.latest);
    }

    /// Whether one of the connection's timers has expired.
    fn is_due(&mut self, now: Time) -> bool {
        let due = self.connection().poll_timeout();
        due.is_some_and(|due| due.at <= now)
    }

    /// Whether the flush can be skipped, because the receiving thread is waiting for this
    /// connection and will flush it after reading. A response can then carry the ACK. The flush is
    /// not skipped if there is data or a window update to send.
    #[inline]
    pub(super) fn can_defer_flush(&mut self) -> bool {
        self.direct.is_held_here()
            && self.connection().unread() <= SHORT_MESSAGE
            && self.connection().is_quiet()
    }

    /// Whether the connection is queued on its socket because of send backpressure.
    pub(super) fn is_waiting_for_socket(&self) -> bool {
        self.socket_use.is_waiting()
    }

    /// Returns why the connection failed, whether or not that has been reported.
    pub(crate) fn failure(&self) -> Option<CloseReason> {
        self.failure.as_deref().cloned()
    }

    /// Whether the connection ended by a reset or an error.
    pub(crate) fn has_failed(&mut self) -> bool {
        self.failure.is_some() || self.connection().is_failed()
    }
}
