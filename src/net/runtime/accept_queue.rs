//! Connections that wait for `accept`.

use std::collections::VecDeque;
use std::sync::Arc;
#[cfg(feature = "_tasks")]
use std::task::{Context, Poll};

use aqueduct_proto::config::Config;

use super::sys::{Mutex, MutexGuard, lock};
#[cfg(feature = "_tasks")]
use super::waiters::tasks::WakerSlot;
use super::waiters::{Blocked, Waiters};

/// Passes established connections from the event loop to a listener.
#[derive(Debug)]
pub(crate) struct AcceptQueue<T> {
    state: Mutex<QueueState<T>>,
    pub(super) acceptors: Waiters,
    /// The backlog size. The queue holds one connection more than this, as on Linux.
    limit: usize,
    /// The configuration of accepted connections.
    pub(crate) config: Arc<Config>,
}

#[derive(Debug)]
pub(super) struct QueueState<T> {
    waiting: VecDeque<T>,
    /// How many connections have ever been queued.
    arrived: u64,
    pub(super) nonblocking: bool,
    /// The event loop has ended, so no more connections will arrive.
    ended: bool,
}

impl<T> AcceptQueue<T> {
    pub(crate) fn new(limit: usize, config: Arc<Config>) -> Self {
        AcceptQueue {
            state: Mutex::new(QueueState {
                waiting: VecDeque::new(),
                arrived: 0,
                nonblocking: false,
                ended: false,
            }),
            acceptors: Waiters::default(),
            limit,
            config,
        }
    }

    /// Adds a connection without waking a waiter. It is never called after `close`, because a shard
    /// refers to the queue only while the listener exists.
    pub(crate) fn push(&self, owner: T) {
        let mut state = lock(&self.state);
        state.waiting.push_back(owner);
        state.arrived += 1;
    }

    /// Wakes one waiter for each of `count` new connections.
    pub(crate) fn wake_acceptors(&self, count: usize) {
        (0..count).for_each(|_| self.acceptors.wake_one());
    }

    pub(crate) fn len(&self) -> usize {
        lock(&self.state).waiting.len()
    }

    /// Whether another connection can be queued.
    pub(crate) fn has_room(&self) -> bool {
        self.len() <= self.limit
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, QueueState<T>> {
        lock(&self.state)
    }

    /// Removes the oldest connection and reports whether the queue was full. Returns `None` if the
    /// caller must wait.
    pub(super) fn pop(&self, state: &mut QueueState<T>) -> Option<Result<(T, bool), Blocked>> {
        let was_full = state.waiting.len() > self.limit;
        match state.waiting.pop_front() {
            Some(connection) => Some(Ok((connection, was_full))),
            None => state.ended.then_some(Err(Blocked::LoopEnded)),
        }
    }

    /// Removes the oldest connection and reports whether the queue was full. If the queue is empty,
    /// registers the waker in `slot`.
    #[cfg(feature = "_tasks")]
    pub(crate) fn poll_accept(
        &self,
        slot: &WakerSlot,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(T, bool), Blocked>> {
        let mut state = lock(&self.state);
        if let Some(outcome) = self.pop(&mut state) {
            return Poll::Ready(outcome);
        }
        let replaced = self.acceptors.tasks.enter(slot, cx.waker());
        drop(state);
        drop(replaced);
        Poll::Pending
    }

    /// Registers the waker in `slot`, to be woken by the next incoming connection. Returns how many
    /// have ever arrived, or `None` if `accept` would wait.
    #[cfg(all(feature = "mio", target_os = "linux"))]
    pub(crate) fn watch(&self, slot: &WakerSlot, waker: &std::task::Waker) -> Option<u64> {
        let state = lock(&self.state);
        let replaced = self.acceptors.tasks.enter(slot, waker);
        let arrived = (state.ended || !state.waiting.is_empty()).then_some(state.arrived);
        drop(state);
        drop(replaced);
        arrived
    }

    /// Releases a task's waker slot.
    #[cfg(feature = "_tasks")]
    pub(crate) fn leave(&self, slot: &WakerSlot) {
        self.acceptors.tasks.leave(slot);
    }

    pub(crate) fn set_nonblocking(&self, nonblocking: bool) {
        lock(&self.state).nonblocking = nonblocking;
    }

    /// Removes and returns the connections that were never accepted, when the listener closes.
    pub(crate) fn close(&self) -> VecDeque<T> {
        std::mem::take(&mut lock(&self.state).waiting)
    }

    /// Records that the event loop has ended, and wakes all waiters.
    pub(crate) fn end(&self) {
        lock(&self.state).ended = true;
        self.acceptors.wake();
    }
}
