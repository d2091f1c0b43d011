//! Tests of streams and listeners in a single-threaded mio event loop.

use std::collections::HashMap;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, UdpSocket};
use std::time::Duration;

use aqueduct::mio::{Listener, Stream};
use aqueduct_testkit::wait::{assert_bytes, bytes, with_watchdog};
use mio::event::Event;
use mio::{Events, Interest, Poll, Token};

const LISTENER: Token = Token(0);
/// The number of concurrent clients.
const CLIENTS: usize = 8;
/// The number of bytes sent in each direction. It exceeds the buffers, so both writers get
/// `WouldBlock`.
const LEN: usize = 3 << 20;

fn both() -> Interest {
    Interest::READABLE | Interest::WRITABLE
}

/// One end of a connection, with its progress in each direction.
struct End {
    stream: Stream,
    seed: u64,
    sent: usize,
    got: Vec<u8>,
    has_ended: bool,
}

impl End {
    fn new(stream: Stream, seed: u64) -> Self {
        End {
            stream,
            seed,
            sent: 0,
            got: Vec::new(),
            has_ended: false,
        }
    }

    /// Writes and reads until each direction is finished or would block.
    fn drive(&mut self, all: &[u8]) {
        while self.sent < all.len() {
            match self.stream.write(&all[self.sent..]) {
                Ok(len) => self.sent += len,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => panic!("{error}"),
            }
            if self.sent == all.len() {
                self.stream.shutdown(Shutdown::Write).expect("open");
            }
        }
        let mut buf = vec![0; 100_000];
        while !self.has_ended {
            match self.stream.read(&mut buf) {
                Ok(0) => self.has_ended = true,
                Ok(len) => self.got.extend(&buf[..len]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => panic!("{error}"),
            }
        }
    }
}

#[test]
fn one_thread_serves_both_ends_of_many_connections() {
    with_watchdog(|| {
        let (mut poll, mut events) = (Poll::new().unwrap(), Events::with_capacity(64));
        let mut listener = Listener::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let addr = listener.local_addr().unwrap();
        poll.registry()
            .register(&mut listener, LISTENER, Interest::READABLE)
            .unwrap();
        let mut ends = HashMap::new();
        for client in 1..=CLIENTS {
            let mut stream = Stream::connect(addr).unwrap();
            poll.registry()
                .register(&mut stream, Token(client), both())
                .unwrap();
            ends.insert(Token(client), End::new(stream, 1));
        }
        let sent = [bytes(1, LEN), bytes(2, LEN)];
        while ends.len() < 2 * CLIENTS || !ends.values().all(|end| end.has_ended) {
            poll.poll(&mut events, None).unwrap();
            for event in &events {
                if event.token() != LISTENER {
                    let end = ends.get_mut(&event.token()).unwrap();
                    let all = &sent[usize::from(end.seed == 2)];
                    end.drive(all);
                    continue;
                }
                while let Ok((mut stream, _)) = listener.accept() {
                    let token = Token(ends.len() + 1);
                    poll.registry()
                        .register(&mut stream, token, both())
                        .unwrap();
                    ends.insert(token, End::new(stream, 2));
                }
            }
        }
        for end in ends.values() {
            assert_eq!(end.got.len(), LEN);
            assert_bytes(3 - end.seed, &end.got);
        }
    });
}

#[test]
fn refused_connect_raises_an_event_and_an_error() {
    with_watchdog(|| {
        let (mut poll, mut events) = (Poll::new().unwrap(), Events::with_capacity(4));
        // This port was free a moment ago, so it has no listener.
        let free = UdpSocket::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap();
        let mut stream = Stream::connect(free).unwrap();
        assert_eq!(
            stream.peer_addr().unwrap_err().kind(),
            ErrorKind::NotConnected
        );
        poll.registry()
            .register(&mut stream, Token(1), Interest::WRITABLE)
            .unwrap();
        poll.poll(&mut events, None).unwrap();
        let first = events.iter().next().expect("an event");
        assert!(first.token() == Token(1) && first.is_error(), "{first:?}");
        let error = stream.take_error().unwrap().expect("it was refused");
        assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
        // The kernel shows the error of a Unix socket before it frees the send buffer.
        if !first.is_writable() {
            expect(&mut poll, |it| it.token() == Token(1) && it.is_writable());
        }
    });
}

#[test]
fn reregister_and_deregister_change_the_events() {
    with_watchdog(|| {
        let (mut poll, mut events) = (Poll::new().unwrap(), Events::with_capacity(4));
        let listener = aqueduct::Listener::bind("127.0.0.1:0").unwrap();
        let client = aqueduct::Stream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        let mut client = Stream::from_std(client).unwrap();
        poll.registry()
            .register(&mut client, Token(1), Interest::WRITABLE)
            .unwrap();
        poll.poll(&mut events, None).unwrap();
        assert!(
            events
                .iter()
                .all(|event| event.is_writable() && !event.is_readable())
        );
        // After a read returns `WouldBlock`, no readable event occurs until data arrives.
        let nothing = client.read(&mut [0; 4]).unwrap_err();
        assert_eq!(nothing.kind(), ErrorKind::WouldBlock);
        poll.registry()
            .reregister(&mut client, Token(2), Interest::READABLE)
            .unwrap();
        server.write_all(b"news").unwrap();
        poll.poll(&mut events, None).unwrap();
        assert!(
            events
                .iter()
                .all(|event| event.token() == Token(2) && event.is_readable())
        );
        let mut buf = [0; 4];
        client.read_exact(&mut buf).unwrap();
        assert_eq!(&buf, b"news");
        poll.registry().deregister(&mut client).unwrap();
        server.write_all(b"more").unwrap();
        client.wait_for_bytes(4);
        poll.poll(&mut events, Some(Duration::ZERO)).unwrap();
        assert!(events.is_empty());
    });
}

#[test]
fn data_that_was_read_makes_no_later_event_readable() {
    with_watchdog(|| {
        let (mut poll, mut events) = (Poll::new().unwrap(), Events::with_capacity(4));
        let listener = aqueduct::Listener::bind("127.0.0.1:0").unwrap();
        let client = aqueduct::Stream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        let mut client = Stream::from_std(client).unwrap();
        let registry = poll.registry().try_clone().unwrap();
        registry.register(&mut client, Token(1), both()).unwrap();
        let mut receive = |poll: &mut Poll, client: &mut Stream| {
            server.write_all(b"ping").unwrap();
            expect(poll, Event::is_readable);
            assert_eq!(client.read(&mut [0; 64]).unwrap(), 4);
        };
        // No number of messages fills the socket that signals them.
        (0..1_000).for_each(|_| receive(&mut poll, &mut client));
        registry.reregister(&mut client, Token(1), both()).unwrap();
        poll.poll(&mut events, None).unwrap();
        assert!(
            events
                .iter()
                .all(|it| it.is_writable() && !it.is_readable())
        );

        receive(&mut poll, &mut client);
        let mut written = 0;
        while let Ok(len) = client.write(&[7; 64 << 10]) {
            written += len;
        }
        server.read_exact(&mut vec![0; written]).unwrap();
        poll.poll(&mut events, None).unwrap();
        assert!(
            events
                .iter()
                .all(|it| it.is_writable() && !it.is_readable())
        );
    });
}

/// Waits for an event that is `wanted`.
fn expect(poll: &mut Poll, wanted: fn(&Event) -> bool) {
    let mut events = Events::with_capacity(4);
    while !events.iter().any(wanted) {
        poll.poll(&mut events, None).expect("a valid poll");
    }
}

#[track_caller]
fn expect_none(poll: &mut Poll) {
    let (mut events, time) = (Events::with_capacity(4), Duration::from_millis(50));
    poll.poll(&mut events, Some(time)).expect("a valid poll");
    assert!(events.is_empty(), "{events:?}");
}

/// Defines a test of events, for aqueduct or for the kernel's TCP as the control.
macro_rules! events_follow_epoll {
    ($name:ident, $listener:ty, $peer:ty) => {
        #[test]
        fn $name() {
            with_watchdog(|| {
                let poll = &mut Poll::new().unwrap();
                let (registry, read) = (poll.registry().try_clone().unwrap(), Interest::READABLE);
                let mut listener = <$listener>::bind("127.0.0.1:0".parse().unwrap()).unwrap();
                registry.register(&mut listener, LISTENER, read).unwrap();
                expect_none(poll);
                let [mut peer, resetter] = [(); 2].map(|()| {
                    let peer = <$peer>::connect(listener.local_addr().unwrap());
                    expect(poll, Event::is_readable);
                    peer.unwrap()
                });
                let [mut stream, mut reset] = [(); 2].map(|()| listener.accept().unwrap().0);
                registry.register(&mut stream, Token(1), read).unwrap();
                registry.register(&mut reset, Token(2), read).unwrap();
                // Each arrival raises one event, whatever was read of the one before.
                for len in [64, 0, 1, 64] {
                    expect_none(poll);
                    peer.write_all(b"ping").unwrap();
                    expect(poll, |it| it.is_readable() && !it.is_read_closed());
                    assert_eq!(stream.read(&mut vec![0; len]).unwrap() > 0, len > 0);
                }
                peer.shutdown(Shutdown::Write).unwrap();
                expect(poll, |it| it.is_read_closed() && !it.is_write_closed());
                stream.shutdown(Shutdown::Write).unwrap();
                expect(poll, |it| it.is_write_closed() && !it.is_error());
                reset.write_all(b"unread").unwrap();
                resetter.peek(&mut [0]).unwrap();
                drop(resetter);
                expect(poll, |it| it.is_error() && it.token() == Token(2));
            });
        }
    };
}

events_follow_epoll!(events_follow_epoll, Listener, aqueduct::Stream);
events_follow_epoll!(events_of_tcp, mio::net::TcpListener, std::net::TcpStream);

trait WaitForBytes {
    /// Waits until `len` bytes are available to read.
    fn wait_for_bytes(&self, len: usize);
}

impl WaitForBytes for Stream {
    fn wait_for_bytes(&self, len: usize) {
        aqueduct_testkit::wait::eventually("bytes arrive", || {
            self.peek(&mut [0; 8]).is_ok_and(|seen| seen == len)
        });
    }
}
