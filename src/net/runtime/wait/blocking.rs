//! Blocks a thread until an operation can complete.
//!
//! The thread sleeps on its stream's socket if it can borrow that, and otherwise on a condition
//! variable. It never runs the event loop.

use aqueduct_proto::config::BusyPoll;
use aqueduct_proto::connection::Connection;

use super::direct::Borrowing;
use crate::runtime::busy_poll;
use crate::runtime::connection::{ConnectionState, Options, Side};
use crate::runtime::shard::Backlog;
use crate::runtime::shard::connection_ref::{ConnectionRef, OwnedConnection};
use crate::runtime::sys::clock;
use crate::runtime::waiters::{Blocked, Limit};

/// With at least this many bytes buffered, a wait counts as part of a bulk transfer.
const STREAMING_MIN: u64 = 16 << 10;

fn is_streaming(side: Side, connection: &Connection) -> bool {
    match side {
        Side::Read => connection.unread() as u64 >= STREAMING_MIN,
        Side::Write => connection.unsent() + connection.bytes_in_flight() >= STREAMING_MIN,
        Side::Delivery => false,
    }
}

fn busy_poll(connection: &Connection) -> BusyPoll {
    busy_poll::mode(match connection.config().busy_poll() {
        BusyPoll::Adaptive if connection.is_peer_overloaded() => BusyPoll::Off,
        mode => mode,
    })
}

impl ConnectionRef {
    /// Calls `attempt` until it returns `Some`, and blocks between the calls.
    ///
    /// `limit` derives the timeout from the stream's options. An attempt that returns `None` must
    /// not modify the connection.
    pub(crate) fn block_on<T>(
        &self,
        side: Side,
        limit: impl Fn(&Options) -> Limit,
        mut attempt: impl FnMut(&mut ConnectionState) -> Option<T>,
    ) -> Result<T, Blocked> {
        if self.shard.is_inherited() {
            return Err(Blocked::Forked);
        }
        let mut borrowing: Option<Borrowing> = None;
        let mut state = self.lock();
        let (mut deadline, mut has_blocked, mut in_bulk) = (None, false, false);
        let outcome = loop {
            if state.orphaned {
                break Err(Blocked::LoopEnded);
            }
            in_bulk = has_blocked && is_streaming(side, state.connection());
            if let Some(result) = attempt(&mut state) {
                break Ok(result);
            }
            if state.coalescer.end_burst() || state.touched {
                let now = state.now(clock::now());
                self.flush(state, now);
                state = self.lock();
                continue;
            }
            self.schedule_memory_retry(&mut state);
            let until = match limit(&state.options) {
                Limit::Now => break Err(Blocked::Nonblocking),
                Limit::Never => None,
                Limit::After(wait) => Some(*deadline.get_or_insert_with(|| clock::now() + wait)),
            };
            if !std::mem::replace(&mut has_blocked, true) {
                if state.direct.on_blocked(clock::now) {
                    drop(state);
                    self.try_direct_reader();
                    (state, has_blocked) = (self.lock(), false);
                    continue;
                }
                let busy_poll = busy_poll(state.connection());
                borrowing = Borrowing::begin(self, &mut state, busy_poll);
                if borrowing.is_none() {
                    let now = clock::now();
                    self.shard.context.timers().on_blocked(busy_poll, now);
                }
            }
            // The direct reader may have ended during the last wait.
            borrowing.take_if(|_| !state.direct.is_held_here());
            let in_time;
            (state, in_time) = match &mut borrowing {
                Some(borrowing) => borrowing.wait(state, until),
                None => {
                    self.rely_on_event_loop(&mut state);
                    state.compact();
                    self.waiters(side).wait(state, until)
                }
            };
            if !in_time {
                break Err(Blocked::TimedOut);
            }
        };
        if let Some(borrowing) = borrowing {
            borrowing.finish(&mut state, in_bulk);
        }
        if outcome.is_ok() {
            self.finish_call(state);
        }
        outcome
    }
}

impl Backlog {
    /// Waits for the oldest queued connection, and also returns whether the queue was full.
    pub(crate) fn accept(&self) -> Result<(OwnedConnection, bool), Blocked> {
        let mut state = self.lock();
        let is_nonblocking = state.nonblocking;
        loop {
            if let Some(outcome) = self.pop(&mut state) {
                return outcome;
            }
            if is_nonblocking {
                return Err(Blocked::Nonblocking);
            }
            state = self.acceptors.wait(state, None).0;
        }
    }
}
