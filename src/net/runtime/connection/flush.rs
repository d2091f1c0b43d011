//! Flushes a connection: sends its packets, wakes its waiters and updates its deadline.

use std::sync::Arc;

use aqueduct_proto::connection::{
    Absence, Connection, Event, Farewell, PathMetrics, PeerId, TcpState,
};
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

/// The results of a flush that affect the shard or the waiters.
#[derive(Debug, Default)]
#[must_use = "pass it to `Shard::apply_outcome`"]
pub(crate) struct FlushOutcome {
    /// Boxed, because most flushes have none.
    pub(crate) news: Option<Box<News>>,
    readers: bool,
    writers: bool,
    delivered: bool,
    wake_loop: bool,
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
    /// A report that the peer is absent, which also concerns other connections.
    pub(crate) absence: Option<(PeerId, Absence)>,
    pub(crate) path_metrics: Option<PathMetrics>,
}

/// A batch from the shard's pool, which is taken only when there is something to send.
type LazyBatch = Option<Box<Batch>>;

impl SharedConnection {
    /// Sends this connection's pending packets, wakes its waiters and updates its deadline. This
    /// may free credit for the socket's receive buffer, which the caller must then grant to waiting
    /// connections.
    pub(crate) fn flush(
        self: &Arc<Self>,
        mut state: MutexGuard<'_, ConnectionState>,
        now: Time,
        quantum: usize,
    ) -> FlushOutcome {
        let mut outcome = FlushOutcome::default();
        if state.connection().is_readable() && self.readers.any() {
            state.connection().await_answer(now);
        }
        state.coalescer.on_flush();
        let mut batch = None;
        let mut rounds = 1..FLUSH_ROUNDS_MAX;
        let due = loop {
            if self.udp().credit.is_active() || state.share.is_some() {
                self.share_credit(&mut state, now);
            }
            if state.connection().is_trial_due() {
                self.try_carrier(state.connection(), now, self.empty_batch(&mut batch));
            }
            if self.has_tcp {
                self.update_link(state.connection(), now);
            }
            outcome.more = self.transmit(&mut state, now, &mut batch, quantum, &mut outcome);
            state.take_events(&mut outcome);
            let due = state.connection().poll_timeout();
            // If a packet from the peer could cancel the expired timer, leave the timer to the
            // event loop. That packet may be in the socket, unread.
            let fires = due.is_some_and(|due| due.at <= now) && !state.connection().is_overdue(now);
            if !fires || outcome.more || rounds.next().is_none() {
                break due;
            }
            state.connection().handle_timeout(now);
        };
        let connection = state.connection();
        if let Some(absence) = connection.take_absence() {
            outcome.news().absence = Some(absence);
        }
        if let Some(metrics) = connection.take_path_metrics(now) {
            let is_udp = connection.transport() == Transport::Udp;
            outcome.news().path_metrics = is_udp.then_some(metrics);
        }
        if self.has_tcp && !outcome.more && self.release_links(connection, now) {
            // Any news makes the shard schedule the deadline of the link that is now pending.
            outcome.news();
        }
        state.touched = outcome.more;
        state.write_trace();
        self.move_deadline(&mut state, due, &mut outcome);
        if let Some(batch) = batch {
            self.context.batches.give(batch);
        }
        if outcome.readers || outcome.writers || outcome.delivered {
            outcome.wake_loop |= state.is_driven_by_another();
            self.unlock_and_wake(state, &outcome);
        } else {
            drop(state);
        }
        if outcome.wake_loop {
            self.context.mailbox.wake();
        }
        outcome
    }

    /// Selects the waiters to wake, and wakes them once the lock is released.
    fn unlock_and_wake(&self, state: MutexGuard<'_, ConnectionState>, outcome: &FlushOutcome) {
        let writers = match outcome.writers {
            true => Some(self.writers.prepare_wakeup()),
            // Wake blocked writer threads on every ACK, even if it frees little space. Waiting
            // until a third of the buffer is free saves wakeups, but costs a sixth of the loopback
            // throughput.
            false => outcome
                .delivered
                .then(|| self.writers.prepare_thread_wakeup()),
        };
        let readers = outcome.readers.then(|| self.readers.prepare_wakeup());
        let delivery_waiters = outcome
            .delivered
            .then(|| self.delivery_waiters.prepare_wakeup());
        drop(state);
        let wake = |it: Option<Wakeup<'_>>| it.map_or((), Wakeup::wake);
        wake(readers);
        wake(writers);
        wake(delivery_waiters);
    }

    #[inline(always)]
    fn empty_batch<'b>(&self, batch: &'b mut LazyBatch) -> &'b mut Batch {
        let batch = batch.get_or_insert_with(|| self.context.batches.take());
        batch.clear();
        batch
    }

    /// Opens or closes a trial socket if failover calls for it, and sends the trial's probe.
    #[cold]
    fn try_carrier(&self, connection: &mut Connection, now: Time, batch: &mut Batch) {
        let (udp, registry) = (&**self.udp(), &*self.context.registry);
        let trial = connection.poll_trial(now, &mut UdpCarriers { udp, registry }, batch);
        if let Some(to) = trial.filter(|_| connection.seal(batch)) {
            udp.send_on_trial(&to, batch);
        }
    }

    /// Sends until nothing is left, the socket is full or `quantum` bytes are sent. Returns true
    /// only in the last case.
    fn transmit(
        self: &Arc<Self>,
        state: &mut ConnectionState,
        now: Time,
        batch: &mut LazyBatch,
        quantum: usize,
        outcome: &mut FlushOutcome,
    ) -> bool {
        let mut sent = std::mem::take(&mut state.deficit);
        while sent < quantum {
            // Even if the socket has space by now, connections that queued earlier send first.
            if state.parked || state.congested {
                return false;
            }
            if self.udp().is_stalled() && state.connection().transport() == Transport::Udp {
                state.parked = self.udp().park(self, false);
                continue;
            }
            if self.has_tcp {
                self.report_link_state(state.connection(), now);
            }
            if state.connection().poll_drained(now) {
                return false;
            }
            let batch = self.empty_batch(batch);
            let Some(to) = state.connection().poll_transmit(now, batch) else {
                return false;
            };
            sent += batch.bytes().len();
            match self.send(state.connection(), now, &to, batch) {
                Sent::All => {}
                sent => self.on_unsent(state, now, (&to, batch), sent, outcome),
            }
        }
        state.deficit = sent - quantum;
        !state.parked && !state.congested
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
    fn send(&self, connection: &Connection, now: Time, to: &Transmit, batch: &mut Batch) -> Sent {
        if connection.batch_transport() == Transport::Tcp {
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
    /// Writes the connection's pending trace events, if tracing is enabled.
    fn write_trace(&mut self) {
        self.slot.unpacked().write_trace(&mut self.tracer);
    }

    fn take_events(&mut self, outcome: &mut FlushOutcome) {
        while let Some(event) = self.connection().poll_event() {
            match event {
                Event::Opened { peer_cid } => {
                    outcome.news().opened = Some(peer_cid);
                    outcome.writers = true;
                }
                Event::Readable => outcome.readers = true,
                Event::Writable => outcome.writers = true,
                Event::Delivered => outcome.delivered = true,
                Event::Stalled(since) => outcome.news().stalled = Some(since),
                Event::Failed(reason) => {
                    self.failure = Some(Box::new(reason));
                    outcome.wake_all();
                }
                Event::Closed(farewell) => {
                    self.closed = true;
                    outcome.news().closed = Some(farewell);
                    let cid = self.connection().local_cid();
                    let ack = self.connection().take_sealed_ack();
                    outcome.news().sealed_ack = ack.map(|ack| (cid, ack));
                    outcome.wake_all();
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

    fn wake_all(&mut self) {
        (self.readers, self.writers, self.delivered) = (true, true, true);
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
