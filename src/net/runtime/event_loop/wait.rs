//! The first step of a turn: look again and again for as long as that pays, then sleep until an event or a deadline.

use std::io;
use std::time::Duration;

use aqueduct_proto::time::Time;

use super::super::{clock, platform};
use super::{DATAGRAMS_PER_TURN, Patience, Turns, Wish};

/// While a thread looks again and again, every so many looks are for all events, the others for one socket alone.
const LOOKS_PER_ASKING: u32 = 8;

impl Turns {
    /// Waits until a socket, a deadline or another thread wants something; how many datagrams it received meanwhile.
    pub(super) fn wait(&mut self, patience: &mut Patience) -> io::Result<usize> {
        let is_idle = self.ready.is_empty() && self.erring.is_empty() && self.touched.is_empty();
        let polled = if is_idle {
            let until = self.shard.timers().sleep();
            let polled = self.sleep(until, patience);
            self.shard.timers().awake();
            polled
        } else {
            self.look().map(|()| 0)
        };
        match polled {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {
                self.events.clear();
                Ok(0)
            }
            polled => polled,
        }
    }

    /// Looks until `patience` is at its end, then sleeps until there are events, or until `deadline`; how many
    /// datagrams it received meanwhile.
    fn sleep(&mut self, deadline: Option<Time>, patience: &mut Patience) -> io::Result<usize> {
        let until = [deadline, patience.limit].into_iter().flatten().min();
        let spin_until = patience.spin_until.min(until.unwrap_or(Time::MAX));
        let mut now = clock::now();
        // Those of the wait before were seen to: they are no reason to end this one.
        self.events.clear();
        if now < spin_until {
            self.aim(patience.wish);
        }
        for look in 1.. {
            if now >= spin_until {
                break;
            }
            if self.courtesy.is_due(now, look) {
                now = self.give_way(now);
            }
            let received = self.spin(now, look, patience.wish)?;
            if received > 0 || !self.events.is_empty() {
                return Ok(received);
            }
            now = clock::now();
        }
        if now < patience.spin_until && patience.limit.is_none_or(|limit| now < limit) {
            // A deadline ends the look, and not the patience: the thread goes on after it, and has not slept.
            self.look()?;
            return Ok(0);
        }
        patience.slept = true;
        let unwatched = until.filter(|until| !self.alarm.set(now, *until));
        let timeout = unwatched.map(|until| until - now);
        self.poll.poll(&mut self.events, timeout)?;
        Ok(0)
    }

    /// Has the socket asked first from which the thread waits for something.
    fn aim(&mut self, wish: Wish) {
        let Wish::Packet(handle) = wish else { return };
        let state = self.shard.lock();
        if let Some(cell) = state.cell(handle) {
            self.hot = Some(cell.port.clone());
        }
    }

    /// Looks once: for events, or for datagrams at the socket that had some last; how many it received.
    fn spin(&mut self, now: Time, look: u32, wish: Wish) -> io::Result<usize> {
        let hot = self.hot.clone();
        if let Some(hot) = hot.filter(|_| look % LOOKS_PER_ASKING != 0) {
            self.heat(&hot);
            return Ok(self.receive(now, DATAGRAMS_PER_TURN, wish));
        }
        self.look()?;
        Ok(0)
    }

    /// Lets other threads run that want this processor; the time after it.
    fn give_way(&mut self, now: Time) -> Time {
        platform::yield_now();
        let back = clock::now();
        self.courtesy.on_yield(now, back);
        back
    }

    /// Takes the events that are there.
    fn look(&mut self) -> io::Result<()> {
        self.poll.poll(&mut self.events, Some(Duration::ZERO))
    }

    /// Has the next deadline reported as an event, to a runtime's reactor; false if another turn must follow at once.
    #[cfg(all(feature = "tokio", target_os = "linux"))]
    pub(crate) fn set_alarm(&mut self) -> bool {
        let until = self.shard.timers().sleep();
        until.is_none_or(|until| self.alarm.set(clock::now(), until))
    }
}
