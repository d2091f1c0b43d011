//! Waiting until a shard has no connections.

#[cfg(feature = "tokio")]
use std::task::{Context, Poll};

use aqueduct_proto::time::Time;

use super::Shard;
#[cfg(feature = "tokio")]
use crate::runtime::sys::clock;
#[cfg(feature = "tokio")]
use crate::runtime::waiters::tasks::WakerSlot;

impl Shard {
    /// Waits until no connection is left. Returns false if `deadline` comes first.
    pub(crate) fn wait_idle(&self, deadline: Option<Time>) -> bool {
        if self.is_inherited() {
            return false;
        }
        let mut state = self.lock();
        while state.live > 0 {
            let (again, in_time) = self.idle.wait(state, deadline);
            state = again;
            if !in_time {
                return state.live == 0;
            }
        }
        true
    }

    /// Waits like [`Shard::wait_idle`], but asynchronously. It uses the shard's timer, not tokio's.
    #[cfg(feature = "tokio")]
    pub(crate) async fn until_idle(&self, deadline: Time) -> bool {
        struct Registration<'s>(&'s Shard, WakerSlot);

        impl Drop for Registration<'_> {
            fn drop(&mut self) {
                self.0.idle.tasks.leave(&self.1);
            }
        }

        let registration = Registration(self, WakerSlot::default());
        let poll = |cx: &mut Context<'_>| {
            let mut state = self.lock();
            if state.live == 0 || clock::now() >= deadline {
                return Poll::Ready(state.live == 0);
            }
            let replaced = self.idle.tasks.enter(&registration.1, cx.waker());
            state.wake_idle_at = Some(state.wake_idle_at.map_or(deadline, |at| at.min(deadline)));
            self.schedule_housekeeping(&state);
            drop(state);
            drop(replaced);
            Poll::Pending
        };
        !self.is_inherited() && std::future::poll_fn(poll).await
    }
}
