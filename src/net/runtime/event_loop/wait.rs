//! The first step of an event loop iteration: busy-poll for a limited time, then sleep until an
//! event or a deadline.

use std::io;
use std::time::Duration;

use aqueduct_proto::config::BusyPoll;
use aqueduct_proto::time::Time;

use super::{EventLoop, Idle};
use crate::runtime::reader::Waits;
use crate::runtime::sys::clock;

impl EventLoop<'_> {
    /// Collects the pending events. If `idle` allows it and no work is left, it waits for the
    /// first.
    pub(super) fn wait(&mut self, idle: Idle<'_>) -> io::Result<()> {
        let polled = match idle {
            Idle::Sleep(waits) if self.is_idle() => self.sleep(waits),
            _ => self.poller.poll(Some(Duration::ZERO)),
        };
        self.shard.context.timers().awake();
        match polled {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {
                self.poller.clear();
                Ok(())
            }
            polled => polled,
        }
    }

    /// Busy-polls on behalf of the blocked threads, and then sleeps. A short connection never gets
    /// a direct reader, so each of its packets would otherwise have to wake two threads.
    fn sleep(&mut self, waits: &mut Waits) -> io::Result<()> {
        let (mut now, timers) = (clock::now(), self.shard.context.timers());
        let (mode, deadline) = (
            timers.busy_poll(now),
            timers.earliest().unwrap_or(Time::MAX),
        );
        drop(timers);
        if mode != BusyPoll::Off {
            let mut wait = waits.begin(mode, now, 1);
            while now < wait.spin_until().min(deadline) {
                now = waits.before_poll(&mut wait, 1).0;
                self.poller.poll(Some(Duration::ZERO))?;
                if !self.poller.events().is_empty() {
                    waits.end_spin(wait);
                    return Ok(());
                }
            }
            wait.on_sleep();
            waits.end_spin(wait);
        }
        let timeout = self.arm_timer();
        self.poller.poll(timeout)
    }

    /// Requests an event for the next deadline. If there will be none, returns the time until then.
    pub(crate) fn arm_timer(&mut self) -> Option<Duration> {
        self.shard.context.timers().sleep(clock::now())
    }
}
