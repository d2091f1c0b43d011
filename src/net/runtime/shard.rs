//! What one loop serves: its sockets, its connections, their deadlines; and how threads reach them.
//!
//! Order of locks: shard, then one cell, then the leaves (timers, a port's queue, the pool of batches).

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use aqueduct_proto::connection::{Connection, Farewell};
use aqueduct_proto::endpoint::{self, ConnectError, Handle, Listening};
use aqueduct_proto::time::Time;
use aqueduct_proto::wire::Batch;

use super::backlog::Backlog;
use super::batches::Batches;
use super::cell::{Cell, News, Owner};
use super::crossing::{Crossing, Crossings};
use super::deadlines::slot_index;
use super::leader::Baton;
use super::mailbox::{Command, Mailbox};
use super::platform::{AtomicBool, Mutex, MutexGuard, Registry, Token};
use super::port::Port;
use super::ports::Ports;
use super::siblings::Siblings;
use super::socket::SocketOptions;
use super::timers::Timers;
use super::waiters::Waiters;
use super::{clock, lock};

/// When it is tried again to send what was full.
const RETRY: Duration = Duration::from_millis(1);

/// The waker's token; sockets have others.
pub(crate) const WAKER: Token = Token(0);

/// What one loop serves.
#[derive(Debug)]
pub(crate) struct Shard {
    state: Mutex<ShardState>,
    timers: Mutex<Timers>,
    pub(crate) mailbox: Mailbox,
    /// Who takes the turns.
    pub(crate) baton: Baton,
    pub(crate) registry: Registry,
    pub(crate) batches: Batches,
    /// Who serves the same address, if others do.
    siblings: OnceLock<Siblings>,
    /// Who waits until no connection is left.
    idle: Waiters,
    ended: AtomicBool,
    /// The process that it serves: one that was forked off has its memory and its sockets, but nobody who serves them.
    process: u32,
    /// Waits of tasks since a look before one found something, if a runtime drives the shard.
    #[cfg(all(feature = "tokio", target_os = "linux"))]
    pub(super) dry_looks: OnceLock<std::sync::atomic::AtomicU32>,
}

/// What the shard's mutex guards.
#[derive(Debug)]
pub(crate) struct ShardState {
    pub(crate) endpoint: endpoint::Endpoint,
    /// Where the endpoint writes its answers.
    pub(crate) reply: Batch,
    latest: Time,
    cells: Vec<Option<Arc<Cell>>>,
    live: usize,
    ports: Ports,
    /// Where streams to the same address of this machine meet.
    crossings: Crossings,
    /// Sockets that hold what they, or a queue below them, did not take, each once, and when to try it again, in that order.
    retries: Vec<(Time, Arc<Port>)>,
    pub(crate) backlog: Option<Arc<Backlog>>,
    /// Whether new connections can still come: somebody holds the endpoint, or it is the process's own.
    owned: bool,
    /// Until when the last connections' peers may still need an answer.
    quiet_at: Time,
}

impl Shard {
    pub(crate) fn new(endpoint: endpoint::Endpoint, registry: Registry, mailbox: Mailbox) -> Self {
        Shard {
            state: Mutex::new(ShardState {
                endpoint,
                reply: Batch::new(),
                latest: Time::ZERO,
                cells: Vec::new(),
                live: 0,
                ports: Ports::default(),
                crossings: Crossings::default(),
                retries: Vec::new(),
                backlog: None,
                owned: true,
                quiet_at: Time::ZERO,
            }),
            timers: Mutex::default(),
            mailbox,
            baton: Baton::new(),
            registry,
            batches: Batches::default(),
            siblings: OnceLock::new(),
            idle: Waiters::default(),
            ended: AtomicBool::new(false),
            process: std::process::id(),
            #[cfg(all(feature = "tokio", target_os = "linux"))]
            dry_looks: OnceLock::new(),
        }
    }

    /// Whether this is another process, which was forked off: what it did here its parent's peers would hear.
    pub(crate) fn is_inherited(&self) -> bool {
        self.process != std::process::id()
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, ShardState> {
        lock(&self.state)
    }

    pub(crate) fn timers(&self) -> MutexGuard<'_, Timers> {
        lock(&self.timers)
    }

    /// Whether the loop has ended: nothing new can be served.
    pub(crate) fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }

    /// Opens a socket in this shard. For a stream of its own it may be one that served another.
    pub(crate) fn open_port(&self, options: &SocketOptions) -> io::Result<Arc<Port>> {
        let mut state = self.lock();
        if let Some(port) = state.ports.take_spare(options) {
            return Ok(port);
        }
        let token = state.ports.reserve();
        drop(state);
        // The system calls happen without the lock.
        let mut port = Port::open(&self.registry, token, options);
        if port.is_err() && self.lock().ports.close_spares(&self.registry) {
            // There may be no descriptor left but theirs.
            port = Port::open(&self.registry, token, options);
        }
        let port = port.map(Arc::new);
        self.lock().ports.settle(token, port.as_ref().ok());
        port
    }

    /// Others serve its address, too; told once.
    pub(super) fn meet(&self, siblings: Siblings) {
        let _ = self.siblings.set(siblings);
    }

    /// Who serves the same address, if others do.
    pub(super) fn siblings(&self) -> Option<&Siblings> {
        self.siblings.get()
    }

    /// Begins a connection over `port`; its first packet leaves before this returns.
    pub(crate) fn connect(
        self: &Arc<Self>,
        port: &Arc<Port>,
        begin: impl FnOnce(&mut endpoint::Endpoint, Time) -> Result<(Handle, Connection), ConnectError>,
    ) -> Result<Owner, ConnectError> {
        let mut state = self.lock();
        let now = state.now(clock::now());
        let begun = match begin(&mut state.endpoint, now) {
            Ok(begun) => begun,
            Err(error) => {
                self.abandon(state, port);
                return Err(error);
            }
        };
        let remote = begun.1.remote();
        let crossing = state.crossings.toward(remote, port.receive_buffer);
        let cell = state.insert(self, port, begun, port.local, crossing);
        let orphan = self.has_ended();
        if orphan {
            // Nobody will take it out later.
            state.remove(now, &cell, Farewell::Spent);
            self.abandon(state, port);
            cell.orphan();
        } else {
            drop(state);
            cell.with(|_, _| ());
        }
        Ok(Owner(cell))
    }

    /// Closes a port whose only connection could not begin.
    fn abandon(&self, mut state: MutexGuard<'_, ShardState>, port: &Arc<Port>) {
        if port.single {
            state.ports.close(&self.registry, port.token);
        }
    }

    /// Does what a drain found to be done outside the connection.
    pub(crate) fn settle(self: &Arc<Self>, cell: &Arc<Cell>, now: Time, news: &News) {
        let nothing = news.opened.is_none() && news.closed.is_none() && !news.is_held;
        if nothing && news.stalled.is_none() {
            return;
        }
        let mut state = self.lock();
        let now = state.now(now);
        if let Some(peer_cid) = news.opened {
            state.endpoint.on_opened(cell.handle, peer_cid);
        }
        if let Some(since) = news.stalled {
            state.endpoint.on_stalled(cell.handle, since);
        }
        if let Some(farewell) = news.closed {
            self.timers().remove(cell.handle);
            state.remove(now, cell, farewell);
            if state.live == 0 && !state.owned && !cell.port.single {
                self.retire(&mut state);
            }
            if state.live == 0 && self.idle.any() {
                self.idle.wake();
            }
        }
        if news.is_held {
            self.on_stall(&mut state, now, &cell.port);
        }
        self.plan_chores(&state);
    }

    /// Has the loop try again soon to send what a port holds. A full socket says when half of it is empty, which takes a slow device long;
    /// a packet of somebody else finds room much sooner.
    pub(crate) fn on_stall(&self, state: &mut ShardState, now: Time, port: &Arc<Port>) {
        if port.is_stalled() {
            port.watch_writable(&self.registry);
        }
        if !port.plan_retry(true) {
            state.retries.push((now + RETRY, port.clone()));
        }
    }

    /// Tells the timers when the shard itself must be looked at, and wakes the loop if it sleeps longer.
    pub(crate) fn plan_chores(&self, state: &ShardState) {
        let chores = [
            state.endpoint.poll_timeout(),
            state.ports.deadline(),
            state.retries.first().map(|(at, _)| *at),
        ];
        let chores = chores.into_iter().flatten().min();
        let hurry = self.timers().set_chores(chores);
        if hurry {
            self.mailbox.wake();
        }
    }

    /// Does the chores that are due; the sockets that hold what was not taken.
    pub(crate) fn do_chores(&self, now: Time) -> Vec<Arc<Port>> {
        let mut state = self.lock();
        let now = state.now(now);
        if state.endpoint.poll_timeout().is_some_and(|at| at <= now) {
            state.endpoint.handle_timeout(now);
        }
        let may_connect = state.owned;
        state.ports.expire(now, &self.registry, may_connect);
        let due = state.retries.partition_point(|(at, _)| *at <= now);
        let retries: Vec<_> = state.retries.drain(..due).map(|(_, port)| port).collect();
        for port in &retries {
            port.plan_retry(false);
        }
        self.plan_chores(&state);
        retries
    }

    /// Nobody will begin a connection here any more.
    pub(crate) fn disown(&self) {
        let mut state = self.lock();
        state.owned = false;
        state.ports.close_spares(&self.registry);
        drop(state);
        self.mailbox.send(Command::Review);
    }

    /// Closes the sockets at once if nobody needs them, and none of their last peers an answer: whoever binds their address next
    /// need not wait for a turn of the loop. Nobody may be opening another meanwhile.
    pub(crate) fn close_unused(&self) {
        let mut state = self.lock();
        let now = state.now(clock::now());
        let is_unused = state.live == 0 && self.siblings().is_none() && state.quiet_at <= now;
        // What was said last, a reset perhaps, may wait for a full socket.
        if is_unused && !state.ports.hold_any() {
            state.ports.close_all(&self.registry);
        }
    }

    /// Whether the loop has nothing left to serve, now or ever. Closes what nobody needs.
    pub(crate) fn review(&self) -> bool {
        let mut state = self.lock();
        if state.owned || state.live > 0 {
            return false;
        }
        self.retire(&mut state);
        self.plan_chores(&state);
        state.ports.is_empty()
    }

    /// Closes the sockets of a shard that has nothing left to serve: those of an address together.
    fn retire(&self, state: &mut ShardState) {
        let at = match self.siblings() {
            Some(siblings) => siblings.leave(state.quiet_at),
            None => Some(state.quiet_at),
        };
        if let Some(at) = at {
            state.ports.retire_all(at);
        }
    }

    /// The loop has ended. Every connection that is left ends with it, and every waiter is told.
    pub(crate) fn end(&self) {
        self.ended.store(true, Ordering::Release);
        // The turns hold the shard, and the shard the turns: this parts them.
        drop(self.baton.end());
        let mut state = self.lock();
        let cells: Vec<Arc<Cell>> = state.cells.drain(..).flatten().collect();
        state.live = 0;
        state.ports.close_all(&self.registry);
        if let Some(siblings) = self.siblings() {
            siblings.leave(state.quiet_at);
        }
        let backlog = state.backlog.take();
        self.idle.wake();
        drop(state);
        for cell in &cells {
            cell.orphan();
        }
        if let Some(backlog) = backlog {
            backlog.end();
        }
    }

    /// The connections that are not over.
    pub(crate) fn cells(&self) -> Vec<Arc<Cell>> {
        self.lock().cells.iter().flatten().cloned().collect()
    }

    /// Waits until no connection is left; false if `deadline` comes first.
    pub(crate) fn wait_idle(&self, deadline: Option<Time>) -> bool {
        let mut state = self.lock();
        while state.live > 0 {
            let (again, in_time) = self.idle.wait(state, deadline);
            state = again;
            if !in_time {
                return state.live == 0;
            }
        }
        true
    }

    /// Lets strangers open connections; false if there is a listener already.
    pub(crate) fn listen(&self, backlog: &Arc<Backlog>) -> bool {
        let mut state = self.lock();
        if state.backlog.is_some() || self.has_ended() {
            return false;
        }
        state.backlog = Some(backlog.clone());
        state
            .endpoint
            .set_listening(Listening::Yes, &backlog.config);
        true
    }

    /// Lets nobody in any more; what was not accepted is reset.
    pub(crate) fn unlisten(&self, backlog: &Arc<Backlog>) {
        if self.is_inherited() {
            return;
        }
        let mut state = self.lock();
        state.backlog = None;
        state.endpoint.set_listening(Listening::No, &backlog.config);
        drop(state);
        for owner in backlog.close() {
            owner.reject();
        }
    }

    /// The process ends: its listener lets nobody in any more, and its streams end, whoever still holds them.
    pub(crate) fn leave(&self) {
        let backlog = self.lock().backlog.clone();
        if let Some(backlog) = backlog {
            self.unlisten(&backlog);
        }
        self.cells().iter().for_each(|cell| cell.release());
    }

    /// There is room in the backlog again.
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
    /// The time to tell the endpoint: it never runs backwards.
    pub(crate) fn now(&mut self, now: Time) -> Time {
        self.latest = self.latest.max(now);
        self.latest
    }

    /// The connection with this handle, if it is not over.
    pub(crate) fn cell(&self, handle: Handle) -> Option<&Arc<Cell>> {
        let cell = self.cells.get(slot_index(handle))?.as_ref();
        cell.filter(|cell| cell.handle == handle)
    }

    /// The socket whose events have this token.
    pub(crate) fn port(&self, token: Token) -> Option<&Arc<Port>> {
        self.ports.get(token)
    }

    /// Puts a new connection on the table.
    pub(crate) fn insert(
        &mut self,
        shard: &Arc<Shard>,
        port: &Arc<Port>,
        (handle, mut connection): (Handle, Connection),
        local: SocketAddr,
        crossing: Option<Arc<Crossing>>,
    ) -> Arc<Cell> {
        connection.set_socket_buffer(port.receive_buffer);
        let mut cell = Cell::new(shard.clone(), port.clone(), handle, connection, local);
        cell.crossing = crossing;
        let cell = Arc::new(cell);
        let index = slot_index(handle);
        if index >= self.cells.len() {
            self.cells.resize(index + 1, None);
        }
        self.cells[index] = Some(cell.clone());
        self.live += 1;
        cell
    }

    fn remove(&mut self, now: Time, cell: &Arc<Cell>, farewell: Farewell) {
        if self.cell(cell.handle).is_none() {
            return;
        }
        self.cells[slot_index(cell.handle)] = None;
        self.live -= 1;
        self.endpoint.remove(now, cell.handle, farewell);
        let quiet_at = match farewell {
            Farewell::TimeWait(last) => now + last.three_pto,
            Farewell::Spent => now,
        };
        self.quiet_at = self.quiet_at.max(quiet_at);
        if cell.port.single {
            self.ports.retire(now, &cell.port, quiet_at);
        }
    }
}
