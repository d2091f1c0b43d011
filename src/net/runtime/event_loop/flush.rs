//! The last steps of an iteration: flush connections, and retry sends that met backpressure.

use std::sync::Arc;

use aqueduct_proto::time::Time;

use super::EventLoop;
use crate::runtime::connection::{ConnectionState, SharedConnection, Udp};
use crate::runtime::sys::{MutexGuard, clock};

/// The bytes that one connection may send before the next one is served. It is the size of a full
/// batch, so that fair scheduling does not split batches.
pub(super) const QUANTUM: usize = 64 << 10;

/// The clock is read again after this many connections have been flushed. A stale send time would
/// inflate the RTT, and could expire a probe timeout at once.
const FLUSHES_PER_CLOCK_READING: usize = 16;

impl EventLoop<'_> {
    /// Flushes the connections on the flush list. If there are several, each sends [`QUANTUM`]
    /// bytes on average. Those with more to send stay on the list, and the next iteration does not
    /// sleep.
    pub(super) fn flush(&mut self, mut now: Time) {
        let quantum = if self.pending.flush_list().len() > 1 {
            QUANTUM
        } else {
            usize::MAX
        };
        for count in 1..=self.pending.flush_list().len() {
            if count % FLUSHES_PER_CLOCK_READING == 0 {
                now = now.max(clock::now());
            }
            let Some(conn) = self.pending.next_to_flush() else {
                return;
            };
            let mut state = conn.lock();
            if state.can_defer_flush() {
                continue;
            }
            let now = state.now(now);
            if self.shard.flush(&conn, state, now, quantum) {
                self.pending.flush_later(conn);
            }
        }
    }

    /// Wakes the waiters in `accept`, once per iteration rather than once per connection. A thread
    /// that was woken for each connection would preempt the loop while the loop holds the shard's
    /// lock. That thread would then block again, because its client's request would still be in the
    /// socket.
    pub(super) fn wake_acceptors(&mut self) {
        let admitted = self.pending.take_admitted();
        if admitted == 0 {
            return;
        }
        let backlog = self.shard.lock().backlog.clone();
        if let Some(backlog) = backlog {
            self.shard.fit_sockets_to_connections();
            backlog.wake_acceptors(admitted);
        }
    }

    /// Retries packets that a full socket or device queue refused, and resumes their connections.
    pub(super) fn send(&mut self, now: Time) {
        for udp in self.pending.take_writable() {
            self.flush_socket(&udp, now);
        }
        for udp in self.pending.take_retries() {
            if udp.take_reserve_request() {
                self.shard.open_reserve();
            }
            let freed = if udp.is_congested() {
                udp.retry(now)
            } else {
                Vec::new()
            };
            self.flush_socket(&udp, now);
            for conn in freed {
                self.resume(&conn, conn.end_backpressure(), now);
            }
        }
    }

    fn flush_socket(&mut self, udp: &Arc<Udp>, now: Time) {
        let mut waiting = None;
        if udp.is_stalled() {
            waiting = udp.flush(now);
            udp.watch_writable(&self.shard.context.registry);
        }
        if udp.has_queued_packets() {
            let mut state = self.shard.lock();
            let now = state.now(now);
            self.shard.on_stall(&mut state, now, udp);
            self.shard.schedule_housekeeping(&state);
        }
        let mut waiting = waiting.unwrap_or_default().into_iter();
        while !udp.is_stalled() {
            let Some(conn) = waiting.next() else { return };
            self.resume(&conn, conn.unpark(), now);
        }
        udp.park_again(waiting.collect());
    }

    /// Lets a connection send up to [`QUANTUM`] bytes after backpressure. If it has more, it goes
    /// behind the other waiting connections.
    fn resume(
        &mut self,
        conn: &Arc<SharedConnection>,
        mut state: MutexGuard<'_, ConnectionState>,
        now: Time,
    ) {
        let now = state.now(now);
        if self.shard.flush(conn, state, now, QUANTUM) {
            self.pending.flush_later(conn.clone());
        }
    }
}
