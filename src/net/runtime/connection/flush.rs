//! A drain: sends what there is to send, wakes who waits, moves the deadline, tells the shard.

use std::sync::Arc;

use aqueduct_proto::connection::{Connection, Event, Farewell};
use aqueduct_proto::time::{Deadline, Time, Timer};
use aqueduct_proto::wire::{Batch, ConnectionId, Transmit};

use super::super::crossing::Traffic;
use super::super::platform::MutexGuard;
use super::super::port::Sent;
use super::super::waiters::Call;
use super::{Cell, CellState};

/// How often one drain looks at transmits, events and timeouts in turn, before it leaves the rest to the
/// loop: a bound against a connection that always has one thing more.
const DRAIN_ROUNDS_MAX: usize = 8;

/// What a drain found that concerns others than the connection.
#[derive(Debug, Default)]
pub(crate) struct News {
    pub(crate) opened: Option<ConnectionId>,
    pub(crate) closed: Option<Farewell>,
    /// The port holds what was not taken.
    pub(crate) is_held: bool,
    /// The connection holds data that has stood still since then.
    pub(crate) stalled: Option<Time>,
    readers: bool,
    writers: bool,
    delivered: bool,
    wake_loop: bool,
    /// The quantum was used up, and perhaps more wants to leave.
    more: bool,
}

impl Cell {
    /// Sends what there is to send, wakes who waits, moves the deadline, tells the shard (contract C1).
    pub(crate) fn drain(self: &Arc<Self>, state: MutexGuard<'_, CellState>, now: Time) {
        self.drain_some(state, now, usize::MAX);
    }

    /// As [`Cell::drain`], but sends no further batch once `quantum` bytes have left; then it stays touched, and the
    /// answer is true: it must be drained again before anybody sleeps.
    pub(crate) fn drain_some(
        self: &Arc<Self>,
        state: MutexGuard<'_, CellState>,
        now: Time,
        quantum: usize,
    ) -> bool {
        let has_more = self.drain_alone(state, now, quantum);
        while let Some(next) = self.crossing.as_ref().and_then(|crossing| crossing.next()) {
            let mut state = next.lock();
            let sent = state.connection.sent();
            state.passage.begin_turn(sent);
            let now = state.now(now);
            next.drain_alone(state, now, usize::MAX);
        }
        has_more
    }

    /// Drains this connection, and leaves those to the same address that wait for their turn.
    fn drain_alone(
        self: &Arc<Self>,
        mut state: MutexGuard<'_, CellState>,
        now: Time,
        quantum: usize,
    ) -> bool {
        let mut news = News::default();
        if state.connection.is_readable() && self.readers.any() {
            state.connection.await_answer(now);
        }
        let mut batch = self.shard.batches.take();
        let mut rounds = 1..DRAIN_ROUNDS_MAX;
        let due = loop {
            news.more = self.transmit(&mut state, now, &mut batch, quantum, &mut news);
            state.take_events(&mut news);
            let due = state.connection.poll_timeout();
            // What waits for the peer is the loop's: the peer's answer may lie in the socket, unread.
            let fires = due.is_some_and(|due| due.at <= now) && !state.connection.is_overdue(now);
            if !fires || news.more || rounds.next().is_none() {
                break due;
            }
            state.connection.handle_timeout(now);
        };
        state.touched = news.more;
        let is_crowded = state.connection.is_crowded();
        state.write_trace();
        self.move_deadline(&mut state, due, &mut news);
        let calls = self.calls(&news, is_crowded);
        let told = news.readers || news.writers || news.delivered;
        news.wake_loop |= told && state.is_led_by_another();
        drop(state);
        self.shard.batches.give(batch);
        calls.into_iter().flatten().for_each(Call::wake);
        if news.wake_loop {
            self.shard.mailbox.wake();
        }
        self.shard.settle(self, now, &news);
        news.more
    }

    /// Whom the news concern.
    fn calls(&self, news: &News, is_crowded: bool) -> [Option<Call<'_>>; 3] {
        let writers = match news.writers {
            true => Some(self.writers.call()),
            // Though there may be little room: to wake them for a third of the buffer alone spares wake-ups, but over
            // loopback a bulk transfer lost a sixth of its rate by it.
            false => (news.delivered && !is_crowded).then(|| self.writers.call_threads()),
        };
        let readers = news.readers.then(|| self.readers.call());
        let watchers = news.delivered.then(|| self.watchers.call());
        [readers, writers, watchers]
    }

    /// Sends until there is nothing more to send, or `quantum` bytes have left; whether it was the latter.
    fn transmit(
        self: &Arc<Self>,
        state: &mut CellState,
        now: Time,
        batch: &mut Batch,
        quantum: usize,
        news: &mut News,
    ) -> bool {
        let mut left = std::mem::take(&mut state.deficit);
        while left < quantum {
            // Others that wait have their turns first, though there may be room by now.
            if state.parked || state.jammed {
                return false;
            }
            if self.port.is_stalled() {
                state.parked = self.port.park(self, false);
                continue;
            }
            batch.clear();
            self.cross(state);
            let Some(to) = state.connection.poll_transmit(now, batch) else {
                return false;
            };
            left += batch.bytes().len();
            match self.send(&state.connection, now, &to, batch) {
                Sent::All => {}
                Sent::Stalled => {
                    news.is_held = true;
                    state.parked = self.port.park(self, true);
                }
                Sent::Jammed(unsent) => {
                    news.is_held = true;
                    state.jammed = true;
                    self.port.hold(unsent, Some(self));
                }
                Sent::TooLarge { before } => state.connection.handle_refused(now, batch, before),
                Sent::Away { before } => {
                    if self.port.reopen(now, &self.shard.registry) {
                        state.connection.handle_moved(now, before);
                    }
                }
            }
        }
        state.deficit = left - quantum;
        !state.parked && !state.jammed
    }

    /// Sends a batch. A hollow one that the socket does not take at once is filled, and goes the way of all others.
    fn send(&self, connection: &Connection, now: Time, to: &Transmit, batch: &mut Batch) -> Sent {
        if let Some((header, missing)) = batch.hollow() {
            if self
                .port
                .gather(to, header, connection.payload(missing.clone()))
            {
                return Sent::All;
            }
            batch.fill(connection.payload(missing));
        }
        self.port.send(now, to, batch)
    }

    /// Tells the others at the crossing what is under way, and the connection whether it must wait for them.
    fn cross(self: &Arc<Self>, state: &mut CellState) {
        if let Some(crossing) = &self.crossing {
            let traffic = Traffic {
                in_flight: state.connection.bytes_in_flight(),
                unsent: state.connection.unsent(),
                sent: state.connection.sent(),
            };
            let crowd = crossing.admit(self, &mut state.passage, traffic);
            state.connection.set_crowd(crowd);
            if crossing.is_near(state.connection.is_near()) {
                state.connection.set_near();
            }
        }
    }

    /// A write was refused for lack of memory: nothing may ever come from the peer that would wake its writer, but a timer does, of
    /// which the loop has to know.
    pub(in crate::runtime) fn remember_to_try_again(&self, state: &mut CellState) {
        if state.connection.lacks_memory() {
            let mut news = News::default();
            self.move_deadline(state, state.connection.poll_timeout(), &mut news);
            if news.wake_loop {
                self.shard.mailbox.wake();
            }
        }
    }

    /// Tells the shard when to look again: for a timer of the connection, or to pack it. If that time has come, it is packed.
    fn move_deadline(&self, state: &mut CellState, due: Option<Deadline>, news: &mut News) {
        let timer = due.map(rounded);
        let packing = state.connection.doze(state.latest);
        let packing = packing.map(Time::next_millisecond);
        let deadline = timer.into_iter().chain(packing).min();
        if deadline != state.deadline && !state.closed {
            state.deadline = deadline;
            news.wake_loop = self.shard.timers().set(self.handle, deadline);
        }
    }
}

impl CellState {
    /// Writes what the connection did, if somebody wants to know.
    fn write_trace(&mut self) {
        self.connection.write_trace(&mut self.tracer);
    }

    fn take_events(&mut self, news: &mut News) {
        while let Some(event) = self.connection.poll_event() {
            match event {
                Event::Opened { peer_cid } => {
                    news.opened = Some(peer_cid);
                    news.writers = true;
                }
                Event::Readable => news.readers = true,
                Event::Writable => news.writers = true,
                Event::Delivered => news.delivered = true,
                Event::Stalled(since) => news.stalled = Some(since),
                Event::Failed(reason) => {
                    self.failure = Some(reason);
                    news.tell_everybody();
                }
                Event::Closed(farewell) => {
                    self.closed = true;
                    news.closed = Some(farewell);
                    news.tell_everybody();
                }
            }
        }
    }
}

impl News {
    fn tell_everybody(&mut self) {
        (self.readers, self.writers, self.delivered) = (true, true, true);
    }
}

/// When the loop looks at a deadline: at a whole millisecond, so that many are looked at together, but
/// at the pacer's exactly.
fn rounded(due: Deadline) -> Time {
    if due.why == Timer::Pacing {
        due.at
    } else {
        due.at.next_millisecond()
    }
}
