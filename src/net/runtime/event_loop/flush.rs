//! The last steps of a turn: drain, and send.

use std::sync::Arc;

use aqueduct_proto::time::Time;

use super::EventLoop;
use crate::runtime::connection::{ConnectionState, SharedConnection, Udp};
use crate::runtime::sys::{MutexGuard, clock};

/// Bytes that one connection sends before the next one that wants to send has its turn: a batch, so that fairness
/// breaks none up.
pub(super) const QUANTUM: usize = 64 << 10;

/// A stale send time would inflate the RTT, and could expire a probe timeout at once.
const FLUSHES_PER_CLOCK_READING: usize = 16;

impl EventLoop<'_> {
    /// Sends what the touched connections want to send, and tells their waiters: each in its turn and in the mean
    /// [`QUANTUM`] of each, if there are several. What is left waits for the next turn, which comes without a sleep.
    pub(super) fn flush(&mut self, mut now: Time) {
        self.state.served = self.state.served.wrapping_add(self.state.touched.len());
        let quantum = if self.state.touched.len() > 1 {
            QUANTUM
        } else {
            usize::MAX
        };
        for count in 1..=self.state.touched.len() {
            if count % FLUSHES_PER_CLOCK_READING == 0 {
                now = now.max(clock::now());
            }
            let Some(conn) = self.state.touched.pop_front() else {
                return;
            };
            let mut state = conn.lock();
            if state.is_left_to_waiter() {
                continue;
            }
            let now = state.now(now);
            if self.shard.flush(&conn, state, now, quantum) {
                self.state.touched.push_back(conn);
            }
        }
    }

    /// Wakes who accepts. Not at each arrival: he would take the processor from the loop while it holds the shard, and
    /// sleep again for the request that lies next in the socket.
    pub(super) fn announce(&mut self) {
        let admitted = std::mem::take(&mut self.state.admitted);
        if admitted == 0 {
            return;
        }
        let backlog = self.shard.lock().backlog.clone();
        if let Some(backlog) = backlog {
            backlog.announce(admitted);
        }
    }

    /// Sends what is left of the last turn: nobody may take the next one soon.
    pub(crate) fn flush_remaining(&mut self) {
        while !self.state.touched.is_empty() {
            self.flush(clock::now());
        }
    }

    /// Sends what ports hold, because they or queues below them were full, and lets its connections go on.
    pub(super) fn send(&mut self, now: Time) {
        for udp in std::mem::take(&mut self.state.writable) {
            self.flush_socket(&udp, now);
        }
        for udp in std::mem::take(&mut self.state.retries) {
            let freed = if udp.is_congested() {
                udp.retry(now)
            } else {
                Vec::new()
            };
            self.flush_socket(&udp, now);
            for conn in freed {
                self.go_on(&conn, conn.end_backpressure(), now);
            }
        }
    }

    fn flush_socket(&mut self, udp: &Arc<Udp>, now: Time) {
        let mut waiting = None;
        if udp.is_stalled() {
            waiting = udp.flush(now);
            udp.watch_writable(&self.shard.context.registry);
        }
        if udp.holds_any() {
            let mut state = self.shard.lock();
            let now = state.now(now);
            self.shard.on_stall(&mut state, now, udp);
            self.shard.plan_housekeeping(&state);
        }
        let mut waiting = waiting.unwrap_or_default().into_iter();
        while !udp.is_stalled() {
            let Some(conn) = waiting.next() else { return };
            self.go_on(&conn, conn.unpark(), now);
        }
        udp.park_again(waiting.collect());
    }

    /// Sends a batch of what a connection had to keep back; the others that wait have their turns before it goes on.
    fn go_on(
        &mut self,
        conn: &Arc<SharedConnection>,
        mut state: MutexGuard<'_, ConnectionState>,
        now: Time,
    ) {
        let now = state.now(now);
        if self.shard.flush(conn, state, now, QUANTUM) {
            self.state.touched.push_back(conn.clone());
        }
    }
}
