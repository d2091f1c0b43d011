//! The sockets of one shard: which are open, which close soon, and which wait for another stream.
//!
//! ```text
//!   open --its stream is over--> closing --nobody needs an answer--> spare --a second passes--> closed
//!    ^                                                                 |
//!    +-------------------- a stream to the same peer ------------------+
//! ```
//! Opening a socket and closing it takes a dozen system calls, as much as the handshake itself. As with TCP's ports,
//! two streams to one peer never have the same address at a time, and none has it soon after another.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use aqueduct_proto::time::Time;

use super::platform::{Registry, Token};
use super::port::Port;
use super::socket::SocketOptions;

/// How long the address of a stream that is over belongs to nobody, at the least: the peer's program may still know the
/// stream by it.
const REST: Duration = Duration::from_millis(20);
/// How long a socket waits for another stream.
const SPARE_LIFE: Duration = Duration::from_secs(1);
/// Sockets that wait: more streams than that rarely end in one turn.
const SPARES_MAX: usize = 64;

/// How often a socket that is full is given another [`REST`] to take what still waits for it: a second in all.
const DELAYS_MAX: u8 = 50;

/// When a socket closes, its index, and how often that was put off.
type Closing = (Time, usize, u8);

/// All sockets of a shard; the one at index `i` has the token `i + 1`.
#[derive(Debug, Default)]
pub(crate) struct Ports {
    open: Vec<Option<Arc<Port>>>,
    free: Vec<usize>,
    /// Sockets whose last connection is over, and until when its peer may need an answer.
    closing: BinaryHeap<Reverse<Closing>>,
    /// Sockets of one stream each that is over, and when they close; the oldest first.
    spare: VecDeque<(Time, usize)>,
}

impl Ports {
    /// A token for a socket that is about to be opened.
    pub(crate) fn reserve(&mut self) -> Token {
        let index = self.free.pop().unwrap_or_else(|| {
            self.open.push(None);
            self.open.len() - 1
        });
        Token(index + 1)
    }

    /// The socket that a token was reserved for is open, or could not be opened.
    pub(crate) fn settle(&mut self, token: Token, port: Option<&Arc<Port>>) {
        let index = token.0 - 1;
        match port {
            Some(port) => self.open[index] = Some(port.clone()),
            None => self.free.push(index),
        }
    }

    /// The socket whose events have this token.
    pub(crate) fn get(&self, token: Token) -> Option<&Arc<Port>> {
        self.open.get(token.0.checked_sub(1)?)?.as_ref()
    }

    /// A socket that was opened for a stream like the one to come, the one that was used last.
    pub(crate) fn take_spare(&mut self, options: &SocketOptions) -> Option<Arc<Port>> {
        let suits = |(_, index): &(Time, usize)| {
            let port = self.open[*index].as_ref();
            port.is_some_and(|port| port.options == *options)
        };
        let at = self.spare.iter().rposition(suits)?;
        let (_, index) = self.spare.remove(at)?;
        self.open[index].clone()
    }

    /// The only connection of this socket is over; until `quiet_at` its peer may need an answer.
    pub(crate) fn retire(&mut self, now: Time, port: &Port, quiet_at: Time) {
        let at = quiet_at.max(now + REST).next_millisecond();
        self.closing.push(Reverse((at, port.token.0 - 1, 0)));
    }

    /// Plans the end of all sockets: no connection uses them, and none will.
    pub(crate) fn retire_all(&mut self, at: Time) {
        if self.closing.is_empty() {
            let open = (0..self.open.len()).filter(|index| self.open[*index].is_some());
            self.closing = open.map(|index| Reverse((at, index, 0))).collect();
        }
    }

    /// When [`Ports::expire`] has something to do.
    pub(crate) fn deadline(&self) -> Option<Time> {
        let closing = self.closing.peek().map(|Reverse((at, ..))| *at);
        let spare = self.spare.front().map(|(at, _)| *at);
        closing.into_iter().chain(spare).min()
    }

    /// Closes the sockets whose time has come, but keeps some for streams to come, if there `may` be any.
    pub(crate) fn expire(&mut self, now: Time, registry: &Registry, may: bool) {
        while self.spare.front().is_some_and(|(at, _)| *at <= now) {
            self.close_spare(registry);
        }
        while self
            .closing
            .peek()
            .is_some_and(|Reverse((at, ..))| *at <= now)
        {
            let Some(Reverse((_, index, delays))) = self.closing.pop() else {
                break;
            };
            let port = self.open[index].as_ref();
            if delays < DELAYS_MAX && port.is_some_and(|port| port.holds_any()) {
                // What a stream said last, a reset perhaps, has not left yet.
                self.closing.push(Reverse((now + REST, index, delays + 1)));
            } else if may && port.is_some_and(|port| port.may_serve_again()) {
                self.spare.push_back((now + SPARE_LIFE, index));
            } else {
                self.close_at(registry, index);
            }
        }
        while self.spare.len() > SPARES_MAX {
            self.close_spare(registry);
        }
    }

    /// Closes the sockets that wait for another stream; whether there were any.
    pub(crate) fn close_spares(&mut self, registry: &Registry) -> bool {
        let any = !self.spare.is_empty();
        while !self.spare.is_empty() {
            self.close_spare(registry);
        }
        any
    }

    /// Closes a socket, whoever still holds it.
    pub(crate) fn close(&mut self, registry: &Registry, token: Token) {
        self.close_at(registry, token.0 - 1);
    }

    fn close_at(&mut self, registry: &Registry, index: usize) {
        if let Some(port) = self.open[index].take() {
            port.close(registry);
            self.free.push(index);
        }
    }

    /// Closes all.
    pub(crate) fn close_all(&mut self, registry: &Registry) {
        self.spare.clear();
        self.closing.clear();
        for index in 0..self.open.len() {
            self.close_at(registry, index);
        }
    }

    /// Whether something waits for one that is full, or for a queue below it.
    pub(crate) fn hold_any(&self) -> bool {
        self.open.iter().flatten().any(|port| port.holds_any())
    }

    /// Whether none is open.
    pub(crate) fn is_empty(&self) -> bool {
        self.open.iter().all(Option::is_none)
    }

    fn close_spare(&mut self, registry: &Registry) {
        if let Some((_, index)) = self.spare.pop_front() {
            self.close_at(registry, index);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use mio::Poll;

    use super::*;

    const NOW: Time = Time::from_millis(1_000);

    struct Rig {
        ports: Ports,
        registry: Registry,
        options: SocketOptions,
        _peer: UdpSocket,
    }

    impl Rig {
        fn new() -> Rig {
            let peer = UdpSocket::bind("127.0.0.1:0").unwrap();
            Rig {
                ports: Ports::default(),
                registry: Poll::new().unwrap().registry().try_clone().unwrap(),
                options: SocketOptions::toward(peer.local_addr().unwrap(), 1 << 16),
                _peer: peer,
            }
        }

        fn open(&mut self) -> Arc<Port> {
            let token = self.ports.reserve();
            let port = Arc::new(Port::open(&self.registry, token, &self.options).unwrap());
            self.ports.settle(token, Some(&port));
            port
        }
    }

    #[test]
    fn a_socket_serves_the_next_stream_to_its_peer_after_a_rest() {
        let mut rig = Rig::new();
        let port = rig.open();
        rig.ports.retire(NOW, &port, NOW);
        assert!(rig.ports.take_spare(&rig.options).is_none(), "it rests");
        let rested = rig.ports.deadline().unwrap();
        assert!(rested >= NOW + REST);
        rig.ports.expire(rested, &rig.registry, true);
        let elsewhere = SocketOptions {
            buffer: 1,
            ..rig.options
        };
        assert!(rig.ports.take_spare(&elsewhere).is_none());
        let again = rig.ports.take_spare(&rig.options).unwrap();
        assert!(Arc::ptr_eq(&again, &port));
        assert!(rig.ports.take_spare(&rig.options).is_none(), "it is in use");
        assert!(again.ttl().is_ok(), "it is open");
    }

    #[test]
    fn a_socket_that_nobody_wants_is_closed() {
        let mut rig = Rig::new();
        let port = rig.open();
        rig.ports.retire(NOW, &port, NOW);
        rig.ports.expire(NOW + REST, &rig.registry, true);
        let until = rig.ports.deadline().unwrap();
        assert!(!rig.ports.is_empty());
        rig.ports.expire(until, &rig.registry, true);
        assert!(rig.ports.is_empty() && port.ttl().is_err());
    }

    #[test]
    fn a_full_socket_gets_a_second_to_take_what_was_said_last() {
        let mut rig = Rig::new();
        let port = rig.open();
        port.fill();
        rig.ports.retire(NOW, &port, NOW);
        let mut now = NOW;
        for _ in 0..DELAYS_MAX {
            now = rig.ports.deadline().unwrap();
            rig.ports.expire(now, &rig.registry, true);
            assert!(port.ttl().is_ok(), "it is open");
        }
        assert_eq!(now, NOW + REST * u32::from(DELAYS_MAX));
        rig.ports.expire(now + REST, &rig.registry, true);
        assert!(rig.ports.is_empty() && port.ttl().is_err());
    }

    #[test]
    fn sockets_that_wait_are_few_and_as_they_were_opened() {
        let mut rig = Rig::new();
        let altered = rig.open();
        altered.set_ttl(9).unwrap();
        rig.ports.retire(NOW, &altered, NOW);
        for _ in 0..2 * SPARES_MAX {
            let port = rig.open();
            rig.ports.retire(NOW, &port, NOW);
        }
        rig.ports.expire(NOW + REST, &rig.registry, true);
        assert!(altered.ttl().is_err(), "it is closed");
        assert_eq!(rig.ports.spare.len(), SPARES_MAX);
        assert!(rig.ports.close_spares(&rig.registry));
        assert!(rig.ports.is_empty());
    }
}
