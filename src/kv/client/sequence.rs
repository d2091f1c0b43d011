//! Assigns sequence numbers to a session's commands, and limits how many are outstanding.
//!
//! The cluster caches each response until the client acknowledges it. The client therefore releases
//! a sequence number for acknowledgement whenever its command ends, even by cancellation. A new
//! command waits while its number would be too far ahead of the oldest outstanding number.
//!
//! The cache is also limited in bytes, and the size of a response is not known in advance. A command
//! that the cluster refuses for that reason is repeated with at most half the span, and finally alone.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aqueduct_rpc::msg::{IdemKey, Sequencer};
use tokio::sync::Notify;

use crate::answer::Answer;
use crate::limits::Limits;

/// The maximum span of sequence numbers from the oldest outstanding command to the newest. It is
/// below the number of responses that a session caches by default.
pub(super) const WINDOW: u32 = 200;

/// A session's [`Sequencer`], with a limit on the span of outstanding sequence numbers.
#[derive(Debug)]
pub(super) struct SequenceWindow {
    state: Mutex<State>,
    /// The first waiting command holds this, so that later ones cannot pass it.
    queue: tokio::sync::Mutex<()>,
    freed: Notify,
}

#[derive(Debug)]
struct State {
    sequencer: Sequencer,
    /// The idempotency key (session ID and sequence number) of the most recent command.
    newest: Option<IdemKey>,
    /// The current limit on the span, from 1 to [`WINDOW`].
    span: u32,
    /// The number of commands that the cluster has responded to.
    responses: u64,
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
            span: WINDOW,
            responses: 0,
        };
        SequenceWindow {
            state: Mutex::new(state),
            queue: tokio::sync::Mutex::default(),
            freed: Notify::new(),
        }
    }

    /// Lowers the span to at most `span`, and returns the next sequence number once it fits. Returns
    /// `None` if the cluster has responded to no command for a whole `timeout` of this wait.
    pub(super) async fn take(self: &Arc<Self>, span: u32, timeout: Duration) -> Option<Ticket> {
        let mut taking = std::pin::pin!(async {
            let _first = self.queue.lock().await;
            loop {
                let freed = self.freed.notified();
                if let Some(ticket) = self.try_take(span) {
                    return ticket;
                }
                freed.await;
            }
        });
        loop {
            let responses = self.lock().responses;
            match tokio::time::timeout(timeout, &mut taking).await {
                Err(_) if self.lock().responses != responses => {}
                taken => return taken.ok(),
            }
        }
    }

    fn try_take(self: &Arc<Self>, span: u32) -> Option<Ticket> {
        let mut state = self.lock();
        state.span = state.span.min(span);
        if let Some(newest) = &state.newest {
            let seq = newest.seq + 1;
            // The `ack_below` of a retry key is the sequence number of the oldest outstanding
            // command, or its own if there is none.
            let oldest = state.sequencer.retry_key(&IdemKey { seq, ..*newest });
            if seq >= oldest.ack_below + u64::from(state.span) {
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

impl Ticket {
    /// Ends a command that was refused because the cache is full. Returns the span for its retry.
    pub(super) fn on_full(self) -> u32 {
        self.window.lock().responses += 1;
        let ahead = self.key.seq - self.key.ack_below;
        u32::try_from(ahead / 2).unwrap_or(WINDOW).max(1)
    }

    /// Ends a command, and widens the span if more responses of this size fit the default cache.
    pub(super) fn on_answer(self, answer: &Answer) {
        let fitting = u32::try_from(Limits::default().session_bytes / answer.cost());
        let mut state = self.window.lock();
        state.responses += 1;
        state.span += u32::from(state.span < fitting.unwrap_or(WINDOW).min(WINDOW));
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
        let take = || window.try_take(WINDOW).expect("the window is not full");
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
        let oldest = window.try_take(WINDOW).expect("the window is not full");
        while window.try_take(WINDOW).is_some() {}
        assert_eq!(window.lock().newest.map(|key| key.seq), Some(WINDOW.into()));
        drop(oldest);
        assert!(window.try_take(WINDOW).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn wait_for_a_narrow_span_ends_only_if_the_cluster_is_silent() {
        const TIMEOUT: Duration = Duration::from_secs(10);
        let window = Arc::new(SequenceWindow::new(7));
        let take = || window.try_take(WINDOW).expect("the window is not full");
        let earlier = [take(), take(), take()];
        let responding = async {
            for ticket in earlier {
                tokio::time::sleep(TIMEOUT * 3 / 4).await;
                ticket.on_full();
            }
        };
        let (alone, ()) = tokio::join!(window.take(1, TIMEOUT), responding);
        let alone = alone.expect("the cluster responds");
        assert_eq!((alone.key.seq, alone.key.ack_below), (4, 4));
        assert!(window.take(WINDOW, TIMEOUT).await.is_none());

        drop(alone);
        assert!(window.take(1, TIMEOUT).await.is_some());
        for _ in 0..2 * WINDOW {
            take().on_answer(&Answer::Opened);
        }
        assert_eq!(window.lock().span, WINDOW);
    }
}
