//! One iteration of the event loop: wait, receive, fire timers, flush connections and retry sends.
//!
//! The loop has no thread of its own. The holder of the driver lock runs it. An iteration stops
//! receiving after [`DATAGRAMS_PER_ITERATION`] datagrams, so that timers and senders are not
//! starved. The loop does not sleep until it has received the rest.

mod behind;
mod errors;
mod failover;
mod flush;
mod forwarded;
mod handshakes;
mod links;
mod routes;
mod wait;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use aqueduct_proto::connection::Eviction;
use aqueduct_proto::drive::{Handshakes, Received};
use aqueduct_proto::time::Time;

use self::routes::{Routes, Via};
use super::connection::{SharedConnection, Udp};
use super::context::WAKER;
use super::context::mailbox::Command;
use super::context::route_watch::ROUTE_WATCH;
use super::driver_lock::WaitTarget;
use super::shard::loop_state::{LoopState, Overdue};
use super::shard::{Shard, ShardState};
use super::sys::clock;
use super::sys::socket::{RecvBatch, Remaining, is_icmp_error};

/// The most datagrams that one iteration receives, including empty and malformed ones. The GRO
/// batches of the call that reaches the limit are still processed whole.
const DATAGRAMS_PER_ITERATION: usize = 64;
/// An iteration stops receiving once this many connections have packets. Their applications can
/// then respond within the shortest ACK delay, so the responses carry the ACKs.
pub(crate) const CONNECTIONS_PER_ITERATION: usize = 32;
/// The most deadlines that one iteration fires. Without a bound, an overloaded loop would send
/// probes instead of reading the ACKs that make them unnecessary.
const DEADLINES_PER_ITERATION: usize = 64;
/// A large datagram counts toward [`DATAGRAMS_PER_ITERATION`] once per this many bytes. Otherwise,
/// on loopback, one iteration could receive 64 full-size datagrams, which is more than a window.
/// The sender would stall meanwhile, and the first datagrams would leave the CPU cache before the
/// application reads them.
const DATAGRAM_BYTES: usize = 8 << 10;
/// Before a timer fires that a packet from the peer could cancel, the read-ahead queue is processed,
/// and up to this many datagrams are read from the socket.
/// An 8 MiB socket buffer holds this many at 2 KiB each. The limit keeps a flood from
/// postponing timeouts forever.
const DATAGRAMS_BEFORE_TIMEOUT: usize = 4_096;
/// The most consecutive iterations that read only sockets known to be ready, without polling for
/// events. This bounds the delay for the other sockets.
const SKIPPED_POLLS_MAX: u32 = 8;
/// A receive batch with fewer datagrams than this counts as short. If a short batch contains what
/// the driving thread waits for, the iteration stops receiving, which saves that thread a system
/// call.
const SHORT_BATCH: usize = 8;

/// Whether the event loop continues after an iteration.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Flow {
    Continue,
    Stop,
}

/// How the driving thread waits during its iterations.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct WaitOptions {
    /// The deadline of the wait, if it has one.
    pub(crate) limit: Option<Time>,
    /// What the thread waits for.
    pub(crate) target: WaitTarget,
    /// The time until which the thread busy-polls before it sleeps.
    pub(crate) spin_until: Time,
    /// Set by the event loop once the thread has slept.
    pub(crate) slept: bool,
}

/// The event loop of a shard, as run by the holder of its driver lock.
pub(crate) struct EventLoop<'a> {
    shard: &'a Arc<Shard>,
    state: &'a mut LoopState,
}

impl<'a> EventLoop<'a> {
    pub(crate) fn new(shard: &'a Arc<Shard>, state: &'a mut LoopState) -> Self {
        EventLoop { shard, state }
    }

    /// Runs one iteration, waiting as `options` specifies.
    ///
    /// The clock is read after the wait, after each received batch, and before firing a timer that
    /// a packet from the peer could cancel.
    pub(crate) fn iterate(&mut self, options: &mut WaitOptions) -> Flow {
        self.guard(|it| it.try_iterate(options))
            .unwrap_or(Flow::Stop)
    }

    /// Runs a step of the loop, and logs an error or a panic. After `None` the driver must end the shard,
    /// which reports an error to every waiter.
    pub(crate) fn guard<T>(&mut self, step: impl FnOnce(&mut Self) -> io::Result<T>) -> Option<T> {
        let error = match catch_unwind(AssertUnwindSafe(|| step(self))) {
            Ok(Ok(result)) => return Some(result),
            Ok(Err(error)) => error,
            // The concurrency model must see every panic.
            Err(panic) if cfg!(model) => resume_unwind(panic),
            Err(_) => io::Error::other("panicked"),
        };
        tracing::warn!(%error, "event loop failed; closing its connections");
        None
    }

    fn try_iterate(&mut self, options: &mut WaitOptions) -> io::Result<Flow> {
        if !self.state.ready.is_empty()
            && self.state.with_errors.is_empty()
            && self.state.skipped_polls < SKIPPED_POLLS_MAX
        {
            self.state.skipped_polls += 1;
            let now = clock::now();
            if self.receive(now, WaitTarget::Nothing) > 0 {
                return Ok(self.finish(now));
            }
        }
        self.state.skipped_polls = 0;
        let received = self.wait(options)?;
        let now = clock::now();
        Ok(match received {
            0 => self.serve(now, options.target),
            _ => self.finish(now),
        })
    }

    /// Reads the sockets whose readiness events were already consumed, since polling would not
    /// report them again, and arms the timer. Returns false if work is left.
    pub(crate) fn finish_pending(&mut self) -> bool {
        if self.state.has_consumed_event {
            let now = clock::now();
            if self.receive(now, WaitTarget::Nothing) > 0 {
                self.wake_acceptors();
                self.flush_remaining();
            }
        }
        let is_done = self.state.with_errors.is_empty() && self.state.overdue.is_empty();
        !self.state.has_consumed_event && is_done && self.arm_timer()
    }

    /// Runs the steps of an iteration that follow the wait.
    fn serve(&mut self, now: Time, target: WaitTarget) -> Flow {
        self.dispatch_events();
        self.receive(now, target);
        self.finish(now)
    }

    /// Runs the steps of an iteration that follow receiving.
    fn finish(&mut self, now: Time) -> Flow {
        let mut flow = self.run_commands();
        if self.fire(now) == Flow::Stop {
            flow = Flow::Stop;
        }
        self.flush(now);
        self.wake_acceptors();
        if !(self.state.writable.is_empty() && self.state.retries.is_empty()) {
            self.send(now);
        }
        flow
    }

    /// Adds a socket to the list of those to receive from.
    fn mark_ready(&mut self, udp: &Arc<Udp>) {
        if !udp.is_ready.swap(true, Ordering::Relaxed) {
            self.state.ready.push_back(udp.clone());
        }
    }

    /// Adds each socket that reported an event to the lists for reading, writing and errors.
    fn dispatch_events(&mut self) {
        if self.state.events.is_empty() {
            return;
        }
        if self.state.events.iter().any(|it| it.token() == ROUTE_WATCH) {
            self.check_routes();
            self.shard.schedule_housekeeping(&self.shard.lock());
        }
        self.serve_links();
        let state = self.shard.lock();
        for event in self
            .state
            .events
            .iter()
            .filter(|event| event.token() != WAKER)
        {
            let Some(udp) = state.udp(event.token()) else {
                continue;
            };
            self.state.has_consumed_event = true;
            let is_new = !udp.is_ready.swap(true, Ordering::Relaxed);
            if is_new {
                self.state.ready.push_back(udp.clone());
            }
            if event.is_writable() {
                self.state.writable.push(udp.clone());
            }
            if event.is_error() {
                self.state.with_errors.push(udp.clone());
            }
        }
    }

    /// Runs the commands in the mailbox.
    fn run_commands(&mut self) -> Flow {
        let mut flow = Flow::Continue;
        for command in self.shard.context.mailbox.take() {
            match command {
                Command::CheckFinished if self.shard.check_finished() => flow = Flow::Stop,
                Command::CheckFinished => {}
                Command::ForwardedPacket(packet) => self.handle_forwarded(&packet),
                Command::Link(link) => self.adopt_link(link),
                #[cfg(test)]
                Command::Panic => panic!("injected by a test"),
            }
        }
        flow
    }

    /// Receives from the ready sockets round-robin, until all are empty, an iteration's limit
    /// is reached, or what the driver waits for (`target`) may have arrived. Returns the number of
    /// datagrams.
    fn receive(&mut self, now: Time, target: WaitTarget) -> usize {
        if !self.state.with_errors.is_empty() {
            for udp in std::mem::take(&mut self.state.with_errors) {
                if self.receive_errors(&udp, now) {
                    self.state.with_errors.push(udp);
                }
            }
        }
        let (mut datagrams, touched) = (0, self.state.touched.len());
        while datagrams < DATAGRAMS_PER_ITERATION {
            let Some(udp) = self.state.ready.pop_front() else {
                break;
            };
            if let Some(queue) = self
                .state
                .read_ahead
                .take_if(|it| Arc::ptr_eq(&it.udp, &udp))
            {
                self.state.ready.push_back(udp);
                return datagrams + self.receive_ahead(queue, now);
            }
            let left = DATAGRAMS_PER_ITERATION - datagrams;
            match udp.receive(&mut self.state.receiver, left, &mut self.state.received) {
                Ok(remaining) => {
                    // Read the clock again. If the thread was preempted, the batch may have arrived
                    // after `now`, and the stale time would give an RTT sample below the true RTT.
                    let now = clock::now().max(now);
                    let count = self.deliver(&udp, Via::Socket, now);
                    datagrams += count;
                    udp.add_received(count);
                    if self
                        .state
                        .hot
                        .as_ref()
                        .is_none_or(|hot| !Arc::ptr_eq(hot, &udp))
                    {
                        self.state.hot = Some(udp.clone());
                    }
                    match remaining {
                        Remaining::Nothing => udp.is_ready.store(false, Ordering::Relaxed),
                        Remaining::Unknown => self.state.ready.push_back(udp),
                    }
                    let is_enough = self.state.touched.len() >= touched + CONNECTIONS_PER_ITERATION;
                    if is_enough || (count < SHORT_BATCH && self.may_have_received(target)) {
                        break;
                    }
                }
                Err(error) if is_transient(&error) => {
                    datagrams += 1;
                    udp.add_received(1);
                    self.receive_errors(&udp, now);
                    self.state.ready.push_back(udp);
                }
                Err(_) if self.receive_on_spare(&udp, now) => {
                    datagrams += 1;
                    udp.add_received(1);
                    self.state.ready.push_back(udp);
                }
                Err(error) => {
                    udp.is_ready.store(false, Ordering::Relaxed);
                    if error.kind() != io::ErrorKind::WouldBlock {
                        // Datagrams may still be queued. Register the socket again, because
                        // otherwise no event would report them.
                        udp.watch_writable(&self.shard.context.registry);
                    }
                }
            }
        }
        if self.state.touched.len() >= touched + behind::CONNECTIONS_MIN {
            self.start_reading_ahead();
        }
        if self.state.ready.is_empty() {
            self.state.has_consumed_event = false;
            self.state.bulk_senders.clear();
        } else if datagrams >= DATAGRAMS_PER_ITERATION {
            self.count_bulk_senders(now);
        }
        datagrams
    }

    /// Whether this iteration may have received what the driver is waiting for.
    fn may_have_received(&self, target: WaitTarget) -> bool {
        match target {
            WaitTarget::Nothing => false,
            WaitTarget::Packet(handle) => {
                self.state.touched.iter().any(|conn| conn.handle == handle)
            }
            WaitTarget::Accept => self.state.admitted > 0,
        }
    }

    /// Routes the received batches to their connections. Returns how much they count toward
    /// [`DATAGRAMS_PER_ITERATION`].
    #[inline(always)]
    fn deliver(&mut self, udp: &Arc<Udp>, via: Via<'_>, now: Time) -> usize {
        let shard = self.shard;
        let mut state = shard.lock();
        let (now, mut count) = (state.now(now), 0);
        let mut routes = Routes {
            shard,
            state: &mut state,
            udp,
            via,
            now,
            touched: &mut self.state.touched,
            admitted: &mut self.state.admitted,
        };
        for (index, batch) in self.state.received.iter().enumerate() {
            if batch.truncated {
                routes.state.endpoint.on_truncated();
                count += 1;
                continue;
            }
            self.state.receiver.select(index);
            routes.deliver(&mut Received::new(
                self.state.receiver.buffer(batch.len),
                batch.stride,
                &batch.meta,
            ));
            count += datagram_count(batch);
        }
        self.serve_endpoint(&mut state, now);
        count
    }

    /// Aborts the connections that the endpoint has evicted, and schedules its deferred handshakes.
    #[inline]
    fn serve_endpoint(&mut self, state: &mut ShardState, now: Time) {
        while let Some((handle, eviction)) = state.endpoint.poll_eviction(now) {
            if let Some(conn) = state.conn(handle) {
                self.evict_one(conn, eviction, now);
            }
        }
        if Handshakes::has_deferred(&state.endpoint) {
            self.shard.schedule_housekeeping(state);
        }
    }

    #[cold]
    fn evict_one(&mut self, conn: &Arc<SharedConnection>, eviction: Eviction, now: Time) {
        let mut held = conn.lock();
        let was_open = held.connection().is_open();
        if !held.connection().evict(eviction) {
            return;
        }
        if was_open {
            tracing::warn!(peer = %conn.peer, ?now, "aborted a stalled connection: the endpoint's memory budget is exhausted");
        }
        if SharedConnection::touch(&mut held) {
            self.state.touched.push_back(conn.clone());
        }
    }

    /// Fires the expired deadlines of connections, then runs the shard's housekeeping if it is due.
    fn fire(&mut self, now: Time) -> Flow {
        if !self.state.overdue.is_empty() {
            self.fire_overdue(now);
        }
        if !self.shard.context.timers().is_any_due(now) {
            return Flow::Continue;
        }
        for _ in 0..DEADLINES_PER_ITERATION {
            let due = self.shard.context.timers().pop_due(now);
            let Some(handle) = due else {
                break;
            };
            let conn = self.shard.lock().conn(handle).cloned();
            match conn {
                Some(conn) if conn.is_overdue(now) => self.postpone(conn, now),
                Some(conn) => self.fire_one(conn, now),
                None => {}
            }
        }
        if !self.shard.context.timers().is_housekeeping_due(now) {
            return Flow::Continue;
        }
        let routes_due = self.shard.context.route_deadline();
        if routes_due.is_some_and(|at| at <= now) {
            self.check_routes();
        }
        self.start_handshakes();
        self.state.retries.extend(self.shard.run_housekeeping(now));
        if self.shard.check_finished() {
            Flow::Stop
        } else {
            Flow::Continue
        }
    }

    /// Holds back an expired timer until the connection's socket has been read, because the missing
    /// ACK may be queued there. Later iterations read it at their usual pace. Reading it all now
    /// would wake more applications than can respond before their ACKs are due.
    fn postpone(&mut self, conn: Arc<SharedConnection>, since: Time) {
        if std::mem::replace(&mut conn.lock().postponed, true) {
            return;
        }
        self.mark_ready(conn.udp());
        let received = conn.udp().received();
        let queue = self.state.read_ahead.as_ref();
        let backlog = queue
            .filter(|it| Arc::ptr_eq(&it.udp, conn.udp()))
            .map_or(0, |it| it.datagrams);
        self.state.overdue.push_back(Overdue {
            conn,
            since,
            received,
            backlog,
        });
    }

    /// Fires the postponed timers whose sockets have been read. A loop that is behind with reading
    /// fires only one, because probes would add to its load.
    fn fire_overdue(&mut self, now: Time) {
        let is_read = |it: &Overdue| {
            let udp = it.conn.udp();
            !udp.is_ready.load(Ordering::Relaxed)
                || udp.received().wrapping_sub(it.received) >= it.backlog + DATAGRAMS_BEFORE_TIMEOUT
        };
        let mut left = if self.state.has_unread() {
            1
        } else {
            DEADLINES_PER_ITERATION
        };
        while left > 0 && self.state.overdue.front().is_some_and(is_read) {
            let Some(Overdue { conn, since, .. }) = self.state.overdue.pop_front() else {
                break;
            };
            if conn.has_tcp {
                self.read_links_of(&conn);
            }
            let mut held = conn.lock();
            held.postponed = false;
            let deadline = held.deadline;
            drop(held);
            match deadline {
                Some(at) if at <= since => {
                    self.fire_one(conn, clock::now().max(now));
                    left -= 1;
                }
                // A packet has moved the deadline, and that one has expired too.
                Some(at) if at <= now => self.postpone(conn, now),
                _ => {}
            }
        }
    }

    fn fire_one(&mut self, conn: Arc<SharedConnection>, now: Time) {
        if SharedConnection::touch(&mut conn.fire(now)) {
            self.state.touched.push_back(conn);
        }
    }
}

/// Returns how much a batch counts toward [`DATAGRAMS_PER_ITERATION`].
#[inline(always)]
fn datagram_count(batch: &RecvBatch) -> usize {
    match batch.stride.clamp(1, DATAGRAM_BYTES) {
        unit if batch.len <= unit => 1,
        unit => batch.len.div_ceil(unit),
    }
}

/// Whether the socket may still have datagrams after this receive error. That is so after an
/// interrupt, or an ICMP error about a sent packet.
fn is_transient(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::Interrupted || is_icmp_error(error)
}

#[cfg(test)]
mod tests;
