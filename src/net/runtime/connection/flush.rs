//! Flushes a connection: sends its packets, wakes its waiters and updates its deadline.

use std::sync::Arc;

use aqueduct_proto::connection::Readiness;
use aqueduct_proto::drive::{News, flush};
use aqueduct_proto::time::{Deadline, Time, Timer};

use super::sockets::{ConnectionSockets, Effects};
use super::{ConnectionState, SharedConnection, direct};
use crate::runtime::sys::MutexGuard;
use crate::runtime::waiters::Wakeup;

/// The results of a flush that affect the shard.
#[derive(Debug)]
#[must_use = "pass it to `Shard::apply_outcome`"]
pub(crate) struct FlushOutcome {
    pub(crate) news: Option<Box<News>>,
    pub(crate) effects: Effects,
    /// The flush reached its limit of `quantum` bytes, so there may be more to send.
    pub(crate) more: bool,
}

impl SharedConnection {
    /// Sends this connection's pending packets, wakes its waiters and updates its deadline. This
    /// may free credit for the socket's receive buffer, which the caller must then grant to waiting
    /// connections.
    #[inline(always)]
    pub(crate) fn flush(
        self: &Arc<Self>,
        mut state: MutexGuard<'_, ConnectionState>,
        now: Time,
        quantum: usize,
    ) -> FlushOutcome {
        state.coalescer.on_flush();
        let ConnectionState {
            slot,
            socket_use,
            tracer,
            ..
        } = &mut *state;
        let mut sockets = ConnectionSockets::new(self, socket_use, tracer, now, quantum);
        let flushed = flush(slot.unpacked(), now, &mut sockets);
        let effects = sockets.effects();
        if let Some(news) = &flushed.news {
            self.record(&mut state, news);
        }
        state.touched = flushed.has_more;
        let wakes_loop = self.move_deadline(&mut state, flushed.deadline);
        if flushed.ready != Readiness::default() {
            let holder = state.direct.other_holder();
            self.unlock_and_wake(state, flushed.ready);
            holder.inspect(|it| direct::wake(it));
        } else {
            drop(state);
        }
        if wakes_loop {
            self.context.mailbox.wake();
        }
        FlushOutcome {
            news: flushed.news,
            effects,
            more: flushed.has_more,
        }
    }

    /// Selects the waiters to wake, and wakes them once the lock is released.
    #[inline(always)]
    fn unlock_and_wake(&self, state: MutexGuard<'_, ConnectionState>, ready: Readiness) {
        let readers = ready.readable.then(|| self.readers.prepare_wakeup());
        if self.writers.any() || self.delivery_waiters.any() {
            return self.unlock_and_wake_senders(state, ready, readers);
        }
        drop(state);
        if let Some(readers) = readers {
            readers.wake();
        }
    }

    #[inline(never)]
    fn unlock_and_wake_senders(
        &self,
        state: MutexGuard<'_, ConnectionState>,
        ready: Readiness,
        readers: Option<Wakeup<'_>>,
    ) {
        let writers = match ready.writable {
            true => Some(self.writers.prepare_wakeup()),
            // Wake blocked writer threads on every ACK, even if it frees little space. Waiting
            // until a third of the buffer is free saves wakeups, but costs a sixth of the loopback
            // throughput.
            false => ready
                .delivered
                .then(|| self.writers.prepare_thread_wakeup()),
        };
        let delivery_waiters = ready
            .delivered
            .then(|| self.delivery_waiters.prepare_wakeup());
        drop(state);
        let wake = |it: Option<Wakeup<'_>>| it.map_or((), Wakeup::wake);
        wake(readers);
        wake(writers);
        wake(delivery_waiters);
    }

    /// Registers the retry timer after a write was refused for lack of memory. The writer needs the
    /// timer, because the peer may never send a packet that wakes it.
    #[inline]
    pub(in crate::runtime) fn schedule_memory_retry(&self, state: &mut ConnectionState) {
        if state.connection().lacks_memory() {
            self.update_deadline(state);
        }
    }

    #[cold]
    fn update_deadline(&self, state: &mut ConnectionState) {
        let due = state.connection().poll_timeout();
        if self.move_deadline(state, due) {
            self.context.mailbox.wake();
        }
    }

    /// Makes the connection's deadline `at`, unless it is earlier. The next flush replaces it.
    #[inline]
    pub(super) fn advance_deadline(&self, state: &mut ConnectionState, at: Time) {
        if state.deadline.is_none_or(|deadline| at < deadline) {
            state.deadline = Some(at);
            let must_wake = self.context.timers().set(self.handle, state.deadline);
            if must_wake {
                self.context.mailbox.wake();
            }
        }
    }

    /// Registers the connection's next deadline with the shard: a protocol timer, the time to
    /// compact it, or the expiry of its receive credit or its direct reader. Compacts it now if
    /// that is already due. Returns true if the caller must wake the event loop.
    #[inline(always)]
    fn move_deadline(&self, state: &mut ConnectionState, due: Option<Deadline>) -> bool {
        let mut deadline = due.map(rounded);
        let mut consider = |at: Time| {
            let at = at.next_millisecond();
            deadline = Some(deadline.map_or(at, |it| it.min(at)));
        };
        if let Some(packing) = state.slot.compact(state.latest) {
            consider(packing);
        }
        if let Some(expiry) = state
            .socket_use
            .share
            .as_ref()
            .and_then(|share| share.deadline())
        {
            consider(expiry);
        }
        if let Some(check) = state.direct.deadline() {
            consider(check);
        }
        if deadline != state.deadline && !state.closed {
            state.deadline = deadline;
            return self.context.timers().set(self.handle, deadline);
        }
        false
    }

    #[cold]
    fn record(&self, state: &mut ConnectionState, news: &News) {
        if news.closed.is_some() {
            state.closed = true;
            self.end_direct_reader(state);
        }
        if let Some(reason) = &news.failure {
            state.failure = Some(Box::new(reason.clone()));
        }
    }
}

/// Rounds a deadline up to a whole millisecond, so that many fire in one wakeup. Pacing deadlines
/// stay exact.
fn rounded(due: Deadline) -> Time {
    if due.why == Timer::Pacing {
        due.at
    } else {
        due.at.next_millisecond()
    }
}
