//! The sockets, connections and deadlines of one event loop.
//!
//! The lock order is the shard, then one connection, then the timers, a socket's send queue or the
//! batch pool.

pub(super) mod connection_ref;
mod dedicated;
pub(super) mod group;
mod idle;
mod last_acks;
pub(super) mod lingering;
mod links;
pub(super) mod loop_state;
mod orphans;
mod pacer_lock;
mod peers;
#[cfg_attr(
    any(not(target_os = "linux"), feature = "_portable", model),
    path = "shard/no_port.rs"
)]
pub(super) mod port;
#[cfg(all(feature = "tokio", target_os = "linux"))]
pub(super) mod task_state;
pub(super) mod watched;

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use aqueduct_proto::connection::{CloseRecord, Connection};
use aqueduct_proto::drive::{Handshakes, Peers};
use aqueduct_proto::endpoint::{self, ConnectError, Handle, Listening};
use aqueduct_proto::error::ResetCode;
use aqueduct_proto::time::Time;
use aqueduct_proto::wire::Batch;

use self::connection_ref::{ConnectionRef, OwnedConnection};
use self::group::ShardGroup;
use self::last_acks::LastAcks;
use self::loop_state::LoopState;
use self::orphans::Orphans;
use self::port::Sharing;
use super::accept_queue::AcceptQueue;
use super::connection::flush::FlushOutcome;
use super::connection::{ConnectionState, SharedConnection, Udp};
use super::context::ShardContext;
use super::context::mailbox::Command;
use super::driver_lock::DriverLock;
use super::sys::socket::{Socket, SocketOptions};
use super::sys::{Mutex, MutexGuard, Poll, Process, Token, clock, lock};
use super::timers::slot_index;
use super::totals::{Direction, History};
use super::udp::pool::SocketPool;
use super::waiters::Waiters;

/// The delay before packets that met send backpressure are retried.
const RETRY_DELAY: Duration = Duration::from_millis(1);

/// The accept queue of a listener.
pub(crate) type Backlog = AcceptQueue<OwnedConnection>;

/// One event loop with its sockets and connections.
#[derive(Debug)]
pub(crate) struct Shard {
    state: Mutex<ShardState>,
    pub(crate) context: Arc<ShardContext>,
    /// Held by the thread or task that runs the event loop.
    pub(crate) driver_lock: DriverLock<LoopState>,
    /// Set if other shards or processes share this shard's address.
    group: OnceLock<ShardGroup>,
    /// Called when the shard has no owner, no streams and nothing to deliver. See
    /// [`Shard::notify_when_expendable`].
    on_expendable: OnceLock<fn()>,
    /// Threads and tasks that wait until the shard has no connections.
    idle: Waiters,
    /// The process that created the shard. A forked child inherits the memory and the sockets, but
    /// no thread that drives them.
    process: Process,
    /// Set if a tokio task drives the shard, or has done so.
    #[cfg(all(feature = "tokio", target_os = "linux"))]
    pub(super) task: OnceLock<Arc<task_state::TaskState>>,
}

/// The part of a shard that its mutex guards.
#[derive(Debug)]
pub(crate) struct ShardState {
    pub(crate) endpoint: endpoint::Endpoint,
    /// The buffer for the endpoint's stateless replies.
    pub(crate) reply: Batch,
    latest: Time,
    connections: Vec<Option<Arc<SharedConnection>>>,
    live: usize,
    pub(super) history: History,
    sockets: SocketPool<SharedConnection>,
    orphans: Orphans,
    sharing: Sharing,
    last_acks: LastAcks,
    /// The earliest deadline of a task that waits in `idle`.
    wake_idle_at: Option<Time>,
    /// When to check whether the shard, which has no owner, has delivered everything.
    check_expendable_at: Option<Time>,
    /// Sockets with packets that met backpressure, each listed once, ordered by their retry times.
    retries: Vec<(Time, Arc<Udp>)>,
    pub(crate) backlog: Option<Arc<Backlog>>,
    /// Whether an endpoint, the process or a runtime owns the shard, and so may open new
    /// connections. A shard without an owner is *disowned*.
    owned: bool,
    /// The end of the last TIME_WAIT period. Until then, a peer may still need a reply.
    time_wait_end: Time,
}

impl Shard {
    pub(crate) fn new(mut endpoint: endpoint::Endpoint) -> io::Result<Self> {
        endpoint.share_pacers(pacer_lock::new);
        let poll = Poll::new()?;
        Ok(Shard {
            state: Mutex::new(ShardState {
                endpoint,
                reply: Batch::new(),
                latest: Time::ZERO,
                connections: Vec::new(),
                live: 0,
                history: History::default(),
                sockets: SocketPool::default(),
                orphans: Orphans::default(),
                sharing: Sharing::default(),
                last_acks: LastAcks::default(),
                wake_idle_at: None,
                check_expendable_at: None,
                retries: Vec::new(),
                backlog: None,
                owned: true,
                time_wait_end: Time::ZERO,
            }),
            context: Arc::new(ShardContext::new(poll.registry())?),
            driver_lock: DriverLock::new(LoopState::new(poll)),
            group: OnceLock::new(),
            on_expendable: OnceLock::new(),
            idle: Waiters::default(),
            process: Process::current()?,
            #[cfg(all(feature = "tokio", target_os = "linux"))]
            task: OnceLock::new(),
        })
    }

    /// Whether the caller is a forked child. It must not use the shard, because its packets would
    /// reach the parent's peers.
    pub(crate) fn is_inherited(&self) -> bool {
        self.process.is_inherited()
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, ShardState> {
        lock(&self.state)
    }

    /// Opens a socket in this shard.
    pub(crate) fn open_socket(&self, options: &SocketOptions) -> io::Result<Arc<Udp>> {
        self.add_socket(Socket::open(options)?, options)
    }

    /// Adds an open socket to this shard.
    pub(crate) fn add_socket(
        &self,
        socket: Socket,
        options: &SocketOptions,
    ) -> io::Result<Arc<Udp>> {
        self.add_udp(|token| Udp::new(&self.context.registry, token, socket, options))
    }

    fn add_udp(&self, register: impl FnOnce(Token) -> io::Result<Udp>) -> io::Result<Arc<Udp>> {
        let token = self.lock().sockets.reserve();
        let udp = register(token).map(Arc::new);
        self.lock().sockets.finish_open(token, udp.as_ref().ok());
        udp
    }

    /// Closes a socket, unless it has left this shard's table.
    pub(crate) fn close_socket(&self, udp: &Arc<Udp>) {
        let mut state = self.lock();
        if state.udp(udp.token).is_some_and(|it| Arc::ptr_eq(it, udp)) {
            state.sockets.close(&self.context.registry, udp.token);
        }
    }

    /// Joins shards whose sockets share one address into a group.
    pub(crate) fn form_group(shards: &[(Arc<Shard>, Arc<Udp>)]) {
        let members = shards
            .iter()
            .map(|(shard, udp)| (Arc::downgrade(&shard.context), udp.clone()));
        for ((shard, _), group) in shards
            .iter()
            .zip(ShardGroup::views(&members.collect::<Vec<_>>()))
        {
            // This fails only for a shard that is in a group already, where it stays.
            let _ = shard.group.set(group);
        }
    }

    /// Returns the shard's group, if other shards share its address.
    pub(super) fn group(&self) -> Option<&ShardGroup> {
        self.group.get()
    }

    /// Starts a connection on `udp`, and sends its SYN before returning.
    pub(crate) fn connect(
        self: &Arc<Self>,
        udp: &Arc<Udp>,
        begin: impl FnOnce(&mut endpoint::Endpoint, Time) -> Result<(Handle, Connection), ConnectError>,
    ) -> Result<OwnedConnection, ConnectError> {
        let mut state = self.lock();
        let now = state.now(clock::now());
        let begun = match begin(&mut state.endpoint, now) {
            Ok(begun) => begun,
            Err(error) => {
                self.abandon(state, udp);
                return Err(error);
            }
        };
        udp.set_owner(begun.0);
        let conn = state.insert(self, udp, begun, udp.local, Direction::Outgoing);
        state.sharing.on_connect(&conn);
        let conn = ConnectionRef::new(self, conn);
        let orphan = self.context.has_ended();
        if orphan {
            // The loop has ended, so nothing else would remove the connection.
            state.endpoint.remove(now, conn.handle, CloseRecord::Spent);
            state.remove(now, &conn, CloseRecord::Spent);
            self.abandon(state, udp);
            conn.orphan();
        } else {
            drop(state);
            conn.with(|_, _| ());
        }
        Ok(OwnedConnection(conn))
    }

    /// Closes `udp` if it was opened only for a connection that failed to start.
    fn abandon(&self, mut state: MutexGuard<'_, ShardState>, udp: &Arc<Udp>) {
        if udp.single {
            state.sockets.close(&self.context.registry, udp.token);
        }
    }

    /// Flushes a connection, then any others that can now be granted receive credit.
    ///
    /// Starts no new batch after `quantum` bytes. In that case it returns true, and the connection
    /// must be flushed again before the loop sleeps.
    #[inline(never)]
    pub(crate) fn flush(
        &self,
        conn: &Arc<SharedConnection>,
        state: MutexGuard<'_, ConnectionState>,
        now: Time,
        quantum: usize,
    ) -> bool {
        let outcome = conn.flush(state, now, quantum);
        self.apply_outcome(conn, now, &outcome);
        if outcome.effects.frees_credit && conn.udp().credit.is_active() {
            self.grant_credit(conn.udp(), now);
        }
        outcome.more
    }

    /// Grants the socket's free receive credit to waiting connections, and flushes them.
    #[inline(never)]
    fn grant_credit(&self, udp: &Udp, now: Time) {
        while let Some((next, grant)) = udp.credit.next(now) {
            let mut state = next.admit(grant);
            let now = state.now(now);
            self.apply_outcome(&next, now, &next.flush(state, now, usize::MAX));
        }
    }

    /// Applies the outcome of a flush to the endpoint and the shard.
    #[inline]
    fn apply_outcome(&self, conn: &Arc<SharedConnection>, now: Time, outcome: &FlushOutcome) {
        if outcome.news.is_some() || outcome.effects.holds_packets || outcome.effects.releases_link
        {
            self.apply_news(conn, now, outcome);
        }
    }

    #[cold]
    fn apply_news(&self, conn: &Arc<SharedConnection>, now: Time, outcome: &FlushOutcome) {
        let mut state = self.lock();
        let now = state.now(now);
        if let Some(news) = &outcome.news {
            let (endpoint, origin) = (&mut state.endpoint, peers::origin(conn));
            conn.inspect(|it| news.apply(now, endpoint, (conn.handle, it.connection()), origin));
        }
        if let Some(record) = outcome.news.as_ref().and_then(|it| it.closed) {
            self.context.timers().remove(conn.handle);
            state.remove(now, conn, record);
            if state.live == 0 && !state.owned && !conn.udp().single {
                self.retire(&mut state);
            }
        }
        if outcome.effects.holds_packets {
            self.on_stall(&mut state, now, conn.udp());
        }
        self.schedule_housekeeping(&state);
        if state.live == 0 {
            drop(state);
            self.idle.wake();
        }
    }

    /// Schedules a retry of the packets that a socket has queued. The writable event is not enough,
    /// because it comes only when the send buffer is half empty. On a slow device that takes a long
    /// time, whereas another connection's packet would fit much sooner.
    pub(crate) fn on_stall(&self, state: &mut ShardState, now: Time, udp: &Arc<Udp>) {
        if udp.is_stalled() {
            udp.watch_writable(&self.context.registry);
        }
        if !udp.set_retry_scheduled(true) {
            state.retries.push((now + RETRY_DELAY, udp.clone()));
        }
    }

    /// Updates the housekeeping deadline, and wakes the event loop if it would sleep past it.
    pub(crate) fn schedule_housekeeping(&self, state: &ShardState) {
        let housekeeping = [
            state.endpoint.poll_timeout(),
            Handshakes::start_deadline(&state.endpoint),
            state.sockets.deadline(),
            state.orphans.deadline(),
            Peers::scan_deadline(&state.endpoint),
            self.context.links.deadline(),
            self.context.acceptor.deadline(),
            self.context.route_deadline(),
            state.wake_idle_at,
            state.check_expendable_at,
            state.retries.first().map(|(at, _)| *at),
        ];
        let housekeeping = housekeeping.into_iter().flatten().min();
        let must_wake = self.context.timers().set_housekeeping(housekeeping);
        if must_wake {
            self.context.mailbox.wake();
        }
    }

    /// Runs the housekeeping that is due. Returns the sockets whose queued packets must be retried.
    pub(crate) fn run_housekeeping(&self, now: Time) -> Vec<Arc<Udp>> {
        let mut state = self.lock();
        let now = state.now(now);
        if state.endpoint.poll_timeout().is_some_and(|at| at <= now) {
            state.endpoint.handle_timeout(now);
        }
        for udp in state.orphans.take_unused(now) {
            state.sockets.retire(now, &udp, now);
        }
        state.sharing.expire(now);
        state.sockets.expire(now, &self.context.registry);
        self.close_unused_port(&state);
        self.serve_link_deadlines(now);
        let due = state.retries.partition_point(|(at, _)| *at <= now);
        let retries: Vec<_> = state.retries.drain(..due).map(|(_, udp)| udp).collect();
        for udp in &retries {
            udp.set_retry_scheduled(false);
        }
        let wakes_idle = state.wake_idle_at.take_if(|at| *at <= now).is_some();
        let check = state.check_expendable_at.take_if(|at| *at <= now);
        let absences = state.scan_for_absent_peers(now);
        self.schedule_housekeeping(&state);
        drop(state);
        self.share_absences(now, absences);
        if wakes_idle {
            self.idle.wake();
        }
        if check.is_some() {
            self.check_expendable();
        }
        retries
    }

    /// Records that no new connections will be opened, so the loop can end after the last one.
    pub(crate) fn disown(&self) {
        self.lock().owned = false;
        self.context.mailbox.send(Command::CheckFinished);
    }

    /// Closes the sockets now if the shard has no connections, without waiting for TIME_WAIT to
    /// end. Their address can then be bound again without waiting for the event loop. No thread may
    /// be opening a socket in this shard concurrently.
    pub(crate) fn close_unused(&self) {
        let mut state = self.lock();
        let now = state.now(clock::now());
        let is_unused = state.live == 0 && self.group().is_none() && state.time_wait_end <= now;
        // A final packet, such as a reset, may still be queued behind a full socket.
        if is_unused && !state.sockets.has_queued_packets() {
            state.sockets.close_all(&self.context.registry);
            self.close_unused_port(&state);
        }
    }

    /// Schedules the sockets to close if the shard has no owner and no connections. Returns true
    /// once they are closed and the loop can end.
    pub(crate) fn check_finished(&self) -> bool {
        let mut state = self.lock();
        if state.owned || state.live > 0 {
            return false;
        }
        self.retire(&mut state);
        self.schedule_housekeeping(&state);
        state.sockets.is_empty() && !self.context.links.is_finishing()
    }

    /// Schedules the sockets of a finished shard to close. The sockets of a group close together.
    fn retire(&self, state: &mut ShardState) {
        let at = match self.group() {
            Some(group) => group.leave(state.time_wait_end),
            None => Some(state.time_wait_end),
        };
        if let Some(at) = at {
            state.sockets.retire_all(at);
        }
    }

    /// Ends the shard after its loop has stopped: fails all connections and wakes all waiters.
    pub(crate) fn end(&self) {
        self.context.end();
        drop(self.driver_lock.end());
        let mut state = self.lock();
        let connections: Vec<Arc<SharedConnection>> =
            state.connections.drain(..).flatten().collect();
        state.live = 0;
        for conn in &connections {
            conn.record_close(&state.history);
        }
        state.sockets.close_all(&self.context.registry);
        self.close_unused_port(&state);
        self.context.links.clear();
        if let Some(group) = self.group() {
            group.leave(state.time_wait_end);
        }
        let backlog = state.backlog.take();
        drop(state);
        self.idle.wake();
        for conn in &connections {
            conn.orphan();
        }
        if let Some(backlog) = backlog {
            backlog.end();
        }
    }

    /// Returns the connections that have not closed.
    pub(crate) fn connections(self: &Arc<Self>) -> Vec<ConnectionRef> {
        self.lock()
            .connections
            .iter()
            .flatten()
            .map(|conn| ConnectionRef::new(self, conn.clone()))
            .collect()
    }

    /// Starts admitting incoming connections. Returns false if there already is a listener or the
    /// loop has ended.
    pub(crate) fn listen(&self, backlog: &Arc<Backlog>) -> bool {
        let mut state = self.lock();
        if state.backlog.is_some() || self.context.has_ended() {
            return false;
        }
        state.backlog = Some(backlog.clone());
        state
            .endpoint
            .set_listening(Listening::Yes, &backlog.config);
        true
    }

    /// Stops admitting incoming connections, and resets those that were not accepted.
    pub(crate) fn unlisten(&self, backlog: &Arc<Backlog>) {
        if self.is_inherited() {
            return;
        }
        let mut state = self.lock();
        self.context.acceptor.unlisten();
        state.backlog = None;
        state.endpoint.set_listening(Listening::No, &backlog.config);
        let handshakes = Handshakes::of(&mut state.endpoint).all().into_iter();
        let handshakes = Vec::from_iter(handshakes.filter_map(|it| state.conn(it).cloned()));
        drop(state);
        for conn in handshakes {
            let mut state = conn.lock();
            let now = state.now(clock::now());
            // One that has just opened stays in the table until its flush, and may have been accepted.
            if state.connection().peer_cid().is_none() {
                state.connection().abort(ResetCode::ABORTED);
                self.flush(&conn, state, now, usize::MAX);
            }
        }
        for owner in backlog.close() {
            owner.reject();
        }
    }

    /// Closes the shard's listener, if it has one.
    pub(crate) fn stop_listening(&self) {
        let backlog = self.lock().backlog.clone();
        if let Some(backlog) = backlog {
            self.unlisten(&backlog);
        }
    }

    /// Resumes admitting connections after `accept` has freed space in the queue.
    pub(crate) fn resume(&self, backlog: &Arc<Backlog>) {
        let mut state = self.lock();
        if state.backlog.is_some() && backlog.has_room() {
            state
                .endpoint
                .set_listening(Listening::Yes, &backlog.config);
        }
    }
}

impl ShardState {
    /// Returns the time to pass to the endpoint, which never decreases.
    pub(crate) fn now(&mut self, now: Time) -> Time {
        self.latest = self.latest.max(now);
        self.latest
    }

    /// Returns the connection with this handle, unless it has closed.
    pub(crate) fn conn(&self, handle: Handle) -> Option<&Arc<SharedConnection>> {
        let conn = self.connections.get(slot_index(handle))?.as_ref();
        conn.filter(|conn| conn.handle == handle)
    }

    /// Returns the socket that is registered with this token.
    pub(crate) fn udp(&self, token: Token) -> Option<&Arc<Udp>> {
        self.sockets.get(token)
    }

    /// Adds a new connection to the table.
    pub(crate) fn insert(
        &mut self,
        shard: &Arc<Shard>,
        udp: &Arc<Udp>,
        (handle, mut connection): (Handle, Connection),
        local: SocketAddr,
        direction: Direction,
    ) -> Arc<SharedConnection> {
        connection.set_socket_buffer(udp.receive_buffer);
        connection.check_cached_path(local.ip());
        let conn = SharedConnection::new(
            shard.context.clone(),
            udp.clone(),
            handle,
            connection,
            local,
            direction,
        );
        let conn = Arc::new(conn);
        let index = slot_index(handle);
        if index >= self.connections.len() {
            self.connections.resize(index + 1, None);
        }
        self.connections[index] = Some(conn.clone());
        self.live += 1;
        conn
    }

    fn remove(&mut self, now: Time, conn: &SharedConnection, record: CloseRecord) {
        if self.conn(conn.handle).is_none() {
            return;
        }
        self.connections[slot_index(conn.handle)] = None;
        self.live -= 1;
        conn.record_close(&self.history);
        let time_wait_end = match record {
            CloseRecord::TimeWait(last) => {
                self.last_acks.add(now, conn, &last);
                now + last.three_pto
            }
            CloseRecord::Spent => now,
        };
        self.time_wait_end = self.time_wait_end.max(time_wait_end);
        self.sharing.on_close(now, conn, time_wait_end);
        self.orphans.remove(conn.handle, time_wait_end);
        if conn.udp().single {
            self.sockets.retire(now, conn.udp(), time_wait_end);
        }
    }
}
