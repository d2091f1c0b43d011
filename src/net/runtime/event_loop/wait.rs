//! The first step of an event loop iteration: sleep until an event or a deadline.

use std::io;
use std::time::Duration;

use super::{EventLoop, Idle};
use crate::runtime::sys::clock;

impl EventLoop<'_> {
    /// Collects the pending events. If `idle` allows it and no work is left, it waits for the
    /// first.
    pub(super) fn wait(&mut self, idle: Idle) -> io::Result<()> {
        let timeout = match idle == Idle::Sleep && self.is_idle() {
            true => self.arm_timer(),
            false => Some(Duration::ZERO),
        };
        let polled = self.poller.poll(timeout);
        self.shard.context.timers().awake();
        match polled {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {
                self.poller.clear();
                Ok(())
            }
            polled => polled,
        }
    }

    /// Requests an event for the next deadline. If there will be none, returns the time until then.
    pub(crate) fn arm_timer(&mut self) -> Option<Duration> {
        self.shard.context.timers().sleep(clock::now())
    }
}
