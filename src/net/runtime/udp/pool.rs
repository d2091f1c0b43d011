//! The open sockets of a shard, and the schedule for closing them.
//!
//! A stream's own socket is never reused for a later stream, because the network would treat both
//! streams as one flow.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;
use std::time::Duration;

use aqueduct_proto::time::Time;

use super::UdpIo;
use crate::runtime::sys::{Registry, Token};

/// The minimum time that a socket stays open after its last connection.
const CLOSE_DELAY: Duration = Duration::from_millis(20);

/// How many times queued packets may postpone a close by [`CLOSE_DELAY`]: one second in all.
const DELAYS_MAX: u8 = 50;

/// A socket's closing time, its index, and how many times the close was postponed.
type Closing = (Time, usize, u8);

/// All sockets of a shard; the one at index `i` has the token `i + 1`.
#[derive(Debug)]
pub(crate) struct SocketPool<W> {
    open: Vec<Option<Arc<UdpIo<W>>>>,
    free: Vec<usize>,
    /// Sockets without connections, which stay open while a peer may still need a reply.
    closing: BinaryHeap<Reverse<Closing>>,
}

impl<W> Default for SocketPool<W> {
    fn default() -> Self {
        SocketPool {
            open: Vec::default(),
            free: Vec::default(),
            closing: BinaryHeap::default(),
        }
    }
}

impl<W> SocketPool<W> {
    /// Reserves a token for a socket that is about to be opened.
    pub(crate) fn reserve(&mut self) -> Token {
        let index = self.free.pop().unwrap_or_else(|| {
            self.open.push(None);
            self.open.len() - 1
        });
        Token(index + 1)
    }

    /// Stores the socket for a reserved token, or frees the token if the socket could not be
    /// opened.
    pub(crate) fn finish_open(&mut self, token: Token, udp: Option<&Arc<UdpIo<W>>>) {
        let index = token.0 - 1;
        match udp {
            Some(udp) => self.open[index] = Some(udp.clone()),
            None => self.free.push(index),
        }
    }

    /// Returns the socket that is registered with this token.
    pub(crate) fn get(&self, token: Token) -> Option<&Arc<UdpIo<W>>> {
        self.open.get(token.0.checked_sub(1)?)?.as_ref()
    }

    /// Returns the socket that was opened first, which in an endpoint's shard is the only one.
    pub(crate) fn first(&self) -> Option<&Arc<UdpIo<W>>> {
        self.open.first()?.as_ref()
    }

    /// Schedules a socket to close after its last connection, whose peer may need a reply until
    /// `time_wait_end`.
    pub(crate) fn retire(&mut self, now: Time, udp: &UdpIo<W>, time_wait_end: Time) {
        let at = time_wait_end.max(now + CLOSE_DELAY).next_millisecond();
        self.closing.push(Reverse((at, udp.token.0 - 1, 0)));
    }

    /// Schedules all sockets to close. No connection may use them now or later.
    pub(crate) fn retire_all(&mut self, at: Time) {
        if self.closing.is_empty() {
            let open = (0..self.open.len()).filter(|index| self.open[*index].is_some());
            self.closing = open.map(|index| Reverse((at, index, 0))).collect();
        }
    }

    /// Undoes [`SocketPool::retire_all`].
    pub(crate) fn cancel_closing(&mut self) {
        self.closing.clear();
    }

    /// Closes the oldest sockets of finished streams until at most `max` remain.
    pub(crate) fn trim(&mut self, registry: &Registry, max: usize) {
        let mut kept = Vec::new();
        while self.closing.len() + kept.len() > max {
            let Some(entry @ Reverse((_, index, _))) = self.closing.pop() else {
                break;
            };
            match &self.open[index] {
                Some(udp) if !udp.single || udp.has_queued_packets() => kept.push(entry),
                _ => self.close_at(registry, index),
            }
        }
        self.closing.extend(kept);
    }

    /// Returns when the next socket is due to close.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.closing.peek().map(|Reverse((at, ..))| *at)
    }

    /// Closes the sockets that are due.
    pub(crate) fn expire(&mut self, now: Time, registry: &Registry) {
        while self
            .closing
            .peek()
            .is_some_and(|Reverse((at, ..))| *at <= now)
        {
            let Some(Reverse((_, index, delays))) = self.closing.pop() else {
                break;
            };
            let udp = self.open[index].as_ref();
            if delays < DELAYS_MAX && udp.is_some_and(|udp| udp.has_queued_packets()) {
                // A final packet, such as a reset, is still queued.
                self.closing
                    .push(Reverse((now + CLOSE_DELAY, index, delays + 1)));
            } else {
                self.close_at(registry, index);
            }
        }
    }

    /// Closes a socket, even if other references to it remain.
    pub(crate) fn close(&mut self, registry: &Registry, token: Token) {
        self.close_at(registry, token.0 - 1);
    }

    fn close_at(&mut self, registry: &Registry, index: usize) {
        if let Some(udp) = self.open[index].take() {
            udp.close(registry);
            self.free.push(index);
        }
    }

    pub(crate) fn close_all(&mut self, registry: &Registry) {
        self.closing.clear();
        for index in 0..self.open.len() {
            self.close_at(registry, index);
        }
    }

    /// Whether any socket has packets queued because of backpressure.
    pub(crate) fn has_queued_packets(&self) -> bool {
        self.open
            .iter()
            .flatten()
            .any(|udp| udp.has_queued_packets())
    }

    /// Whether all sockets are closed.
    pub(crate) fn is_empty(&self) -> bool {
        self.open.iter().all(Option::is_none)
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use mio::Poll;

    use super::*;
    use crate::runtime::sys::socket::SocketOptions;

    const NOW: Time = Time::from_millis(1_000);

    struct Rig {
        sockets: SocketPool<()>,
        registry: Registry,
        options: SocketOptions,
        _peer: UdpSocket,
    }

    impl Rig {
        fn new() -> Rig {
            let peer = UdpSocket::bind("127.0.0.1:0").unwrap();
            Rig {
                sockets: SocketPool::default(),
                registry: Poll::new().unwrap().registry().try_clone().unwrap(),
                options: SocketOptions::toward(peer.local_addr().unwrap(), 1 << 16),
                _peer: peer,
            }
        }

        fn open(&mut self) -> Arc<UdpIo<()>> {
            let token = self.sockets.reserve();
            let udp = Arc::new(UdpIo::open(&self.registry, token, &self.options).unwrap());
            self.sockets.finish_open(token, Some(&udp));
            udp
        }
    }

    #[test]
    fn socket_closes_after_a_delay_once_its_stream_ends() {
        let mut rig = Rig::new();
        let udp = rig.open();
        rig.sockets.retire(NOW, &udp, NOW);
        rig.sockets.expire(NOW, &rig.registry);
        assert!(udp.ttl().is_ok(), "late packets are still answered");
        assert_eq!(rig.sockets.deadline(), Some(NOW + CLOSE_DELAY));
        rig.sockets.expire(NOW + CLOSE_DELAY, &rig.registry);
        assert!(rig.sockets.is_empty() && udp.ttl().is_err());
    }

    #[test]
    fn queued_packets_postpone_socket_close_for_one_second() {
        let mut rig = Rig::new();
        let udp = rig.open();
        udp.fill();
        rig.sockets.retire(NOW, &udp, NOW);
        let mut now = NOW;
        for _ in 0..DELAYS_MAX {
            now = rig.sockets.deadline().unwrap();
            rig.sockets.expire(now, &rig.registry);
            assert!(udp.ttl().is_ok(), "the socket is still open");
        }
        assert_eq!(now, NOW + CLOSE_DELAY * u32::from(DELAYS_MAX));
        rig.sockets.expire(now + CLOSE_DELAY, &rig.registry);
        assert!(rig.sockets.is_empty() && udp.ttl().is_err());
    }
}
