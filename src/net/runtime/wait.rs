//! Waiting for a connection or a listener, from a thread or a task.

mod blocking;
#[cfg(feature = "_tasks")]
mod polling;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use aqueduct_proto::config::BusyPoll;
use aqueduct_proto::time::Time;

use super::driver_lock::{Role, Ticket, WaitTarget};
use super::event_loop::{EventLoop, Flow, WaitOptions};
use super::shard::Shard;
use super::shard::loop_state::LoopState;
use super::sys::clock;

/// A blocked thread, which drives the event loop while it holds the driver lock.
#[derive(Debug)]
pub(crate) struct Waiting<'s> {
    shard: &'s Arc<Shard>,
    ticket: Ticket<LoopState>,
    target: WaitTarget,
    busy_poll: BusyPoll,
    /// Set by the first iteration. Only then may the background thread rely on this thread.
    driving: Option<Driving>,
}

impl<'s> Waiting<'s> {
    pub(crate) fn enter(shard: &'s Arc<Shard>, target: WaitTarget, busy_poll: BusyPoll) -> Self {
        Waiting {
            shard,
            ticket: shard
                .driver_lock
                .enter(target, || shard.context.mailbox.wake()),
            target,
            busy_poll: super::busy_poll::mode(busy_poll),
            driving: None,
        }
    }

    /// Returns true if the thread must sleep until the driver wakes it.
    fn is_follower(&self) -> bool {
        self.ticket.role() == Role::Follower
    }

    /// Acquires the driver lock or, if it is held, runs one iteration that ends by `until`.
    ///
    /// The caller must hold no other lock. An error or panic in the loop ends the shard, which
    /// reports an error to every waiter.
    fn drive(&mut self, until: Option<Time>) {
        let Some(loop_state) = self.ticket.held() else {
            return self.shard.driver_lock.obtain(&mut self.ticket);
        };
        let driving = self.driving.get_or_insert_with(|| {
            Driving::begin(self.target, loop_state.spin.budget(self.busy_poll))
        });
        driving.options.limit = until;
        let mut event_loop = EventLoop::new(self.shard, loop_state);
        match catch_unwind(AssertUnwindSafe(|| {
            event_loop.iterate(&mut driving.options)
        })) {
            Ok(Ok(Flow::Continue)) => self.shard.driver_lock.make_way(&mut self.ticket),
            Ok(Ok(Flow::Stop)) | Err(_) => self.stop(),
            Ok(Err(error)) => {
                tracing::warn!(%error, "event loop failed; closing its connections");
                self.stop();
            }
        }
    }

    fn stop(&mut self) {
        if self.shard.driver_lock.stop(&mut self.ticket) {
            self.shard.end();
        }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if let (Some(loop_state), Some(driving)) = (self.ticket.held(), &self.driving) {
            let waited = clock::now() - driving.began;
            loop_state
                .spin
                .on_wait(driving.budget, waited, driving.options.slept);
            // This flushes other connections, so a panic ends the loop as it does in `drive`.
            let mut event_loop = EventLoop::new(self.shard, loop_state);
            if catch_unwind(AssertUnwindSafe(|| event_loop.leave())).is_err() {
                self.stop();
            }
        }
        let (shard, has_driven) = (self.shard, self.driving.is_some());
        shard.driver_lock.leave(&mut self.ticket, has_driven, || {
            shard.context.mailbox.ring()
        });
    }
}

/// What one lead has been like so far.
#[derive(Debug)]
struct Driving {
    began: Time,
    /// How long it was to look before it slept.
    budget: Duration,
    options: WaitOptions,
}

impl Driving {
    fn begin(target: WaitTarget, budget: Duration) -> Self {
        let began = clock::now();
        let options = WaitOptions {
            target,
            spin_until: began + budget,
            ..WaitOptions::default()
        };
        Driving {
            began,
            budget,
            options,
        }
    }
}
