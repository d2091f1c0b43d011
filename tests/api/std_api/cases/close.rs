//! Tests of closing a stream from either end, or from both at once.

use std::io::{ErrorKind, Read, Write};
use std::net::Shutdown;
use std::sync::{Arc, Barrier};
use std::thread;

use aqueduct_testkit::wait::{assert_bytes, bytes, each_ip, eventually};

use super::{KERNEL, TcpListener, TcpStream, kind, pair, pair_with};

#[test]
fn row_01_reads_keep_returning_eof_after_close() {
    each_ip(|addr| {
        let (mut ours, peer) = pair(addr);
        drop(peer);
        for _ in 0..10 {
            assert_eq!(ours.read(&mut [0; 8]).expect("EOF"), 0);
        }
    });
}

#[test]
fn row_01_eof_follows_all_data() {
    each_ip(|addr| {
        let (mut ours, mut peer) = pair(addr);
        let sent = thread::spawn(move || peer.write_all(&bytes(1, 300_000)));
        let mut got = Vec::new();
        assert_eq!(ours.read_to_end(&mut got).expect("a clean EOF"), 300_000);
        assert_bytes(1, &got);
        sent.join().expect("no panic").expect("the write succeeds");
    });
}

#[test]
fn row_02_writing_to_closed_peer_gives_broken_pipe() {
    each_ip(|addr| {
        let (mut ours, peer) = pair(addr);
        drop(peer);
        assert_eq!(ours.read(&mut [0; 8]).expect("EOF"), 0);
        // The first write may succeed. The writer learns that the peer has closed only from the
        // reset that this write triggers.
        let mut last = ours.write(b"anybody there?");
        if KERNEL {
            assert!(last.is_ok(), "the kernel takes the first write");
        }
        eventually("a write fails", || {
            last = ours.write(b"anybody there?");
            last.is_err()
        });
        assert_eq!(kind(last), ErrorKind::BrokenPipe);
        assert_eq!(
            kind(ours.write(b"again")),
            ErrorKind::BrokenPipe,
            "not once, but always"
        );
        assert_eq!(ours.read(&mut [0; 8]).expect("still EOF"), 0);
    });
}

#[test]
fn row_21_drop_delivers_written_data_before_eof() {
    each_ip(|addr| {
        let (mut ours, mut peer) = pair(addr);
        peer.write_all(b"last words")
            .expect("a small write is taken at once");
        drop(peer);
        let mut got = String::new();
        ours.read_to_string(&mut got).expect("a clean EOF");
        assert_eq!(got, "last words");
    });
}

#[test]
fn row_21_drop_delivers_full_buffers_without_blocking() {
    each_ip(|addr| {
        let (mut ours, peer) = pair(addr);
        // Fill the buffers. The receiver does not read until after the drop.
        let written = fill(&peer, 2);
        drop(peer);
        let mut got = Vec::new();
        ours.read_to_end(&mut got).expect("a clean EOF");
        assert_eq!(got.len(), written);
        assert_bytes(2, &got);
    });
}

#[test]
fn row_22_drop_with_unread_data_resets_the_connection() {
    each_ip(|addr| {
        let (mut ours, peer) = pair(addr);
        ours.write_all(b"never read").expect("a small write");
        assert_eq!(peer.peek(&mut [0; 32]).expect("it arrives"), 10);
        drop(peer);
        assert_eq!(kind(ours.read(&mut [0; 8])), ErrorKind::ConnectionReset);
        assert_eq!(
            ours.read(&mut [0; 8])
                .expect("the error is reported only once"),
            0
        );
    });
}

#[test]
fn row_22_reset_does_not_overtake_sent_data() {
    each_ip(|addr| {
        let (mut ours, peer) = pair(addr);
        ours.write_all(b"never read").expect("a small write");
        assert_eq!(peer.peek(&mut [0; 32]).expect("it arrives"), 10);
        let written = fill(&peer, 3);
        drop(peer);
        let mut got = Vec::new();
        assert_eq!(kind(ours.read_to_end(&mut got)), ErrorKind::ConnectionReset);
        assert_bytes(3, &got);
        if KERNEL {
            assert!(got.len() < written, "the kernel discards its send queue");
        } else {
            assert_eq!(
                got.len(),
                written,
                "the reset follows when our bytes are acknowledged"
            );
        }
    });
}

#[test]
fn row_23_a_simultaneous_close_delivers_both_directions() {
    each_ip(|addr| {
        let (client, server) = pair(addr);
        let gate = Arc::new(Barrier::new(2));
        let ends: Vec<_> = [(client, 4, 5), (server, 5, 4)]
            .into_iter()
            .map(|(mut stream, mine, theirs)| {
                let gate = Arc::clone(&gate);
                thread::spawn(move || {
                    stream
                        .write_all(&bytes(mine, 50_000))
                        .expect("the write succeeds");
                    gate.wait();
                    stream.shutdown(Shutdown::Write).expect("open");
                    let mut got = Vec::new();
                    stream.read_to_end(&mut got).expect("a clean EOF");
                    assert_eq!(got.len(), 50_000);
                    assert_bytes(theirs, &got);
                })
            })
            .collect();
        for end in ends {
            end.join().expect("both ends agree");
        }
    });
}

#[test]
fn row_23_port_is_reusable_after_clients_close_first() {
    each_ip(|addr| {
        let listener = TcpListener::bind(addr).expect("a free port");
        let addr = listener.local_addr().expect("an address");
        for _ in 0..50 {
            let (client, mut server) = pair_with(&listener);
            // The client closes first, so its end enters TIME_WAIT.
            drop(client);
            assert_eq!(server.read(&mut [0; 1]).expect("EOF"), 0);
        }
        drop(listener);
        let mut again = TcpListener::bind(addr);
        if !KERNEL {
            // aqueduct may keep the port for a few round trips, in case a peer retransmits its FIN.
            eventually("the port is free", || {
                if again.is_err() {
                    again = TcpListener::bind(addr);
                }
                again.is_ok()
            });
        }
        pair_with(&again.expect("a listener's port is free when it is gone"));
    });
}

#[test]
fn row_23_port_is_reusable_after_server_closes_first() {
    each_ip(|addr| {
        let listener = TcpListener::bind(addr).expect("a free port");
        let addr = listener.local_addr().expect("an address");
        let (mut client, server) = pair_with(&listener);
        drop(server);
        assert_eq!(client.read(&mut [0; 1]).expect("EOF"), 0);
        drop((client, listener));
        if KERNEL {
            TcpListener::bind(addr).expect("std's listeners set SO_REUSEADDR");
        } else {
            // aqueduct may keep the port for a few round trips, in case the peer retransmits its
            // FIN.
            eventually("the port is free", || TcpListener::bind(addr).is_ok());
        }
    });
}

#[test]
fn stream_closes_when_its_last_clone_drops() {
    each_ip(|addr| {
        let (mut ours, peer) = pair(addr);
        let mut clone = peer.try_clone().expect("a clone");
        drop(peer);
        clone.write_all(b"x").expect("still open");
        let mut got = [0; 1];
        ours.read_exact(&mut got).expect("still open");
        drop(clone);
        assert_eq!(ours.read(&mut got).expect("EOF"), 0);
    });
}

/// Writes the test pattern for `seed` until a write would block. Returns the number of bytes
/// written.
fn fill(stream: &TcpStream, seed: u64) -> usize {
    let data = bytes(seed, 32 << 20);
    stream.set_nonblocking(true).expect("an open stream");
    let mut written = 0;
    loop {
        match (&mut &*stream).write(&data[written..]) {
            Ok(0) => panic!("no buffer is that large"),
            Ok(n) => written += n,
            Err(error) if error.kind() == ErrorKind::WouldBlock => break,
            Err(error) => panic!("cannot fill the buffers: {error}"),
        }
    }
    stream.set_nonblocking(false).expect("an open stream");
    assert!(written > 0, "an open stream takes something");
    written
}
