//! The datagrams that wait for a host's process, because it is paused or busy.

use std::collections::VecDeque;

use aqueduct_proto::limits::SLAB_BYTES;
use aqueduct_proto::time::Time;

use super::datagram::Datagram;

/// The most datagrams that a process reads ahead.
const READ_AHEAD_MAX: usize = 10_000;

/// A host's socket buffer, and what its process has read from there but not yet handled.
#[derive(Debug)]
pub(super) struct Inbox {
    datagrams: VecDeque<Datagram>,
    /// How many of the first datagrams have left the socket, and the bytes of the others.
    read_ahead: usize,
    bytes: usize,
    pub(super) bytes_max: usize,
    /// The bytes of the buffer that each datagram takes beyond its length.
    pub(super) overhead: usize,
    taken: usize,
    overflowed_at: Option<Time>,
}

impl Inbox {
    pub(super) fn new() -> Self {
        Inbox {
            datagrams: VecDeque::new(),
            read_ahead: 0,
            bytes: 0,
            bytes_max: 8 << 20,
            overhead: 0,
            taken: 0,
            overflowed_at: None,
        }
    }

    /// Queues a datagram, or drops it if the buffer is full.
    pub(super) fn push(&mut self, now: Time, datagram: Datagram) {
        let overhead = self.overhead * (self.datagrams.len() - self.read_ahead + 1);
        if self.bytes + datagram.bytes.len() + overhead > self.bytes_max {
            self.overflowed_at = Some(now);
            return;
        }
        self.bytes += datagram.bytes.len();
        self.datagrams.push_back(datagram);
    }

    /// Empties the socket, as the runtime does when it is behind.
    pub(super) fn read_ahead(&mut self) {
        if self.datagrams.len() <= READ_AHEAD_MAX {
            (self.read_ahead, self.bytes) = (self.datagrams.len(), 0);
        }
    }

    /// Takes the next datagram with those that GRO would join to it, up to `most` in all.
    pub(super) fn take_batch(&mut self, most: usize) -> Vec<Datagram> {
        let Some(first) = self.datagrams.front() else {
            return Vec::new();
        };
        let shape = |it: &Datagram| (it.from, it.to, it.ecn, it.bytes.len());
        let most = most.min(SLAB_BYTES / first.bytes.len().max(1));
        let same = self
            .datagrams
            .iter()
            .take(most)
            .take_while(|it| shape(it) == shape(first));
        let count = same.count();
        self.bytes -= count.saturating_sub(self.read_ahead) * first.bytes.len();
        self.read_ahead = self.read_ahead.saturating_sub(count);
        self.taken += count;
        self.datagrams.drain(..count).collect()
    }

    /// Returns how many datagrams have been taken so far.
    pub(super) fn taken(&self) -> usize {
        self.taken
    }

    /// Returns what [`Inbox::taken`] will be once all waiting datagrams are taken.
    pub(super) fn end(&self) -> usize {
        self.taken + self.datagrams.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.end() == self.taken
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
