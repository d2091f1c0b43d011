//! Flushes a connection: sends its packets, wakes its waiters and updates its deadline.

use std::sync::Arc;

use aqueduct_proto::connection::{Connection, Event, Farewell, Readiness, TcpState};
use aqueduct_proto::internal::Peers;
use aqueduct_proto::time::{Deadline, Time, Timer};
use aqueduct_proto::wire::{Batch, ConnectionId, Transmit, Transport};

use super::{ConnectionState, SharedConnection};
use crate::runtime::sys::MutexGuard;
use crate::runtime::sys::socket::route_error;
use crate::runtime::udp::Sent;
use crate::runtime::udp::failover::UdpCarriers;
use crate::runtime::waiters::Wakeup;

/// The most rounds of transmits, events and timeouts in one flush. The event loop handles the rest,
/// so that a connection whose timer is always due cannot hold the thread.
const FLUSH_ROUNDS_MAX: usize = 8;
/// The readiness that wakes every waiter.
const ALL: Readiness = Readiness {
    readable: true,
    writable: true,
    delivered: true,
};

/// The results of a flush that affect the shard.
#[derive(Debug, Default)]
#[must_use = "pass it to `Shard::apply_outcome`"]
pub(crate) struct FlushOutcome {
    /// Boxed, because most flushes have none.
    pub(crate) news: Option<Box<News>>,
    wake_loop: bool,
    /// The flush may have freed credit for the socket's receive buffer.
    pub(crate) frees_credit: bool,
    /// The flush reached its limit of `quantum` bytes, so there may be more to send.
    pub(crate) more: bool,
}

/// What the shard must learn from a flush.
#[derive(Debug, Default)]
pub(crate) struct News {
    pub(crate) opened: Option<ConnectionId>,
    pub(crate) closed: Option<Farewell>,
    /// The connection's local ID, and the encrypted ACK for its TIME_WAIT entry.
    pub(crate) sealed_ack: Option<(ConnectionId, Box<[u8]>)>,
    /// The socket holds packets that it could not send yet.
    pub(crate) is_held: bool,
    /// The time since which the connection's buffered data has made no progress.
    pub(crate) stalled: Option<Time>,
    /// The endpoint's table of peers needs an update.
    pub(crate) concerns_peer: bool,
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
        let mut outcome = FlushOutcome::default();
        state.coalescer.on_flush();
        let is_usual = self.is_usual(&state);
        let connection = state.connection();
        if self.readers.any() && connection.is_readable() {
            connection.await_answer(now);
        }
        if !is_usual || connection.is_trial_due() {
            self.prepare_and_transmit(&mut state, now, quantum, &mut outcome);
        } else if !connection.poll_drained(now) {
            self.transmit(&mut state, now, quantum, &mut outcome);
        }
        let connection = state.connection();
        let mut due = connection.poll_timeout();
        let mut ready = connection.take_readiness();
        if !is_usual || connection.has_news() || due.is_some_and(|due| due.at <= now) {
            (due, ready) = self.take_news(&mut state, now, quantum, ready, &mut outcome);
        }
        state.touched = outcome.more;
        self.move_deadline(&mut state, due, &mut outcome);
        if ready != Readiness::default() {
            outcome.wake_loop |= state.is_driven_by_another();
            self.unlock_and_wake(state, ready);
        } else {
            drop(state);
        }
        if outcome.wake_loop {
            self.context.mailbox.wake();
        }
        outcome
    }

    /// Returns whether the connection uses only UDP, and neither waits for its socket nor shares
    /// the socket's receive buffer.
    #[inline(always)]
    fn is_usual(&self, state: &ConnectionState) -> bool {
        let udp = self.udp();
        let waits = state.is_waiting_for_socket() || state.deficit > 0 || udp.is_stalled();
        let shares = udp.credit.is_active() || state.share.is_some();
        !(self.has_tcp || waits || shares)
    }

    /// Updates the receive credit, the trial socket and the TCP link, and then sends.
    #[inline(never)]
    fn prepare_and_transmit(
        self: &Arc<Self>,
        state: &mut ConnectionState,
        now: Time,
        quantum: usize,
        outcome: &mut FlushOutcome,
    ) {
        if self.udp().credit.is_active() || state.share.is_some() {
            self.share_credit(state, now);
            outcome.frees_credit = true;
        }
        if state.connection().is_trial_due() {
            self.try_carrier(state.connection(), now);
        }
        if self.has_tcp {
            self.update_link(state.connection(), now);
        }
        self.transmit(state, now, quantum, outcome);
    }

    /// Fires the connection's expired timers, and collects everything that the shard must learn.
    /// Returns the next deadline, and `ready` with the further events added.
    #[inline(never)]
    fn take_news(
        self: &Arc<Self>,
        state: &mut ConnectionState,
        now: Time,
        quantum: usize,
        mut ready: Readiness,
        outcome: &mut FlushOutcome,
    ) -> (Option<Deadline>, Readiness) {
        let mut rounds = 1..FLUSH_ROUNDS_MAX;
        let due = loop {
            state.take_events(&mut ready, outcome);
            let due = state.connection().poll_timeout();
            // If a packet from the peer could cancel the expired timer, leave the timer to the
            // event loop. That packet may be in the socket, unread.
            let fires = due.is_some_and(|due| due.at <= now) && !state.connection().is_overdue(now);
            if !fires || outcome.more || rounds.next().is_none() {
                break due;
            }
            state.connection().handle_timeout(now);
            self.prepare_and_transmit(state, now, quantum, outcome);
        };
        let connection = state.connection();
        if Peers::is_update_due(now, connection) {
            outcome.news().concerns_peer = true;
        }
        if self.has_tcp && !outcome.more && self.release_links(connection, now) {
            // Any news makes the shard schedule the deadline of the link that is now pending.
            outcome.news();
        }
        state.slot.unpacked().write_trace(&mut state.tracer);
        (due, ready)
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

    /// Opens or closes a trial socket if failover calls for it, and sends the trial's probe.
    #[cold]
    fn try_carrier(&self, connection: &mut Connection, now: Time) {
        let (udp, registry) = (&**self.udp(), &*self.context.registry);
        self.context.batches.with(|batch| {
            batch.clear();
            let trial = connection.poll_trial(now, &mut UdpCarriers { udp, registry }, batch);
            if let Some(to) = trial.filter(|_| connection.seal(batch)) {
                udp.send_on_trial(&to, batch);
            }
        });
    }

    /// Sends until nothing is left, the socket is full or `quantum` bytes are sent. Sets
    /// `outcome.more` only in the last case.
    #[inline(never)]
    fn transmit(
        self: &Arc<Self>,
        state: &mut ConnectionState,
        now: Time,
        quantum: usize,
        outcome: &mut FlushOutcome,
    ) {
        self.context.batches.with(|batch| {
            let mut sent = std::mem::take(&mut state.deficit);
            while sent < quantum {
                // Even if the socket has space by now, connections that queued earlier send first.
                if state.is_waiting_for_socket() {
                    return;
                }
                let connection = state.connection();
                if self.udp().is_stalled() && connection.transport() == Transport::Udp {
                    state.parked = self.udp().park(self, false);
                    continue;
                }
                if self.has_tcp {
                    self.report_link_state(connection, now);
                }
                batch.clear();
                let Some(to) = &connection.poll_transmit(now, batch) else {
                    return;
                };
                sent += batch.bytes().len();
                match self.send(connection, now, to, batch) {
                    Sent::All if connection.poll_drained_after(now, batch) => return,
                    Sent::All => {}
                    sent => self.on_unsent(state, now, (to, batch), sent, outcome),
                }
            }
            state.deficit = sent - quantum;
            outcome.more = !state.is_waiting_for_socket();
        });
    }

    /// Handles a batch that the socket did not accept completely.
    #[cold]
    fn on_unsent(
        self: &Arc<Self>,
        state: &mut ConnectionState,
        now: Time,
        (to, batch): (&Transmit, &Batch),
        sent: Sent,
        outcome: &mut FlushOutcome,
    ) {
        match sent {
            Sent::All => {}
            Sent::Stalled => {
                outcome.news().is_held = true;
                state.parked = self.udp().park(self, true);
            }
            Sent::Congested(unsent) => {
                outcome.news().is_held = true;
                state.congested = true;
                self.udp().hold(unsent, Some(self));
            }
            Sent::TooLarge { before } => state.connection().handle_refused(now, batch, before),
            Sent::NoRoute { before } => {
                if self.udp().reopen(now, &self.context.registry) {
                    state.connection().handle_moved(now, before);
                } else if state.connection().state() == TcpState::SynSent {
                    if let Some(error) = route_error(to.to, self.udp().options.namespace) {
                        state.connection().handle_unreachable(now, error, None);
                    }
                }
            }
        }
    }

    /// Sends a batch. If a scatter-gather datagram cannot be sent at once, its payload is copied
    /// into the batch, which is then sent normally.
    #[inline(always)]
    fn send(&self, connection: &Connection, now: Time, to: &Transmit, batch: &mut Batch) -> Sent {
        if connection.carriers().batch.transport() == Transport::Tcp {
            self.send_on_link(connection, to, batch);
            return Sent::All;
        }
        if let Some((header, missing)) = batch.hollow() {
            if self
                .udp()
                .gather(to, header, connection.payload(missing.clone()))
            {
                return Sent::All;
            }
            batch.fill(connection.payload(missing));
        }
        self.udp().send(now, to, batch)
    }

    /// Limits the advertised window to this connection's share of the socket's receive buffer.
    #[inline(never)]
    fn share_credit(self: &Arc<Self>, state: &mut ConnectionState, now: Time) {
        let credit = &self.udp().credit;
        let (connection, share) = (state.slot.unpacked(), state.share.get_or_insert_default());
        let inflow = connection.inflow();
        connection.limit_inflow(credit.update(now, self, share, inflow));
        if !credit.is_active() && share.is_unused() {
            state.share = None;
        } else if inflow.is_some_and(|inflow| share.take_rtt_probe(now, inflow)) {
            connection.probe();
        }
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
        let mut outcome = FlushOutcome::default();
        let due = state.connection().poll_timeout();
        self.move_deadline(state, due, &mut outcome);
        if outcome.wake_loop {
            self.context.mailbox.wake();
        }
    }

    /// Registers the connection's next deadline with the shard: a protocol timer, the time to
    /// compact it, or the expiry of its receive credit. Compacts it now if that is already due.
    #[inline(always)]
    fn move_deadline(
        &self,
        state: &mut ConnectionState,
        due: Option<Deadline>,
        outcome: &mut FlushOutcome,
    ) {
        let mut deadline = due.map(rounded);
        let mut consider = |at: Time| {
            let at = at.next_millisecond();
            deadline = Some(deadline.map_or(at, |it| it.min(at)));
        };
        if let Some(packing) = state.slot.compact(state.latest) {
            consider(packing);
        }
        if let Some(lease) = state.share.as_ref().and_then(|share| share.deadline()) {
            consider(lease);
        }
        if deadline != state.deadline && !state.closed {
            state.deadline = deadline;
            outcome.wake_loop = self.context.timers().set(self.handle, deadline);
        }
    }
}

impl ConnectionState {
    fn take_events(&mut self, ready: &mut Readiness, outcome: &mut FlushOutcome) {
        while let Some(event) = self.connection().poll_event() {
            match event {
                Event::Opened { peer_cid } => {
                    outcome.news().opened = Some(peer_cid);
                    ready.writable = true;
                }
                Event::Readable => ready.readable = true,
                Event::Writable => ready.writable = true,
                Event::Delivered => ready.delivered = true,
                Event::Stalled(since) => outcome.news().stalled = Some(since),
                Event::Failed(reason) => {
                    self.failure = Some(Box::new(reason));
                    *ready = ALL;
                }
                Event::Closed(farewell) => {
                    self.closed = true;
                    outcome.news().closed = Some(farewell);
                    let cid = self.connection().local_cid();
                    let ack = self.connection().take_sealed_ack();
                    outcome.news().sealed_ack = ack.map(|ack| (cid, ack));
                    *ready = ALL;
                }
            }
        }
    }
}

impl FlushOutcome {
    #[cold]
    fn news(&mut self) -> &mut News {
        self.news.get_or_insert_default()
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
