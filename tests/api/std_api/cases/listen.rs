//! Tests of binding, accepting and the listener's backlog.

use std::io::{ErrorKind, Read, Write};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use aqueduct_testkit::wait::{assert_bytes, bytes, each_ip, eventually, with_watchdog};

use super::super::listen_for_two;
use super::{TcpListener, TcpStream, kind, pair_with};

/// A connect timeout that is long enough for a busy machine, but short enough for a test to wait
/// until it expires.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

#[test]
fn row_16_connection_closed_before_accept_keeps_its_data() {
    each_ip(|addr| {
        let listener = TcpListener::bind(addr).expect("a free port");
        let mut client = TcpStream::connect(listener.local_addr().expect("an address"))
            .expect("the backlog takes it");
        let local = client.local_addr().expect("an address");
        client.write_all(&bytes(16, 20_000)).expect("open");
        drop(client);
        let (mut server, from) = listener.accept().expect("it waits in the backlog");
        assert_eq!(from, local);
        let mut got = Vec::new();
        server.read_to_end(&mut got).expect("a clean EOF");
        assert_eq!(got.len(), 20_000);
        assert_bytes(16, &got);
    });
}

#[test]
fn row_18_full_backlog_drops_syns_without_refusing() {
    each_ip(|addr| {
        let listener = listen_for_two(addr).expect("a free port");
        let addr = listener.local_addr().expect("an address");
        let connect = || TcpStream::connect_timeout(&addr, CONNECT_TIMEOUT);
        let waiting = [
            connect().expect("the first"),
            connect().expect("the second"),
        ];
        assert_eq!(
            kind(connect()),
            ErrorKind::TimedOut,
            "the third SYN is dropped"
        );
        // Once the backlog has space again, a new attempt succeeds.
        for client in &waiting {
            let (_, from) = listener.accept().expect("one waits");
            assert_eq!(from, client.local_addr().expect("an address"));
        }
        eventually("a later one gets in", || connect().is_ok());
    });
}

#[test]
fn second_bind_fails_with_addr_in_use() {
    each_ip(|addr| {
        let listener = TcpListener::bind(addr).expect("a free port");
        let taken = listener.local_addr().expect("an address");
        assert_ne!(taken.port(), 0);
        assert_eq!(kind(TcpListener::bind(taken)), ErrorKind::AddrInUse);
    });
}

#[test]
fn binding_a_nonlocal_address_fails() {
    with_watchdog(|| {
        // This address is in TEST-NET-1 (RFC 5737), which is assigned to no host.
        assert_eq!(
            kind(TcpListener::bind("192.0.2.1:0")),
            ErrorKind::AddrNotAvailable
        );
    });
}

#[test]
fn incoming_yields_one_connection_after_another() {
    each_ip(|addr| {
        let listener = TcpListener::bind(addr).expect("a free port");
        let addr = listener.local_addr().expect("an address");
        let clients = thread::spawn(move || {
            (0..5_u8).for_each(|n| {
                let mut client = TcpStream::connect(addr).expect("a connection");
                client.write_all(&[n]).expect("open");
                assert_eq!(client.read(&mut [0; 1]).expect("EOF"), 0);
            });
        });
        let mut seen = Vec::new();
        for stream in listener.incoming().take(5) {
            let mut byte = [0; 1];
            stream
                .expect("a connection")
                .read_exact(&mut byte)
                .expect("its byte");
            seen.extend(byte);
        }
        assert_eq!(seen, [0, 1, 2, 3, 4]);
        clients.join().expect("all were served");
    });
}

#[test]
fn two_clones_accept_each_connection_once() {
    each_ip(|addr| {
        let listener = TcpListener::bind(addr).expect("a free port");
        let addr = listener.local_addr().expect("an address");
        let (found, accepted) = mpsc::channel();
        for _ in 0..2 {
            let (clone, found) = (listener.try_clone().expect("a clone"), found.clone());
            thread::spawn(move || {
                for stream in clone.incoming() {
                    let stream = stream.expect("a connection");
                    let from = stream.peer_addr().expect("connected");
                    if found.send((from, stream)).is_err() {
                        return;
                    }
                }
            });
        }
        let clients: Vec<_> = (0..20)
            .map(|_| TcpStream::connect(addr).expect("a connection"))
            .collect();
        let mut expected: Vec<_> = clients
            .iter()
            .map(|client| client.local_addr().expect("an address"))
            .collect();
        let held: Vec<_> = clients
            .iter()
            .map(|_| accepted.recv().expect("one more"))
            .collect();
        let mut seen: Vec<_> = held.iter().map(|(from, _)| *from).collect();
        expected.sort();
        seen.sort();
        assert_eq!(seen, expected);
        // Close the channel, and wake both threads with a connection each so that they exit.
        drop(accepted);
        drop((TcpStream::connect(addr), TcpStream::connect(addr)));
    });
}

#[test]
fn nonblocking_accept_returns_would_block() {
    each_ip(|addr| {
        let listener = TcpListener::bind(addr).expect("a free port");
        listener.set_nonblocking(true).expect("bound");
        assert_eq!(kind(listener.accept()), ErrorKind::WouldBlock);
        let mut client = TcpStream::connect(listener.local_addr().expect("an address"))
            .expect("the backlog takes it");
        let mut accepted = None;
        eventually("the connection waits", || {
            accepted = listener.accept().ok();
            accepted.is_some()
        });
        let (mut server, _) = accepted.expect("just seen");
        listener.set_nonblocking(false).expect("bound");
        // The accepted stream does not inherit non-blocking mode, so this read blocks.
        let writer = thread::spawn(move || client.write_all(b"x").map(|()| client));
        server
            .read_exact(&mut [0; 1])
            .expect("it waits for the byte");
        writer.join().expect("no panic").expect("open");
    });
}

#[test]
fn a_stream_outlives_its_listener() {
    each_ip(|addr| {
        let listener = TcpListener::bind(addr).expect("a free port");
        let (mut client, mut server) = pair_with(&listener);
        drop(listener);
        for _ in 0..3 {
            client.write_all(b"ping").expect("open");
            let mut got = [0; 4];
            server.read_exact(&mut got).expect("open");
            server.write_all(b"pong").expect("open");
            client.read_exact(&mut got).expect("open");
            assert_eq!(&got, b"pong");
        }
    });
}

#[test]
fn new_listener_has_no_pending_error() {
    each_ip(|addr| {
        let listener = TcpListener::bind(addr).expect("a free port");
        assert!(
            listener
                .take_error()
                .expect("`take_error` succeeds")
                .is_none()
        );
    });
}
