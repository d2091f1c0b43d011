//! One turn of the loop: wait, receive, fire, drain, send. A plain function; it owns no thread.
//!
//! A turn that finds much to receive stops after [`DATAGRAMS_PER_TURN`] datagrams, so that deadlines
//! and senders get their turn; it does not sleep before it has received the rest.

mod drain;
mod errors;
mod routes;
mod strays;
mod wait;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

#[cfg(all(feature = "tokio", target_os = "linux"))]
use aqueduct_proto::config::BusyPoll;
use aqueduct_proto::endpoint::Handle;
use aqueduct_proto::time::Time;

use super::alarm::Alarm;
use super::cell::Cell;
use super::clock;
use super::courtesy::Courtesy;
use super::mailbox::Command;
use super::platform::{Events, Poll};
use super::port::Port;
use super::shard::{Shard, ShardState, WAKER};
use super::socket::{Receiver, Train, is_news};
use super::spin::Spin;
use routes::Routes;

/// Datagrams that one turn receives, empty and broken ones included; the train that reaches it is
/// finished.
const DATAGRAMS_PER_TURN: usize = 64;
/// A longer datagram counts as several. On loopback 64 are more than a window: the sender would stand still while all of it is
/// received, and its beginning would have left the processor's cache before it is read.
const DATAGRAM_BYTES: usize = 8 << 10;
/// Datagrams that are received before a connection is told that its peer was silent for too long: those that a
/// socket's buffer of 8 MiB holds, at 2 KiB each. Who sends more, of whatever, stops no timer by it.
const DATAGRAMS_BEFORE_TIMEOUT: usize = 4_096;
/// Events that one wait takes.
const EVENTS_MAX: usize = 256;
/// Turns in a row that ask only the sockets that were ready, before one asks for all events: what comes to the
/// others waits no longer than these take.
const UNASKED_MAX: u32 = 8;
/// A train of fewer datagrams is short: if it was what a waiting thread waits for, it gets it before the socket is
/// asked for more.
const SHORT_TRAIN: usize = 8;

/// Whether the loop goes on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Flow {
    Continue,
    Stop,
}

/// Takes the turns of one shard.
#[derive(Debug)]
pub(crate) struct Turns {
    shard: Arc<Shard>,
    poll: Poll,
    events: Events,
    alarm: Alarm,
    receiver: Receiver,
    /// Sockets that may have something to receive, each in turn.
    ready: VecDeque<Arc<Port>>,
    /// Sockets with something in their error queue.
    erring: Vec<Arc<Port>>,
    /// Sockets that may have room again.
    writable: Vec<Arc<Port>>,
    /// Sockets that hold something, to be tried again.
    retries: Vec<Arc<Port>>,
    /// The socket that something was received from last: a thread that looks again and again asks it alone.
    hot: Option<Arc<Port>>,
    /// Turns in a row that received from sockets known to be ready, and did not ask for the others.
    unasked: u32,
    /// Connections to drain in this turn.
    touched: VecDeque<Arc<Cell>>,
    /// How many have come in this turn, of whom nobody in `accept` was told yet.
    admitted: usize,
    /// Connections whose peer was silent for too long, unless their sockets say otherwise.
    overdue: Vec<Arc<Cell>>,
    /// What it has brought to look again and again before a sleep.
    pub(crate) spin: Spin,
    courtesy: Courtesy,
}

/// What the thread that takes the turns waits for.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) enum Wish {
    /// Nothing of its own.
    #[default]
    Nothing,
    /// A packet for this connection.
    Packet(Handle),
    /// Somebody new.
    Arrival,
    /// Data for any connection whose task waits for some.
    #[cfg(all(feature = "tokio", target_os = "linux"))]
    Data,
}

/// What a glance has found.
#[cfg(all(feature = "tokio", target_os = "linux"))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Glance {
    Nothing,
    Something,
    /// What a task waits for, and how its connection wants to be waited for.
    Data(BusyPoll),
}

/// How a thread wants to wait in its turns.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Patience {
    /// When the wait ends; `None`: never.
    pub(crate) limit: Option<Time>,
    /// What it waits for.
    pub(crate) wish: Wish,
    /// Until when it looks again and again before it sleeps.
    pub(crate) spin_until: Time,
    /// Whether it has slept.
    pub(crate) slept: bool,
}

impl Turns {
    pub(crate) fn new(shard: Arc<Shard>, poll: Poll) -> io::Result<Self> {
        Ok(Turns {
            alarm: Alarm::new(&shard.registry)?,
            shard,
            poll,
            events: Events::with_capacity(EVENTS_MAX),
            receiver: Receiver::new(),
            ready: VecDeque::new(),
            erring: Vec::new(),
            writable: Vec::new(),
            retries: Vec::new(),
            hot: None,
            unasked: 0,
            touched: VecDeque::new(),
            admitted: 0,
            overdue: Vec::new(),
            spin: Spin::new(),
            courtesy: Courtesy::default(),
        })
    }

    /// Takes one turn; waits as `patience` says. The clock is read after the wait; again after every train that was
    /// received; and again before a connection is told that its peer was silent.
    pub(crate) fn turn(&mut self, patience: &mut Patience) -> io::Result<Flow> {
        if !self.ready.is_empty() && self.erring.is_empty() && self.unasked < UNASKED_MAX {
            self.unasked += 1;
            let now = clock::now();
            if self.receive(now, DATAGRAMS_PER_TURN, Wish::Nothing) > 0 {
                return Ok(self.finish(now));
            }
        }
        self.unasked = 0;
        let received = self.wait(patience)?;
        let now = clock::now();
        Ok(match received {
            0 => self.serve(now, patience.wish),
            _ => self.finish(now),
        })
    }

    /// Receives from the socket that had something last, and asks for no events: of all that a wake-up costs, only what its data needs.
    /// A whole turn must follow before anybody sleeps.
    #[cfg(all(feature = "tokio", target_os = "linux"))]
    pub(crate) fn glance(&mut self) -> (Flow, Glance) {
        let Some(hot) = self.hot.clone() else {
            return (Flow::Continue, Glance::Nothing);
        };
        self.heat(&hot);
        let now = clock::now();
        if self.receive(now, DATAGRAMS_PER_TURN, Wish::Data) == 0 {
            return (Flow::Continue, Glance::Nothing);
        }
        self.shard.timers().awake();
        let found = self.data().map_or(Glance::Something, Glance::Data);
        (self.finish(now), found)
    }

    /// Whether a task waits for data that has come in this turn, and how its connection wants to be waited for.
    #[cfg(all(feature = "tokio", target_os = "linux"))]
    fn data(&self) -> Option<BusyPoll> {
        self.touched.iter().find_map(|cell| cell.data_for_task())
    }

    /// Whether the next turn has something to do that no socket will report: what the latest one left, or did not
    /// ask for.
    #[cfg(all(feature = "tokio", target_os = "linux"))]
    pub(crate) fn has_more(&self) -> bool {
        let is_full = self.events.iter().nth(EVENTS_MAX - 1).is_some();
        let is_left = !self.ready.is_empty() || !self.erring.is_empty() || !self.touched.is_empty();
        is_full || is_left || self.unasked > 0
    }

    /// All of a turn but its wait.
    fn serve(&mut self, now: Time, wish: Wish) -> Flow {
        self.sort_events();
        self.receive(now, DATAGRAMS_PER_TURN, wish);
        self.finish(now)
    }

    /// All of a turn after it has received.
    fn finish(&mut self, now: Time) -> Flow {
        let mut flow = self.obey();
        if self.fire(now) == Flow::Stop {
            flow = Flow::Stop;
        }
        self.drain(now);
        self.announce();
        self.send(now);
        flow
    }

    /// Puts a socket on the list of those to receive from.
    fn heat(&mut self, port: &Arc<Port>) {
        if !port.is_ready.swap(true, Ordering::Relaxed) {
            self.ready.push_back(port.clone());
        }
    }

    /// Puts the sockets that reported something on their lists.
    fn sort_events(&mut self) {
        if self.events.is_empty() {
            return;
        }
        let state = self.shard.lock();
        for event in self.events.iter().filter(|event| event.token() != WAKER) {
            let Some(port) = state.port(event.token()) else {
                continue;
            };
            let is_new = !port.is_ready.swap(true, Ordering::Relaxed);
            if is_new {
                self.ready.push_back(port.clone());
            }
            if event.is_writable() {
                self.writable.push(port.clone());
            }
            if event.is_error() {
                self.erring.push(port.clone());
            }
        }
    }

    /// Does what other threads asked for.
    fn obey(&mut self) -> Flow {
        let mut flow = Flow::Continue;
        for command in self.shard.mailbox.take() {
            match command {
                Command::Review if self.shard.review() => flow = Flow::Stop,
                Command::Review => {}
                Command::Stray(stray) => self.take_over(&stray),
                #[cfg(test)]
                Command::Panic => panic!("asked for by a test"),
            }
        }
        flow
    }

    // --- step 2: receive ------------------------------------------------------------------------

    /// Receives from each ready socket in turn, until all are empty, `most` datagrams have come, or the `wish` of
    /// who takes the turn; how many came.
    fn receive(&mut self, now: Time, most: usize, wish: Wish) -> usize {
        for port in std::mem::take(&mut self.erring) {
            if self.receive_errors(&port, now) {
                self.erring.push(port);
            }
        }
        let mut datagrams = 0;
        while datagrams < most {
            let Some(port) = self.ready.pop_front() else {
                break;
            };
            match port.receive(&mut self.receiver) {
                Ok(train) => {
                    // What was received came before this moment, but perhaps after `now`, if the thread was stopped
                    // in between; told the earlier time, a connection would measure less than the round trip.
                    let now = clock::now().max(now);
                    let came = self.deliver(&port, now, &train);
                    datagrams += came;
                    if self.hot.as_ref().is_none_or(|hot| !Arc::ptr_eq(hot, &port)) {
                        self.hot = Some(port.clone());
                    }
                    self.ready.push_back(port);
                    if came < SHORT_TRAIN && self.is_granted(wish) {
                        break;
                    }
                }
                Err(error) if is_passing(&error) => {
                    datagrams += 1;
                    self.receive_errors(&port, now);
                    self.ready.push_back(port);
                }
                Err(_) => port.is_ready.store(false, Ordering::Relaxed),
            }
        }
        datagrams
    }

    /// Whether what the thread that takes the turn waits for may have come.
    fn is_granted(&self, wish: Wish) -> bool {
        match wish {
            Wish::Nothing => false,
            Wish::Packet(handle) => self.touched.iter().any(|cell| cell.handle == handle),
            Wish::Arrival => self.admitted > 0,
            #[cfg(all(feature = "tokio", target_os = "linux"))]
            Wish::Data => self.data().is_some(),
        }
    }

    /// Passes a train of datagrams on; how many there were.
    fn deliver(&mut self, port: &Arc<Port>, now: Time, train: &Train) -> usize {
        if train.len == 0 {
            return 1;
        }
        let shard = self.shard.clone();
        let mut state = shard.lock();
        if train.truncated {
            state.endpoint.on_truncated();
            return 1;
        }
        let now = state.now(now);
        let mut routes = Routes::new(&shard, &mut state, port, now, train, &self.receiver);
        self.admitted += routes.deliver(&mut self.touched);
        self.relieve(&mut state, now);
        train.len.div_ceil(train.stride.clamp(1, DATAGRAM_BYTES))
    }

    /// Gives connections up that stand still, if the endpoint's memory is used up.
    fn relieve(&mut self, state: &mut ShardState, now: Time) {
        while let Some(handle) = state.endpoint.poll_eviction() {
            let Some(cell) = state.cell(handle) else {
                continue;
            };
            let mut held = cell.lock();
            if held.connection.evict() && Cell::touch(&mut held) {
                tracing::warn!(peer = %cell.peer, ?now, "given up: the endpoint's memory is used up");
                self.touched.push_back(cell.clone());
            }
        }
    }

    // --- step 3: fire ---------------------------------------------------------------------------

    /// Fires the deadlines that have come: the connections', then the shard's own.
    fn fire(&mut self, now: Time) -> Flow {
        loop {
            let due = self.shard.timers().pop_due(now);
            let Some(handle) = due else {
                break;
            };
            let cell = self.shard.lock().cell(handle).cloned();
            match cell {
                Some(cell) if cell.is_overdue(now) => self.overdue.push(cell),
                Some(cell) => self.alarm(cell, now),
                None => {}
            }
        }
        self.fire_overdue(now, DATAGRAMS_BEFORE_TIMEOUT);
        if !self.shard.timers().are_chores_due(now) {
            return Flow::Continue;
        }
        self.retries.extend(self.shard.do_chores(now));
        if self.shard.review() {
            Flow::Stop
        } else {
            Flow::Continue
        }
    }

    /// Fires deadlines that mean silence of the peer, after its socket has been read to the end, or `most`
    /// datagrams of it: what came between the poll and now, or was too much for one turn, may be the answer
    /// that is missed.
    fn fire_overdue(&mut self, now: Time, most: usize) {
        if self.overdue.is_empty() {
            return;
        }
        let now = clock::now().max(now);
        // The list's memory stays its own.
        let mut overdue = std::mem::take(&mut self.overdue);
        for cell in &overdue {
            self.heat(&cell.port);
        }
        self.receive(now, most, Wish::Nothing);
        for cell in overdue.drain(..) {
            self.alarm(cell, now);
        }
        self.overdue = overdue;
    }

    fn alarm(&mut self, cell: Arc<Cell>, now: Time) {
        if Cell::touch(&mut cell.fire(now)) {
            self.touched.push_back(cell);
        }
    }
}

/// Whether an error of a receive is the news of one packet, with more to receive behind it.
fn is_passing(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::Interrupted || is_news(error)
}

#[cfg(test)]
mod tests;
