//! One iteration of the event loop: wait, receive, fire timers, flush connections and retry sends.
//!
//! The holder of the driver lock runs it, which is a thread or a tokio task. An iteration stops
//! receiving after [`DATAGRAMS_PER_ITERATION`] datagrams, so that timers and senders are not
//! starved. The loop does not sleep until it has received the rest.

mod behind;
mod direct;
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

use aqueduct_proto::connection::Eviction;
use aqueduct_proto::drive::{Handshakes, Received};
use aqueduct_proto::time::Time;

pub(crate) use self::direct::DirectWait;
use self::routes::{Routes, Via};
use super::connection::{SharedConnection, Udp};
use super::context::WAKER;
use super::context::mailbox::Command;
use super::context::route_watch::ROUTE_WATCH;
use super::reader::{Inbound, Poller, Reader, Waits, datagram_count};
use super::shard::loop_state::{LoopState, Pending, Postponed, ReadySockets, Work};
use super::shard::{Shard, ShardState};
use super::sys::clock;
use super::sys::socket::{Remaining, is_icmp_error};

/// The most datagrams that one iteration receives, including empty and malformed ones. The GRO
/// batches of the call that reaches the limit are still processed whole.
const DATAGRAMS_PER_ITERATION: usize = 64;
/// An iteration stops receiving once this many connections have packets. Their applications can
/// then respond within the shortest ACK delay, so the responses carry the ACKs.
pub(crate) const CONNECTIONS_PER_ITERATION: usize = 32;
/// The most deadlines that one iteration fires. Without a bound, an overloaded loop would send
/// probes instead of reading the ACKs that make them unnecessary.
const DEADLINES_PER_ITERATION: usize = 64;

/// Whether the event loop continues after an iteration.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Flow {
    Continue,
    Stop,
}

/// What an iteration does if it has no work left from the last one.
#[derive(Debug)]
pub(crate) enum Idle<'w> {
    /// It busy-polls as this history suggests, and then sleeps until an event or a deadline.
    Sleep(&'w mut Waits),
    /// It only collects the pending events, because a reactor does the waiting.
    #[cfg(any(test, all(feature = "tokio", target_os = "linux")))]
    Poll,
}

/// The event loop of a shard, as run by the holder of its driver lock. A thread with a direct
/// reader runs only the steps in [`direct`], with a state of its own.
pub(crate) struct EventLoop<'a> {
    shard: &'a Arc<Shard>,
    poller: &'a mut Poller,
    inbound: &'a mut Inbound,
    ready: &'a mut ReadySockets,
    postponed: &'a mut Postponed,
    pending: &'a mut Pending,
}

impl<'a> EventLoop<'a> {
    pub(crate) fn new(shard: &'a Arc<Shard>, state: &'a mut LoopState) -> Self {
        let (reader, work) = state.parts();
        EventLoop::with(shard, reader, work)
    }

    pub(crate) fn with(shard: &'a Arc<Shard>, reader: &'a mut Reader, work: &'a mut Work) -> Self {
        let ((poller, inbound), (ready, postponed, pending)) = (reader.parts(), work.parts());
        EventLoop {
            shard,
            poller,
            inbound,
            ready,
            postponed,
            pending,
        }
    }

    /// Returns whether another iteration must run without waiting for an event, because the last one
    /// left work undone or did not collect all events.
    #[cfg(all(feature = "tokio", target_os = "linux"))]
    pub(crate) fn has_more(&self) -> bool {
        !self.is_idle() || self.poller.is_full() || self.ready.has_skipped_poll()
    }

    /// Returns how many connections the loop has flushed. The number wraps around.
    #[cfg(all(feature = "tokio", target_os = "linux"))]
    pub(crate) fn flushes(&self) -> usize {
        self.pending.flushes()
    }

    fn is_idle(&self) -> bool {
        let has_read = self.ready.is_empty() && !self.ready.has_errors();
        has_read && self.postponed.is_empty() && self.pending.flush_list().is_empty()
    }

    /// Returns whether sockets are known to be readable, or the last poll did not collect all events.
    fn has_unread(&self) -> bool {
        !self.ready.is_empty() || self.poller.is_full()
    }

    /// Runs one iteration.
    ///
    /// The clock is read after the wait, after each received batch, and before firing a timer that
    /// a packet from the peer could cancel.
    pub(crate) fn iterate(&mut self, idle: Idle<'_>) -> Flow {
        self.guard(|it| it.try_iterate(idle)).unwrap_or(Flow::Stop)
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
        aqueduct_proto::log!(WARN, %error, "event loop failed; closing its connections");
        None
    }

    fn try_iterate(&mut self, idle: Idle<'_>) -> io::Result<Flow> {
        if self.ready.skip_poll() {
            let now = clock::now();
            if self.receive(now) > 0 {
                return Ok(self.finish(now));
            }
        }
        self.ready.on_poll();
        self.wait(idle)?;
        Ok(self.serve(clock::now()))
    }

    /// Runs the steps of an iteration that follow the wait.
    fn serve(&mut self, now: Time) -> Flow {
        self.dispatch_events();
        self.receive(now);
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
        if self.pending.has_sockets() {
            self.send(now);
        }
        flow
    }

    /// Adds each socket that reported an event to the lists for reading, writing and errors.
    fn dispatch_events(&mut self) {
        if self.poller.events().is_empty() {
            return;
        }
        if self
            .poller
            .events()
            .iter()
            .any(|it| it.token() == ROUTE_WATCH)
        {
            self.check_routes();
            self.shard.schedule_housekeeping(&self.shard.lock());
        }
        self.serve_links();
        let state = self.shard.lock();
        for event in self
            .poller
            .events()
            .iter()
            .filter(|event| event.token() != WAKER)
        {
            let Some(udp) = state.udp(event.token()) else {
                continue;
            };
            self.ready.add(udp);
            if event.is_writable() {
                self.pending.on_writable(udp.clone());
            }
            if event.is_error() {
                self.ready.on_error(udp.clone());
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
                Command::CloseDedicated(token) => self.close_dedicated(token),
                Command::Stop => flow = Flow::Stop,
                Command::ForwardedPacket(packet) => self.handle_forwarded(&packet),
                Command::Link(link) => self.adopt_link(link),
                #[cfg(test)]
                Command::Panic => panic!("injected by a test"),
                #[cfg(all(test, target_os = "linux", not(feature = "_portable")))]
                Command::Pause(barrier) => _ = (barrier.wait(), barrier.wait()),
            }
        }
        flow
    }

    /// Receives from the ready sockets round-robin, until all are empty or an iteration's limit is
    /// reached. Returns the number of datagrams.
    fn receive(&mut self, now: Time) -> usize {
        if self.ready.has_errors() {
            for udp in self.ready.take_with_errors() {
                if self.receive_errors(&udp, now) {
                    self.ready.on_error(udp);
                }
            }
        }
        let (mut datagrams, touched) = (0, self.pending.flush_list().len());
        while datagrams < DATAGRAMS_PER_ITERATION {
            let Some((udp, ahead)) = self.ready.next() else {
                break;
            };
            if let Some(queue) = ahead {
                self.ready.requeue(udp);
                return datagrams + self.receive_ahead(queue, now);
            }
            match self.receive_once(&udp, DATAGRAMS_PER_ITERATION - datagrams, now) {
                Ok((count, remaining)) => {
                    datagrams += count;
                    udp.add_received(count);
                    match remaining {
                        Remaining::Nothing => self.ready.on_empty(&udp),
                        Remaining::Unknown => self.ready.requeue(udp),
                    }
                    if self.pending.flush_list().len() >= touched + CONNECTIONS_PER_ITERATION {
                        break;
                    }
                }
                Err(error) => {
                    self.ready.on_empty(&udp);
                    if error.kind() != io::ErrorKind::WouldBlock {
                        // Datagrams may still be queued. Register the socket again, because
                        // otherwise no event would report them.
                        udp.watch_writable(&self.shard.context.registry);
                    }
                }
            }
        }
        if self.pending.flush_list().len() >= touched + behind::CONNECTIONS_MIN {
            self.ready.start_reading_ahead();
        }
        if !self.ready.end_round() && datagrams >= DATAGRAMS_PER_ITERATION {
            self.count_bulk_senders(now);
        }
        datagrams
    }

    /// Makes one receive call for at most `most` datagrams, and delivers them. Returns how much that
    /// counts toward [`DATAGRAMS_PER_ITERATION`], and what is left in the socket.
    #[inline(always)]
    fn receive_once(
        &mut self,
        udp: &Arc<Udp>,
        most: usize,
        now: Time,
    ) -> io::Result<(usize, Remaining)> {
        let _order = udp.keep_order();
        match self.inbound.receive(udp, most) {
            Ok(remaining) => {
                // Read the clock again. If the thread was preempted, the batch may have arrived
                // after `now`, and the stale time would give an RTT sample below the true RTT.
                let now = clock::now().max(now);
                let (shared, via) = match udp.shared() {
                    Some(shared) => (shared, Via::Dedicated(udp)),
                    None => (udp, Via::Socket),
                };
                Ok((self.deliver(shared, via, now), remaining))
            }
            Err(error) if is_transient(&error) => {
                self.receive_errors(udp, now);
                Ok((1, Remaining::Unknown))
            }
            Err(_) if self.receive_on_secondary(udp, now) => Ok((1, Remaining::Unknown)),
            Err(error) => Err(error),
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
            pending: self.pending,
        };
        self.inbound.for_each(
            #[inline(always)]
            |batch, receiver| {
                if batch.truncated {
                    routes.state.endpoint.on_truncated();
                    count += 1;
                } else {
                    let buffer = receiver.buffer(batch.len);
                    routes.deliver(&mut Received::new(buffer, batch.stride, &batch.meta));
                    count += datagram_count(batch);
                }
            },
        );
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
            let peer = conn.peer;
            aqueduct_proto::log!(WARN, %peer, ?now, "aborted a stalled connection: the endpoint's memory budget is exhausted");
        }
        if SharedConnection::touch(&mut held) {
            self.pending.flush_later(conn.clone());
        }
    }

    /// Fires the expired deadlines of connections, then runs the shard's housekeeping if it is due.
    fn fire(&mut self, now: Time) -> Flow {
        if !self.postponed.is_empty() {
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
                Some(conn) if conn.is_overdue(now) => self.postponed.add(conn, now, self.ready),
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
        self.pending.add_retries(self.shard.run_housekeeping(now));
        if self.shard.check_finished() {
            Flow::Stop
        } else {
            Flow::Continue
        }
    }

    /// Fires the postponed timers whose sockets have been read. A loop that is behind with reading
    /// fires only one, because probes would add to its load.
    fn fire_overdue(&mut self, now: Time) {
        let mut left = if self.has_unread() {
            1
        } else {
            DEADLINES_PER_ITERATION
        };
        while left > 0 {
            let Some((conn, since)) = self.postponed.pop_read(self.ready) else {
                break;
            };
            if conn.has_tcp {
                self.read_links_of(&conn);
            }
            self.read_dedicated_of(&conn, now);
            let deadline = conn.lock().deadline;
            match deadline {
                Some(at) if at <= since => {
                    self.fire_one(conn, clock::now().max(now));
                    left -= 1;
                }
                // A packet has moved the deadline, and that one has expired too.
                Some(at) if at <= now => self.postponed.add(conn, now, self.ready),
                _ => {}
            }
        }
    }

    fn fire_one(&mut self, conn: Arc<SharedConnection>, now: Time) {
        if SharedConnection::touch(&mut conn.fire(now)) {
            self.pending.flush_later(conn);
        }
    }
}

/// Whether the socket may still have datagrams after this receive error. That is so after an
/// interrupt, or an ICMP error about a sent packet.
fn is_transient(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::Interrupted || is_icmp_error(error)
}

#[cfg(test)]
mod tests;
