//! Checks that a reset is reported once, by the first call that sees it, and only after the data
//! received before it has been read.

use std::io::{ErrorKind, Read, Write};
use std::time::Duration;

use aqueduct_testkit::wait::each_ip;

use super::super::set_linger;
use super::{TcpListener, TcpStream, await_reset, kind, pair};

/// Returns a stream that has been reset, because its peer was dropped with unread data.
fn reset_pair(addr: std::net::SocketAddr) -> TcpStream {
    let (mut ours, peer) = pair(addr);
    ours.write_all(b"unread").expect("open");
    assert_eq!(peer.peek(&mut [0; 16]).expect("it arrives"), 6);
    drop(peer);
    await_reset(&ours);
    ours
}

#[test]
fn row_03_read_reports_reset_once_then_eof() {
    each_ip(|addr| {
        let mut ours = reset_pair(addr);
        assert_eq!(kind(ours.read(&mut [0; 8])), ErrorKind::ConnectionReset);
        for _ in 0..3 {
            assert_eq!(
                ours.read(&mut [0; 8])
                    .expect("the error is reported only once"),
                0
            );
            assert_eq!(kind(ours.write(b"x")), ErrorKind::BrokenPipe);
        }
    });
}

#[test]
fn row_04_write_reports_reset_once_then_broken_pipe() {
    each_ip(|addr| {
        let mut ours = reset_pair(addr);
        assert_eq!(kind(ours.write(b"x")), ErrorKind::ConnectionReset);
        for _ in 0..3 {
            assert_eq!(kind(ours.write(b"x")), ErrorKind::BrokenPipe);
            assert_eq!(
                ours.read(&mut [0; 8])
                    .expect("the error is reported only once"),
                0
            );
        }
    });
}

#[test]
fn row_04_take_error_consumes_the_reset() {
    each_ip(|addr| {
        let mut ours = reset_pair(addr);
        let error = ours
            .take_error()
            .expect("`take_error` succeeds")
            .expect("an error is pending");
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
        assert!(
            ours.take_error().expect("`take_error` succeeds").is_none(),
            "taken once"
        );
        assert_eq!(
            ours.read(&mut [0; 8])
                .expect("the error was already reported"),
            0
        );
        assert_eq!(kind(ours.write(b"x")), ErrorKind::BrokenPipe);
    });
}

#[test]
fn row_04_peek_consumes_the_reset_error() {
    each_ip(|addr| {
        let mut ours = reset_pair(addr);
        assert_eq!(kind(ours.peek(&mut [0; 8])), ErrorKind::ConnectionReset);
        assert_eq!(
            ours.read(&mut [0; 8])
                .expect("the error was already reported"),
            0
        );
    });
}

#[test]
fn row_04_reset_is_reported_to_one_clone_only() {
    each_ip(|addr| {
        let mut ours = reset_pair(addr);
        let mut clone = ours.try_clone().expect("a clone");
        assert_eq!(kind(clone.read(&mut [0; 8])), ErrorKind::ConnectionReset);
        assert_eq!(
            ours.read(&mut [0; 8])
                .expect("the error was already reported to the clone"),
            0
        );
    });
}

#[test]
fn row_05_data_received_before_reset_is_readable() {
    each_ip(|addr| {
        let (mut ours, mut peer) = pair(addr);
        ours.write_all(b"unread").expect("open");
        assert_eq!(peer.peek(&mut [0; 16]).expect("it arrives"), 6);
        peer.write_all(b"answer").expect("open");
        assert_eq!(ours.peek(&mut [0; 16]).expect("it arrives"), 6);
        drop(peer);
        await_reset(&ours);
        let mut got = [0; 6];
        ours.read_exact(&mut got).expect("it had arrived");
        assert_eq!(&got, b"answer");
        assert_eq!(kind(ours.read(&mut got)), ErrorKind::ConnectionReset);
        assert_eq!(
            ours.read(&mut got)
                .expect("the error is reported only once"),
            0
        );
    });
}

#[test]
fn row_06_zero_linger_drop_resets_but_received_data_stays_readable() {
    each_ip(|addr| {
        let (mut ours, mut peer) = pair(addr);
        peer.write_all(b"arrived").expect("open");
        assert_eq!(ours.peek(&mut [0; 16]).expect("it arrives"), 7);
        set_linger(&peer, Some(Duration::ZERO)).expect("open");
        drop(peer);
        await_reset(&ours);
        let mut got = [0; 7];
        ours.read_exact(&mut got).expect("it had arrived");
        assert_eq!(&got, b"arrived");
        assert_eq!(kind(ours.read(&mut got)), ErrorKind::ConnectionReset);
    });
}

#[test]
fn row_06_drop_with_linger_delivers_data_then_eof() {
    each_ip(|addr| {
        let (mut ours, mut peer) = pair(addr);
        set_linger(&peer, Some(Duration::from_secs(5))).expect("open");
        peer.write_all(b"delivered").expect("open");
        drop(peer);
        let mut got = String::new();
        ours.read_to_string(&mut got).expect("a clean EOF");
        assert_eq!(got, "delivered");
    });
}

#[test]
fn row_15_dropped_listener_resets_unaccepted_connections() {
    each_ip(|addr| {
        let listener = TcpListener::bind(addr).expect("a free port");
        let addr = listener.local_addr().expect("an address");
        let mut client = TcpStream::connect(addr).expect("the backlog takes it");
        drop(listener);
        await_reset(&client);
        assert_eq!(kind(client.read(&mut [0; 8])), ErrorKind::ConnectionReset);
        assert_eq!(
            client
                .read(&mut [0; 8])
                .expect("the error is reported only once"),
            0
        );
        assert_eq!(kind(client.write(b"x")), ErrorKind::BrokenPipe);
    });
}

#[test]
fn row_17_a_connection_that_was_reset_is_still_accepted() {
    each_ip(|addr| {
        let listener = TcpListener::bind(addr).expect("a free port");
        let addr = listener.local_addr().expect("an address");
        let client = TcpStream::connect(addr).expect("the backlog takes it");
        set_linger(&client, Some(Duration::ZERO)).expect("open");
        drop(client);
        let (mut server, _) = listener.accept().expect("it waits in the backlog");
        assert_eq!(kind(server.read(&mut [0; 8])), ErrorKind::ConnectionReset);
        assert_eq!(
            server
                .read(&mut [0; 8])
                .expect("the error is reported only once"),
            0
        );
    });
}
