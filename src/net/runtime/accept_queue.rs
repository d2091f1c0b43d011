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

/// The queue between a loop and a listener.
#[derive(Debug)]
pub(crate) struct AcceptQueue<T> {
    state: Mutex<QueueState<T>>,
    pub(super) acceptors: Waiters,
    /// Connections that may wait; one more is let in, as Linux does for `listen`.
    limit: usize,
    /// How the accepted connections behave.
    pub(crate) config: Arc<Config>,
}

#[derive(Debug)]
pub(super) struct QueueState<T> {
    waiting: VecDeque<T>,
    pub(super) nonblocking: bool,
    /// The loop has gone: nothing will come.
    ended: bool,
}

impl<T> AcceptQueue<T> {
    pub(crate) fn new(limit: usize, config: Arc<Config>) -> Self {
        AcceptQueue {
            state: Mutex::new(QueueState {
                waiting: VecDeque::new(),
                nonblocking: false,
                ended: false,
            }),
            acceptors: Waiters::default(),
            limit,
            config,
        }
    }

    /// Adds a connection, and wakes nobody yet. The shard knows a backlog only while its listener lives.
    pub(crate) fn push(&self, owner: T) {
        lock(&self.state).waiting.push_back(owner);
    }

    /// So many were added: as many are woken.
    pub(crate) fn announce(&self, count: usize) {
        (0..count).for_each(|_| self.acceptors.wake_one());
    }

    /// Whether one more may wait.
    pub(crate) fn has_room(&self) -> bool {
        lock(&self.state).waiting.len() <= self.limit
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

    /// Takes the connection that has waited longest, and whether there was no room before; if there is none, the
    /// task is woken when one comes.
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

    /// Has the task woken by the next connection that comes.
    #[cfg(all(feature = "mio", target_os = "linux"))]
    pub(crate) fn watch(&self, slot: &WakerSlot, cx: &Context<'_>) {
        let state = lock(&self.state);
        let replaced = self.acceptors.tasks.enter(slot, cx.waker());
        drop(state);
        drop(replaced);
    }

    /// Gives a seat back.
    #[cfg(feature = "_tasks")]
    pub(crate) fn leave(&self, slot: &WakerSlot) {
        self.acceptors.tasks.leave(slot);
    }

    pub(crate) fn set_nonblocking(&self, nonblocking: bool) {
        lock(&self.state).nonblocking = nonblocking;
    }

    /// The listener goes: what nobody accepted.
    pub(crate) fn close(&self) -> VecDeque<T> {
        std::mem::take(&mut lock(&self.state).waiting)
    }

    /// The loop has ended.
    pub(crate) fn end(&self) {
        lock(&self.state).ended = true;
        self.acceptors.wake();
    }
}
