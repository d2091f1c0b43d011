//! The steps of an iteration that a thread runs on its stream's direct reader: wait, receive and
//! flush. It needs no driver lock, and leaves timers and commands to the holder of that lock.
//! That holder also closes the dedicated sockets.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use aqueduct_proto::time::Time;

use super::{DATAGRAMS_PER_ITERATION, EventLoop};
use crate::runtime::connection::{SharedConnection, Udp};
use crate::runtime::context::WAKER;
use crate::runtime::context::mailbox::Command;
use crate::runtime::reader::{Wait, Waits};
use crate::runtime::sys::socket::Remaining;
use crate::runtime::sys::{Token, clock};

/// While busy-polling, one poll in this many checks for a wakeup. The others read the socket.
const SPINS_PER_EPOLL: u32 = 8;
/// It yields its CPU before one poll in this many.
const SPINS_PER_YIELD: u32 = 4;

/// A thread's wait in a direct reader.
pub(crate) struct DirectWait<'a> {
    /// The only socket of the poll.
    pub(crate) udp: &'a Arc<Udp>,
    /// Whether the socket may have datagrams that no event will report.
    pub(crate) has_unread: &'a mut bool,
    pub(crate) until: Option<Time>,
    pub(crate) wait: &'a mut Wait,
    pub(crate) waits: &'a mut Waits,
}

impl EventLoop<'_> {
    /// Waits once, and returns the number of datagrams.
    pub(crate) fn serve_direct(&mut self, on: &mut DirectWait<'_>) -> io::Result<usize> {
        let mut count = 0;
        if *on.has_unread {
            (count, *on.has_unread) = self.drain(on.udp, clock::now());
        }
        if count == 0 {
            (count, *on.has_unread) = match self.wait_directly(on) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => (0, false),
                waited => waited?,
            };
        }
        while !self.pending.flush_list().is_empty() {
            self.flush(clock::now());
        }
        self.wake_acceptors();
        Ok(count)
    }

    /// Busy-polls, then sleeps until an event or the limit. Returns the same as [`Self::drain`].
    fn wait_directly(&mut self, on: &mut DirectWait<'_>) -> io::Result<(usize, bool)> {
        let spin_until = on.wait.spin_until().min(on.until.unwrap_or(Time::MAX));
        let mut now = clock::now();
        // The previous wait's events have been handled, and must not end this wait.
        self.poller.clear();
        while self.poller.events().is_empty() {
            if now >= spin_until {
                on.wait.on_sleep();
                self.poller.poll(on.until.map(|until| until - now))?;
                break;
            }
            let attempt;
            (now, attempt) = on.waits.before_poll(on.wait, SPINS_PER_YIELD);
            if attempt % SPINS_PER_EPOLL == 0 {
                self.poller.poll(Some(Duration::ZERO))?;
            } else if let received @ (1.., _) = self.drain(on.udp, now) {
                return Ok(received);
            }
        }
        let is_readable = self.poller.events().iter().any(|it| it.token() != WAKER);
        Ok(match is_readable {
            true => self.drain(on.udp, now),
            false => (0, false),
        })
    }

    /// Reads a connection's dedicated socket, before a timer fires that a packet could cancel.
    pub(super) fn read_dedicated_of(&mut self, conn: &SharedConnection, now: Time) {
        let dedicated = conn.lock().direct.dedicated();
        if let Some(udp) = dedicated {
            self.drain(&udp, now);
        }
    }

    /// Closes a dedicated socket once it is empty. It gets no more datagrams.
    pub(super) fn close_dedicated(&mut self, token: Token) {
        let udp = self.shard.lock().udp(token).cloned();
        let Some(udp) = udp.filter(|it| it.shared().is_some()) else {
            return;
        };
        match self.drain(&udp, clock::now()) {
            (_, true) => (self.shard.context.mailbox).send(Command::CloseDedicated(token)),
            (_, false) => self.shard.close_socket(&udp),
        }
    }

    /// Receives at most an iteration's datagrams from a socket. Returns their number, and whether
    /// the socket may have more.
    fn drain(&mut self, udp: &Arc<Udp>, now: Time) -> (usize, bool) {
        let mut datagrams = 0;
        while datagrams < DATAGRAMS_PER_ITERATION {
            let left = DATAGRAMS_PER_ITERATION - datagrams;
            match self.receive_once(udp, left, now) {
                Ok((count, Remaining::Unknown)) => datagrams += count,
                Ok((count, Remaining::Nothing)) => return (datagrams + count, false),
                Err(_) => return (datagrams, false),
            }
        }
        (datagrams, true)
    }
}
