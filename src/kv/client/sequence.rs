//! Assigns sequence numbers to a session's commands, and limits how many are outstanding.
//!
//! The cluster caches each response until the client acknowledges it. The client therefore releases
//! a sequence number for acknowledgement whenever its command ends, even by cancellation. A new
//! command waits while its number would be too far ahead of the oldest outstanding number.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use aqueduct_rpc::msg::{IdemKey, Sequencer};
use tokio::sync::Notify;

/// The maximum span of sequence numbers from the oldest outstanding command to the newest. It is
/// below the number of responses that a session caches by default.
pub(super) const WINDOW: u32 = 200;

/// A session's [`Sequencer`], with a limit on the span of outstanding sequence numbers.
#[derive(Debug)]
pub(super) struct SequenceWindow {
    state: Mutex<State>,
    freed: Notify,
}

#[derive(Debug)]
struct State {
    sequencer: Sequencer,
    /// The idempotency key (session ID and sequence number) of the most recent command.
    newest: Option<IdemKey>,
}

/// The sequence number of one command. Dropping it lets the cluster discard the response.
#[derive(Debug)]
pub(super) struct Ticket {
    window: Arc<SequenceWindow>,
    pub(super) key: IdemKey,
}

impl SequenceWindow {
    pub(super) fn new(client: u128) -> Self {
        let state = State {
            sequencer: Sequencer::new(client),
            newest: None,
        };
        SequenceWindow {
            state: Mutex::new(state),
            freed: Notify::new(),
        }
    }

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
        if let Some(newest) = &state.newest {
            // The `ack_below` of a retry key is the sequence number of the oldest outstanding
            // command.
            let oldest = state.sequencer.retry_key(newest).ack_below;
            if newest.seq + 1 >= oldest + u64::from(WINDOW) {
                return None;
            }
        }
        let key = state.sequencer.next_key();
        state.newest = Some(key);
        let window = Arc::clone(self);
        Some(Ticket { window, key })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.window.lock().sequencer.on_response(&self.key);
        self.window.freed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequence_number_is_acknowledged_once_earlier_commands_finish() {
        let window = Arc::new(SequenceWindow::new(7));
        let take = || window.try_take().expect("the window is not full");
        let (first, second) = (take(), take());
        assert_eq!(
            (first.key.seq, second.key.seq, second.key.ack_below),
            (1, 2, 1)
        );
        drop(second);
        assert_eq!(take().key.ack_below, 1, "the first is still open");
        drop(first);
        assert_eq!(take().key.ack_below, 4);
    }

    #[test]
    fn full_sequence_window_blocks_until_oldest_command_finishes() {
        let window = Arc::new(SequenceWindow::new(7));
        let oldest = window.try_take().expect("the window is not full");
        while window.try_take().is_some() {}
        assert_eq!(window.lock().newest.map(|key| key.seq), Some(WINDOW.into()));
        drop(oldest);
        assert!(window.try_take().is_some());
    }
}
