//! One connection as threads share it: a mutex, who waits, and what its owner wants.
//!
//! Whoever changes the connection drains it before he lets go: sends what it wants to send, on his own
//! thread, tells the waiters, and moves its deadline. So a write needs no other thread to leave.

mod coalesce;
pub(super) mod flush;
mod slot;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use aqueduct_proto::connection::{Connection, WriteError};
use aqueduct_proto::endpoint::Handle;
use aqueduct_proto::error::CloseReason;
use aqueduct_proto::time::Time;
use aqueduct_proto::trace::Tracer;

use self::coalesce::Coalescer;
use self::slot::ConnectionSlot;
use super::context::ShardContext;
use super::sys::{Mutex, MutexGuard, ThreadId, clock, current_id, lock};
use super::udp::UdpIo;
use super::udp::credit::{Grant, Share};
use super::waiters::{Limit, Waiters};

/// Bytes that a waiting thread takes before the connection is drained: a message, not a part of a flow.
const SHORT_MESSAGE: usize = 1_200;

/// Probe timeouts in a row after which it is looked whether this host still has the socket's address. The first
/// one is a matter of a lost packet.
const SILENT_TIMEOUTS: u32 = 2;

/// A socket on which connections wait when it is full.
pub(crate) type Udp = UdpIo<SharedConnection>;

/// One connection and everything that threads need to share it.
#[derive(Debug)]
pub(crate) struct SharedConnection {
    pub(crate) handle: Handle,
    pub(crate) peer: SocketAddr,
    /// This side's address, as exactly as it is known.
    pub(crate) local: SocketAddr,
    udp: Arc<Udp>,
    /// The socket that replaced `udp` after the stream was dropped.
    moved_to: OnceLock<Arc<Udp>>,
    /// Whether the application has dropped its last handle.
    is_released: AtomicBool,
    context: Arc<ShardContext>,
    state: Mutex<ConnectionState>,
    /// Held by a thread that waits for `state`, so that a long copy can let it go first.
    turnstile: Mutex<()>,
    readers: Waiters,
    /// Writers, and whoever waits for the connection to open.
    writers: Waiters,
    /// Who waits for delivery: it comes with every acknowledgement, and is no news to a writer.
    watchers: Waiters,
}

/// What the mutex guards.
#[derive(Debug)]
pub(crate) struct ConnectionState {
    pub(super) slot: ConnectionSlot,
    pub(crate) options: Options,
    /// Why the connection failed, if it did; reported or not.
    failure: Option<Box<CloseReason>>,
    /// The latest time that the connection was told.
    latest: Time,
    /// The deadline that the shard knows.
    deadline: Option<Time>,
    /// Bytes by which its latest batch went beyond its quantum: the next one is so much less (deficit round robin).
    deficit: usize,
    /// On the loop's list of connections to drain in this turn.
    pub(super) touched: bool,
    /// Waiting for room in the socket.
    parked: bool,
    /// Waiting for a queue below it.
    congested: bool,
    /// Its part of the socket's receive buffer. Boxed, because most connections never need one.
    share: Option<Box<Share>>,
    pub(super) coalescer: Coalescer,
    /// The thread that waits for this connection by taking the shard's turns.
    pub(super) driver: Option<ThreadId>,
    /// The endpoint has forgotten it: no more deadlines.
    closed: bool,
    /// The loop ended and left it behind.
    pub(super) orphaned: bool,
    tracer: Tracer,
}

/// What the owner set; clones of a stream share it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Options {
    pub(crate) read_timeout: Option<Duration>,
    pub(crate) write_timeout: Option<Duration>,
    pub(crate) nonblocking: bool,
    pub(crate) nodelay: bool,
    pub(crate) linger: Option<Duration>,
}

/// Which waiters an operation joins.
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
    ) -> Self {
        let tracer = connection.open_trace(local, clock::wall);
        SharedConnection {
            handle,
            peer: connection.remote(),
            local,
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
                deficit: 0,
                touched: false,
                parked: false,
                congested: false,
                share: None,
                coalescer: Coalescer::default(),
                driver: None,
                closed: false,
                orphaned: false,
                tracer,
            }),
            turnstile: Mutex::default(),
            readers: Waiters::default(),
            writers: Waiters::default(),
            watchers: Waiters::default(),
        }
    }

    /// Returns the socket that the connection uses.
    pub(crate) fn udp(&self) -> &Arc<Udp> {
        self.moved_to.get().unwrap_or(&self.udp)
    }

    /// Switches to another socket, once. The caller must hold the shard's and the connection's lock.
    pub(super) fn move_to(&self, udp: Arc<Udp>) {
        self.moved_to.get_or_init(|| udp);
    }

    pub(super) fn is_released(&self) -> bool {
        self.is_released.load(Ordering::Relaxed)
    }

    /// Records that no handle is left. Returns false if that was already so.
    pub(super) fn mark_released(&self) -> bool {
        !self.is_released.swap(true, Ordering::Relaxed)
    }

    /// Locks the connection. Drain it afterwards if anything was changed.
    pub(crate) fn lock(&self) -> MutexGuard<'_, ConnectionState> {
        self.state.try_lock().unwrap_or_else(|error| {
            // A poisoned mutex is locked at this point.
            drop(error);
            let _turnstile = lock(&self.turnstile);
            lock(&self.state)
        })
    }

    /// Returns once a thread that waits for the lock has had it. Call this between the steps of a
    /// long copy, because the mutex is not fair.
    pub(crate) fn let_others_lock(&self) {
        drop(lock(&self.turnstile));
    }

    /// Asks the connection something that leaves nothing to drain; one that was packed stays so.
    pub(crate) fn ask<T>(&self, question: impl FnOnce(&mut ConnectionState) -> T) -> T {
        let mut state = self.lock();
        let answer = question(&mut state);
        state.compact();
        answer
    }

    /// How to wait for this connection, if a task waits for data of it and some is there.
    #[cfg(all(feature = "tokio", target_os = "linux"))]
    pub(crate) fn data_for_task(&self) -> Option<aqueduct_proto::config::BusyPoll> {
        if !self.waiters(Side::Read).tasks.any() {
            return None;
        }
        let mut state = self.lock();
        let connection = state.connection();
        connection
            .is_readable()
            .then(|| connection.config().busy_poll())
    }

    /// Marks the connection as touched in this turn; true if it was not yet.
    pub(crate) fn touch(state: &mut ConnectionState) -> bool {
        !std::mem::replace(&mut state.touched, true)
    }

    /// Whether the peer must be heard before the deadline is dealt with.
    pub(crate) fn is_overdue(&self, now: Time) -> bool {
        self.lock().connection().is_overdue(now)
    }

    /// The deadline has come: the shard has forgotten it. All that the socket held has been read, if the
    /// connection waits for its peer.
    pub(crate) fn fire(&self, now: Time) -> MutexGuard<'_, ConnectionState> {
        let mut state = self.lock();
        let now = state.now(now);
        state.deadline = None;
        if state.is_due(now) {
            state.connection().handle_timeout(now);
            self.check_local_address(&mut state, now);
        }
        state
    }

    /// The peer stays silent: perhaps this host's address has gone. Of an IPv4 address every send says so, but
    /// Linux sends from an IPv6 address that it no longer has.
    fn check_local_address(&self, state: &mut ConnectionState, now: Time) {
        let is_silent = state.connection().pto_count() >= SILENT_TIMEOUTS;
        if is_silent
            && self.udp().has_lost_address()
            && self.udp().reopen(now, &self.context.registry)
        {
            state.connection().handle_moved(now, usize::MAX);
        }
    }

    /// The socket has room again.
    pub(crate) fn unpark(&self) -> MutexGuard<'_, ConnectionState> {
        let mut state = self.lock();
        state.parked = false;
        state
    }

    /// Locks the connection and hands it receive credit.
    pub(crate) fn admit(&self, grant: Grant) -> MutexGuard<'_, ConnectionState> {
        let mut state = self.lock();
        state.share.get_or_insert_default().admit(grant);
        state
    }

    /// The queue below the socket has taken what it had turned away, or never will.
    pub(crate) fn end_backpressure(&self) -> MutexGuard<'_, ConnectionState> {
        let mut state = self.lock();
        state.congested = false;
        state
    }

    /// The loop has ended without having served this connection to its end.
    pub(crate) fn orphan(&self) {
        let mut state = self.lock();
        state.orphaned = true;
        let ended = || Box::new(CloseReason::LoopEnded);
        state.failure.get_or_insert_with(ended);
        drop(state);
        self.wake_waiters();
    }

    /// Wakes everybody who waits, to look again.
    pub(crate) fn wake_all(&self) {
        let led = self.lock().is_driven_by_another();
        self.wake_waiters();
        if led {
            self.context.mailbox.wake();
        }
    }

    fn wake_waiters(&self) {
        self.readers.wake();
        self.writers.wake();
        self.watchers.wake();
    }

    pub(super) fn waiters(&self, side: Side) -> &Waiters {
        match side {
            Side::Read => &self.readers,
            Side::Write => &self.writers,
            Side::Delivery => &self.watchers,
        }
    }
}

impl Options {
    /// How long an operation with this timeout may wait.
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

    /// Runs a write of the application, whose data may then wait for further small writes.
    pub(crate) fn write(
        &mut self,
        write: impl FnOnce(&mut Connection) -> Result<usize, WriteError>,
    ) -> Result<usize, WriteError> {
        let written = write(self.connection());
        self.coalescer.has_written = written.is_ok();
        written
    }

    /// The time to tell the connection: it never runs backwards, whichever thread read its clock first.
    pub(crate) fn now(&mut self, now: Time) -> Time {
        self.latest = self.latest.max(now);
        self.latest
    }

    /// Packs the connection again if it was unpacked for a look alone.
    pub(super) fn compact(&mut self) {
        self.slot.compact(self.latest);
    }

    /// Whether a deadline of the connection has come.
    fn is_due(&mut self, now: Time) -> bool {
        let due = self.connection().poll_timeout();
        due.is_some_and(|due| due.at <= now)
    }

    /// Whether the thread that takes this turn waits for the connection, and will drain it when it has seen what came: an
    /// answer then carries the acknowledgement. But what waits to be sent, and who waits for more room, comes first.
    pub(super) fn is_left_to_waiter(&mut self) -> bool {
        self.driver == Some(current_id())
            && self.connection().unread() <= SHORT_MESSAGE
            && self.connection().is_quiet()
    }

    /// Whether a thread other than this one sleeps in the poll for this connection's sake.
    fn is_driven_by_another(&self) -> bool {
        self.driver.is_some_and(|driver| driver != current_id())
    }

    /// Whether the connection is queued on its socket because of send backpressure.
    pub(super) fn is_waiting_for_socket(&self) -> bool {
        self.parked || self.congested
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
