//! Assigns sequence numbers to a session's commands, and limits how many are outstanding.
//!
//! The cluster caches each response until the client acknowledges it. A sequence number is
//! therefore released however its command ends, even by cancellation. A new command waits while it
//! would be too far ahead of the oldest outstanding one.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

/// The maximum span of sequence numbers from the oldest outstanding command to the newest. It is
/// below the number of responses that a session caches by default.
const WINDOW: u64 = 200;

#[derive(Debug, Default)]
pub(super) struct SequenceWindow {
    state: Mutex<State>,
    freed: Notify,
}

#[derive(Debug, Default)]
struct State {
    last: u64,
    open: BTreeSet<u64>,
}

/// The sequence number of one command. Dropping it lets the cluster discard the response.
#[derive(Debug)]
pub(super) struct Ticket {
    window: Arc<SequenceWindow>,
    pub(super) seq: u64,
    /// All commands below this number have completed or were cancelled.
    pub(super) ack_below: u64,
}

impl SequenceWindow {
    /// Returns the next sequence number, waiting while the window is full.
    pub(super) async fn take(self: &Arc<Self>) -> Ticket {
        loop {
            let freed = self.freed.notified();
            if let Some(ticket) = self.try_take() {
                return ticket;
            }
            freed.await;
        }
    }

    fn try_take(self: &Arc<Self>) -> Option<Ticket> {
        let mut state = self.lock();
        let seq = state.last + 1;
        let ack_below = state.open.first().copied().unwrap_or(seq);
        if seq >= ack_below + WINDOW {
            return None;
        }
        state.last = seq;
        state.open.insert(seq);
        Some(Ticket {
            window: Arc::clone(self),
            seq,
            ack_below,
        })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.window.lock().open.remove(&self.seq);
        self.window.freed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropping_a_ticket_advances_the_acknowledgement() {
        let window = Arc::new(SequenceWindow::default());
        let take = || window.try_take().expect("the window is not full");
        let (first, second) = (take(), take());
        assert_eq!((first.seq, second.seq, second.ack_below), (1, 2, 1));
        drop(second);
        assert_eq!(take().ack_below, 1, "the first is still open");
        drop(first);
        assert_eq!(take().ack_below, 4);
    }

    #[test]
    fn oldest_outstanding_command_limits_the_window() {
        let window = Arc::new(SequenceWindow::default());
        let oldest = window.try_take().expect("the window is not full");
        while window.try_take().is_some() {}
        assert_eq!(window.lock().last, WINDOW);
        drop(oldest);
        assert!(window.try_take().is_some());
    }
}
