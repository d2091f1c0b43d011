//! One connection as threads share it: a mutex, who waits, and what its owner wants.
//!
//! Whoever changes the connection drains it before he lets go: sends what it wants to send, on his own
//! thread, tells the waiters, and moves its deadline. So a write needs no other thread to leave.

mod berth;
mod drain;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aqueduct_proto::connection::{Connection, Linger};
use aqueduct_proto::endpoint::Handle;
use aqueduct_proto::error::{CloseReason, ResetCode};
use aqueduct_proto::time::Time;
use aqueduct_proto::trace::Tracer;

use super::crossing::{Crossing, Passage};
use super::leader::{Baton, Standing, Waiting};
use super::platform::{Mutex, MutexGuard, ThreadId, current_id};
use super::port::Port;
use super::shard::Shard;
use super::stand_in::StandIn;
use super::turn::Wish;
use super::waiters::Waiters;
use super::{clock, lock};
use berth::Berth;
pub(crate) use drain::News;

/// Bytes that a waiting thread takes before the connection is drained: a message, not a part of a flow.
const SHORT_MESSAGE: usize = 1_200;

/// Probe timeouts in a row after which it is looked whether this host still has the socket's address. The first
/// one is a matter of a lost packet.
const SILENT_TIMEOUTS: u32 = 2;

/// One connection and everything that threads need to share it.
#[derive(Debug)]
pub(crate) struct Cell {
    pub(crate) handle: Handle,
    pub(crate) peer: SocketAddr,
    /// This side's address, as exactly as it is known.
    pub(crate) local: SocketAddr,
    pub(crate) port: Arc<Port>,
    pub(crate) shard: Arc<Shard>,
    /// Where it meets other streams to the same address, if that is on this machine and this side called.
    pub(super) crossing: Option<Arc<Crossing>>,
    state: Mutex<CellState>,
    readers: Waiters,
    /// Writers, and whoever waits for the connection to open.
    writers: Waiters,
    /// Who waits for delivery: it comes with every acknowledgement, and is no news to a writer.
    watchers: Waiters,
}

/// What the mutex guards.
#[derive(Debug)]
pub(crate) struct CellState {
    pub(crate) connection: Berth,
    pub(crate) options: Options,
    /// Why the connection failed, if it did; reported or not.
    pub(crate) failure: Option<CloseReason>,
    /// The latest time that the connection was told.
    latest: Time,
    /// The deadline that the shard knows.
    deadline: Option<Time>,
    /// Bytes by which its latest batch went beyond its quantum: the next one is so much less (deficit round robin).
    deficit: usize,
    /// On the loop's list of connections to drain in this turn.
    touched: bool,
    /// Waiting for room in the socket.
    parked: bool,
    /// Waiting for a queue below it.
    jammed: bool,
    /// What it has at its crossing.
    passage: Passage,
    /// The thread that waits for this connection by taking the shard's turns.
    leader: Option<ThreadId>,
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

/// Why an operation did not end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Blocked {
    /// The stream is not to block.
    Nonblocking,
    /// The time is over.
    TimedOut,
    /// The thread that serves the socket has ended.
    LoopEnded,
}

impl Cell {
    pub(crate) fn new(
        shard: Arc<Shard>,
        port: Arc<Port>,
        handle: Handle,
        mut connection: Connection,
        local: SocketAddr,
    ) -> Self {
        let tracer = connection.open_trace(local, clock::wall);
        Cell {
            handle,
            peer: connection.remote(),
            local,
            port,
            shard,
            crossing: None,
            state: Mutex::new(CellState {
                connection: Berth::new(connection),
                options: Options::default(),
                failure: None,
                latest: Time::ZERO,
                deadline: None,
                deficit: 0,
                touched: false,
                parked: false,
                jammed: false,
                passage: Passage::default(),
                leader: None,
                closed: false,
                orphaned: false,
                tracer,
            }),
            readers: Waiters::default(),
            writers: Waiters::default(),
            watchers: Waiters::default(),
        }
    }

    /// Locks the connection. Drain it afterwards if anything was changed.
    pub(crate) fn lock(&self) -> MutexGuard<'_, CellState> {
        lock(&self.state)
    }

    /// Asks the connection something that leaves nothing to drain; one that was packed stays so.
    pub(crate) fn ask<T>(&self, question: impl FnOnce(&mut CellState) -> T) -> T {
        let mut state = self.lock();
        let answer = question(&mut state);
        state.doze();
        answer
    }

    /// Changes the connection and drains it.
    pub(crate) fn with<T>(self: &Arc<Self>, act: impl FnOnce(&mut CellState, Time) -> T) -> T {
        let mut state = self.lock();
        let now = state.now(clock::now());
        let answer = act(&mut state, now);
        self.drain(state, now);
        answer
    }

    /// Nobody uses the connection any more: it ends in order, or as its options say.
    pub(crate) fn release(self: &Arc<Self>) {
        if self.shard.is_inherited() || self.lock().orphaned {
            return;
        }
        self.with(|state, now| {
            let linger = state.options.linger.map_or(Linger::Background, Linger::For);
            state.connection.release(now, linger);
        });
    }

    /// Tries `attempt` until it has an answer, sleeping between the tries.
    ///
    /// `timeout` reads the limit from the options; the attempt must not change anything if it has none.
    pub(crate) fn block_on<T>(
        self: &Arc<Self>,
        side: Side,
        limit: impl Fn(&Options) -> Limit,
        mut attempt: impl FnMut(&mut CellState) -> Option<T>,
    ) -> Result<T, Blocked> {
        // Before the lock, so that they go after it: who leaves the turns locks what he has served.
        let mut waiting: Option<Waiting> = None;
        let mut stand_in: Option<StandIn> = None;
        let mut state = self.lock();
        let mut deadline = None;
        loop {
            if state.orphaned {
                return Err(Blocked::LoopEnded);
            }
            if let Some(answer) = attempt(&mut state) {
                self.conclude(state);
                return Ok(answer);
            }
            if state.touched {
                let now = state.now(clock::now());
                self.drain(state, now);
                state = self.lock();
                continue;
            }
            self.remember_to_try_again(&mut state);
            let until = match limit(&state.options) {
                Limit::Now => return Err(Blocked::Nonblocking),
                Limit::Never => None,
                Limit::After(wait) => Some(*deadline.get_or_insert_with(|| clock::now() + wait)),
            };
            let waiting = waiting.get_or_insert_with(|| {
                let busy_poll = state.connection.config().busy_poll();
                Baton::enter(&self.shard, Wish::Packet(self.handle), busy_poll)
            });
            let stand_in = stand_in.get_or_insert_with(StandIn::new);
            let wake = stand_in.limit(until);
            let (again, in_time) = self.wait_as(waiting, side, state, wake);
            state = again;
            if !in_time && wake == until {
                return Err(Blocked::TimedOut);
            }
            if stand_in.is_needed() {
                drop(state);
                stand_in.serve();
                state = self.lock();
            }
        }
    }

    /// Waits for anything to happen: leads, asks to, or sleeps. False once `until` has passed.
    fn wait_as<'s>(
        &'s self,
        waiting: &mut Waiting,
        side: Side,
        mut state: MutexGuard<'s, CellState>,
        until: Option<Time>,
    ) -> (MutexGuard<'s, CellState>, bool) {
        if waiting.standing() == Standing::Follows {
            state.doze();
            return self.waiters(side).wait(state, until);
        }
        if until.is_some_and(|until| until <= clock::now()) {
            return (state, false);
        }
        // From here on whoever changes the connection wakes the poll, not only the waiters.
        state.leader = Some(current_id());
        drop(state);
        match waiting.standing() {
            Standing::Leads => waiting.turn(until),
            _ => waiting.obtain(),
        }
        let mut state = self.lock();
        state.leader = None;
        (state, true)
    }

    /// How to wait for this connection, if a task waits for data of it and some is there.
    #[cfg(all(feature = "tokio", target_os = "linux"))]
    pub(crate) fn data_for_task(&self) -> Option<aqueduct_proto::config::BusyPoll> {
        if !self.waiters(Side::Read).tasks.any() {
            return None;
        }
        let connection = &self.lock().connection;
        connection
            .is_readable()
            .then(|| connection.config().busy_poll())
    }

    /// Lets go of the connection after a call of the application that has its answer, and drains it if there is a reason.
    pub(super) fn conclude(self: &Arc<Self>, mut state: MutexGuard<'_, CellState>) {
        if state.touched || !state.connection.is_quiet() {
            let now = state.now(clock::now());
            state.connection.await_answer(now);
            self.drain(state, now);
        } else {
            state.doze();
        }
    }

    /// Marks the connection as touched in this turn; true if it was not yet.
    pub(crate) fn touch(state: &mut CellState) -> bool {
        !std::mem::replace(&mut state.touched, true)
    }

    /// Whether the peer must be heard before the deadline is dealt with.
    pub(crate) fn is_overdue(&self, now: Time) -> bool {
        self.lock().connection.is_overdue(now)
    }

    /// The deadline has come: the shard has forgotten it. All that the socket held has been read, if the
    /// connection waits for its peer.
    pub(crate) fn fire(&self, now: Time) -> MutexGuard<'_, CellState> {
        let mut state = self.lock();
        let now = state.now(now);
        state.deadline = None;
        if state.is_due(now) {
            state.connection.handle_timeout(now);
            self.look_after_address(&mut state, now);
        }
        state
    }

    /// The peer stays silent: perhaps this host's address has gone. Of an IPv4 address every send says so, but
    /// Linux sends from an IPv6 address that it no longer has.
    fn look_after_address(&self, state: &mut CellState, now: Time) {
        let is_silent = state.connection.pto_count() >= SILENT_TIMEOUTS;
        if is_silent && self.port.has_lost_address() && self.port.reopen(now, &self.shard.registry)
        {
            state.connection.handle_moved(now, usize::MAX);
        }
    }

    /// The socket has room again.
    pub(crate) fn unpark(&self) -> MutexGuard<'_, CellState> {
        let mut state = self.lock();
        state.parked = false;
        state
    }

    /// The queue below the socket has taken what it had turned away, or never will.
    pub(crate) fn unjam(&self) -> MutexGuard<'_, CellState> {
        let mut state = self.lock();
        state.jammed = false;
        state
    }

    /// The loop has ended without having served this connection to its end.
    pub(crate) fn orphan(&self) {
        let mut state = self.lock();
        state.orphaned = true;
        state.failure.get_or_insert(CloseReason::LoopEnded);
        drop(state);
        self.wake_waiters();
    }

    /// Wakes everybody who waits, to look again.
    pub(crate) fn wake_all(&self) {
        let led = self.lock().is_led_by_another();
        self.wake_waiters();
        if led {
            self.shard.mailbox.wake();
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

/// How long an operation may wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Limit {
    Now,
    After(Duration),
    Never,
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

impl CellState {
    /// The time to tell the connection: it never runs backwards, whichever thread read its clock first.
    pub(crate) fn now(&mut self, now: Time) -> Time {
        self.latest = self.latest.max(now);
        self.latest
    }

    /// Packs the connection again if it was unpacked for a look alone.
    pub(super) fn doze(&mut self) {
        self.connection.doze(self.latest);
    }

    /// Whether a deadline of the connection has come.
    fn is_due(&self, now: Time) -> bool {
        let due = self.connection.poll_timeout();
        due.is_some_and(|due| due.at <= now)
    }

    /// Whether the thread that takes this turn waits for the connection, and will drain it when it has seen what came: an
    /// answer then carries the acknowledgement. But what waits to be sent, and who waits for more room, comes first.
    pub(super) fn is_left_to_waiter(&self) -> bool {
        self.leader == Some(current_id())
            && self.connection.unread() <= SHORT_MESSAGE
            && self.connection.is_quiet()
    }

    /// Whether a thread other than this one sleeps in the poll for this connection's sake.
    fn is_led_by_another(&self) -> bool {
        self.leader.is_some_and(|leader| leader != current_id())
    }

    /// Whether the connection ended by a reset or an error.
    pub(crate) fn has_failed(&self) -> bool {
        self.failure.is_some() || self.connection.is_failed()
    }
}

/// Holds a connection for the application. When it is dropped nobody can use the connection any more:
/// it delivers what was written, and closes.
#[derive(Debug)]
pub(crate) struct Owner(pub(crate) Arc<Cell>);

impl Owner {
    /// Ends the connection with a reset, as nobody will ever look at it.
    pub(crate) fn reject(self) {
        self.0
            .with(|state, _| state.connection.abort(ResetCode::ABORTED));
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.0.release();
    }
}
