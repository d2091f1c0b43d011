//! The datagrams that wait for a host's process, because it is paused or busy.

use std::collections::VecDeque;

use aqueduct_proto::internal::HostQueue;
use aqueduct_proto::limits::SLAB_BYTES;
use aqueduct_proto::time::Time;

use super::datagram::Datagram;

/// The most datagrams that a process reads ahead.
const READ_AHEAD_MAX: usize = 10_000;

/// A host's socket buffer, and what its process has read from there but not yet handled.
#[derive(Debug)]
pub(super) struct Inbox {
    read_ahead: HostQueue<Datagram>,
    /// The datagrams that are still in the socket, and their bytes.
    socket: VecDeque<Datagram>,
    bytes: usize,
    pub(super) bytes_max: usize,
    /// The bytes of the buffer that each datagram takes beyond its length.
    pub(super) overhead: usize,
    arrived: usize,
    overflowed_at: Option<Time>,
}

impl Inbox {
    pub(super) fn new() -> Self {
        Inbox {
            read_ahead: HostQueue::default(),
            socket: VecDeque::new(),
            bytes: 0,
            bytes_max: 8 << 20,
            overhead: 0,
            arrived: 0,
            overflowed_at: None,
        }
    }

    /// Queues a datagram, or drops it if the buffer is full.
    pub(super) fn push(&mut self, now: Time, datagram: Datagram) {
        let overhead = self.overhead * (self.socket.len() + 1);
        if self.bytes + datagram.bytes.len() + overhead > self.bytes_max {
            self.overflowed_at = Some(now);
            return;
        }
        self.bytes += datagram.bytes.len();
        self.arrived += 1;
        self.socket.push_back(datagram);
    }

    /// Starts an iteration by emptying the socket, as the runtime does when it is behind.
    pub(super) fn read_ahead(&mut self) {
        self.read_ahead.end_iteration();
        if self.read_ahead.len() + self.socket.len() <= READ_AHEAD_MAX {
            self.bytes = 0;
            for datagram in self.socket.drain(..) {
                self.read_ahead.push(datagram.from.ip(), datagram);
            }
        }
    }

    /// Takes the next datagram with those that GRO would join to it, up to `most` in all.
    pub(super) fn take_batch(&mut self, most: usize) -> Vec<Datagram> {
        let Some(first) = self.peek() else {
            return Vec::new();
        };
        let shape = |it: &Datagram| (it.from, it.to, it.ecn, it.bytes.len());
        let (most, first) = (
            most.min(SLAB_BYTES / first.bytes.len().max(1)),
            shape(first),
        );
        let next = || {
            self.peek().filter(|it| shape(it) == first)?;
            self.pop()
        };
        std::iter::from_fn(next).take(most).collect()
    }

    fn peek(&self) -> Option<&Datagram> {
        self.read_ahead.peek().or(self.socket.front())
    }

    fn pop(&mut self) -> Option<Datagram> {
        self.read_ahead.pop().or_else(|| {
            let datagram = self.socket.pop_front()?;
            self.bytes -= datagram.bytes.len();
            Some(datagram)
        })
    }

    /// Returns how many datagrams arrived before the oldest waiting one.
    pub(super) fn taken(&self) -> usize {
        self.arrived - self.read_ahead.len() - self.socket.len()
    }

    /// Returns what [`Inbox::taken`] will be once all waiting datagrams are taken.
    pub(super) fn end(&self) -> usize {
        self.arrived
    }

    pub(super) fn is_empty(&self) -> bool {
        self.end() == self.taken()
    }

    pub(super) fn overflowed_at(&self) -> Option<Time> {
        self.overflowed_at
    }

    /// Returns the inbox of a new process on the same host.
    pub(super) fn reopened(&self) -> Self {
        Inbox {
            bytes_max: self.bytes_max,
            overhead: self.overhead,
            ..Inbox::new()
        }
    }
}
