//! The last steps of a turn: drain, and send.

use std::sync::Arc;

use aqueduct_proto::time::Time;

use super::super::cell::{Cell, CellState};
use super::super::clock;
use super::super::platform::MutexGuard;
use super::super::port::Port;
use super::Turns;

/// Bytes that one connection sends before the next one that wants to send has its turn: a batch, so that fairness
/// breaks none up.
pub(super) const QUANTUM: usize = 64 << 10;

impl Turns {
    /// Sends what the touched connections want to send, and tells their waiters: each in its turn and in the mean
    /// [`QUANTUM`] of each, if there are several. What is left waits for the next turn, which comes without a sleep.
    pub(super) fn drain(&mut self, now: Time) {
        let quantum = if self.touched.len() > 1 {
            QUANTUM
        } else {
            usize::MAX
        };
        for _ in 0..self.touched.len() {
            let Some(cell) = self.touched.pop_front() else {
                return;
            };
            let mut state = cell.lock();
            if state.is_left_to_waiter() {
                continue;
            }
            let now = state.now(now);
            if cell.drain_some(state, now, quantum) {
                self.touched.push_back(cell);
            }
        }
    }

    /// Wakes who accepts. Not at each arrival: he would take the processor from the loop while it holds the shard, and
    /// sleep again for the request that lies next in the socket.
    pub(super) fn announce(&mut self) {
        let admitted = std::mem::take(&mut self.admitted);
        if admitted == 0 {
            return;
        }
        let backlog = self.shard.lock().backlog.clone();
        if let Some(backlog) = backlog {
            backlog.announce(admitted);
        }
    }

    /// Sends what is left of the last turn: nobody may take the next one soon.
    pub(crate) fn leave(&mut self) {
        while !self.touched.is_empty() {
            self.drain(clock::now());
        }
    }

    /// Sends what ports hold, because they or queues below them were full, and lets its connections go on.
    pub(super) fn send(&mut self, now: Time) {
        for port in std::mem::take(&mut self.writable) {
            self.flush(&port, now);
        }
        for port in std::mem::take(&mut self.retries) {
            let freed = if port.is_jammed() {
                port.retry(now)
            } else {
                Vec::new()
            };
            self.flush(&port, now);
            for cell in freed {
                self.go_on(&cell, cell.unjam(), now);
            }
        }
    }

    fn flush(&mut self, port: &Arc<Port>, now: Time) {
        let mut waiting = None;
        if port.is_stalled() {
            waiting = port.flush(now);
            port.watch_writable(&self.shard.registry);
        }
        if port.holds_any() {
            let mut state = self.shard.lock();
            let now = state.now(now);
            self.shard.on_stall(&mut state, now, port);
            self.shard.plan_chores(&state);
        }
        let mut waiting = waiting.unwrap_or_default().into_iter();
        while !port.is_stalled() {
            let Some(cell) = waiting.next() else { return };
            self.go_on(&cell, cell.unpark(), now);
        }
        port.park_again(waiting.collect());
    }

    /// Sends a batch of what a connection had to keep back; the others that wait have their turns before it goes on.
    fn go_on(&mut self, cell: &Arc<Cell>, mut state: MutexGuard<'_, CellState>, now: Time) {
        let now = state.now(now);
        if cell.drain_some(state, now, QUANTUM) {
            self.touched.push_back(cell.clone());
        }
    }
}
