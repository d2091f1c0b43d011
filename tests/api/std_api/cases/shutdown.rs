//! Tests of `shutdown` on the read half, the write half, and both.

use std::io::{ErrorKind, Read, Write};
use std::net::Shutdown;
use std::sync::mpsc;
use std::thread;

use aqueduct_testkit::wait::{assert_bytes, bytes, each_ip};

use super::{KERNEL, await_reset, kind, pair};

#[test]
fn row_07_read_returns_eof_immediately_after_read_shutdown() {
    each_ip(|addr| {
        let (mut ours, _peer) = pair(addr);
        ours.shutdown(Shutdown::Read).expect("open");
        assert_eq!(ours.read(&mut [0; 8]).expect("EOF"), 0);
        assert_eq!(ours.peek(&mut [0; 8]).expect("EOF"), 0);
        ours.write_all(b"the other half is open").expect("open");
    });
}

#[test]
fn row_07_read_shutdown_wakes_blocked_readers() {
    each_ip(|addr| {
        let (ours, _peer) = pair(addr);
        let (ready, began) = mpsc::channel();
        let readers: Vec<_> = (0..3)
            .map(|_| {
                let (mut clone, ready) = (ours.try_clone().expect("a clone"), ready.clone());
                thread::spawn(move || {
                    ready.send(()).expect("the test waits");
                    clone.read(&mut [0; 8]).expect("EOF")
                })
            })
            .collect();
        for _ in 0..3 {
            began.recv().expect("a reader runs");
        }
        ours.shutdown(Shutdown::Read).expect("open");
        for reader in readers {
            assert_eq!(reader.join().expect("no panic"), 0);
        }
    });
}

#[test]
fn row_07_peer_can_write_after_read_shutdown() {
    each_ip(|addr| {
        let (mut ours, mut peer) = pair(addr);
        ours.shutdown(Shutdown::Read).expect("open");
        let writer = thread::spawn(move || peer.write_all(&bytes(7, 8 << 20)).map(|()| peer));
        if KERNEL {
            // Linux still queues data that arrives after the shutdown, so the writer blocks unless
            // we read it.
            let mut got = vec![0; 8 << 20];
            let mut filled = 0;
            while filled < got.len() {
                filled += ours.read(&mut got[filled..]).expect("no error");
            }
            assert_bytes(7, &got);
        }
        // aqueduct discards data that arrives after the shutdown and keeps the window open, so the
        // writer finishes without a reader.
        let _peer = writer
            .join()
            .expect("no panic")
            .expect("the window stays open");
        assert_eq!(ours.read(&mut [0; 8]).expect("EOF"), 0);
    });
}

#[test]
fn row_08_read_shutdown_keeps_queued_data_readable() {
    each_ip(|addr| {
        let (mut ours, mut peer) = pair(addr);
        peer.write_all(b"queued").expect("the write succeeds");
        assert_eq!(ours.peek(&mut [0; 16]).expect("it arrives"), 6);
        ours.shutdown(Shutdown::Read).expect("open");
        let mut got = [0; 6];
        ours.read_exact(&mut got).expect("it was there before");
        assert_eq!(&got, b"queued");
        assert_eq!(ours.read(&mut got).expect("EOF"), 0);
    });
}

#[test]
fn row_09_write_after_shutdown_gives_broken_pipe() {
    each_ip(|addr| {
        let (mut ours, mut peer) = pair(addr);
        ours.write_all(b"before").expect("open");
        ours.shutdown(Shutdown::Write).expect("open");
        assert_eq!(kind(ours.write(b"after")), ErrorKind::BrokenPipe);
        assert_eq!(
            kind(ours.write(b"")),
            ErrorKind::BrokenPipe,
            "an empty one too"
        );
        ours.write_all(b"")
            .expect("std's loop never calls write for an empty slice");
        let mut got = String::new();
        peer.read_to_string(&mut got).expect("a clean EOF");
        assert_eq!(got, "before");
    });
}

#[test]
fn row_09_peer_can_send_after_write_shutdown() {
    each_ip(|addr| {
        let (mut ours, mut peer) = pair(addr);
        ours.shutdown(Shutdown::Write).expect("open");
        assert_eq!(peer.read(&mut [0; 8]).expect("EOF"), 0);
        let writer = thread::spawn(move || peer.write_all(&bytes(9, 1 << 20)));
        let mut got = Vec::new();
        ours.read_to_end(&mut got).expect("a clean EOF");
        assert_eq!(got.len(), 1 << 20);
        assert_bytes(9, &got);
        writer
            .join()
            .expect("no panic")
            .expect("the write succeeds");
    });
}

#[test]
fn row_09_repeated_shutdown_succeeds() {
    each_ip(|addr| {
        let (ours, _peer) = pair(addr);
        for how in [
            Shutdown::Write,
            Shutdown::Write,
            Shutdown::Read,
            Shutdown::Read,
            Shutdown::Both,
        ] {
            ours.shutdown(how).expect("the connection is there");
        }
    });
}

#[test]
fn row_09_write_shutdown_wakes_a_blocked_writer() {
    each_ip(|addr| {
        let (ours, _peer) = pair(addr);
        let mut clone = ours.try_clone().expect("a clone");
        let (ready, began) = mpsc::channel();
        let writer = thread::spawn(move || {
            let block = vec![0; 1 << 20];
            loop {
                let _ = ready.send(());
                if let Err(error) = clone.write(&block) {
                    return error.kind();
                }
            }
        });
        // The peer never reads, so the writer eventually blocks. The result must be the same if the
        // shutdown happens before the writer blocks.
        began.recv().expect("the writer runs");
        ours.shutdown(Shutdown::Write).expect("open");
        assert_eq!(writer.join().expect("no panic"), ErrorKind::BrokenPipe);
    });
}

#[test]
fn row_09_shutdown_both_closes_both_directions() {
    each_ip(|addr| {
        let (mut ours, mut peer) = pair(addr);
        ours.shutdown(Shutdown::Both).expect("open");
        assert_eq!(ours.read(&mut [0; 8]).expect("EOF"), 0);
        assert_eq!(kind(ours.write(b"x")), ErrorKind::BrokenPipe);
        assert_eq!(peer.read(&mut [0; 8]).expect("EOF"), 0);
    });
}

#[test]
fn row_10_shutdown_after_reset_gives_not_connected() {
    each_ip(|addr| {
        let (ours, peer) = pair(addr);
        let local = ours.local_addr().expect("an address");
        (&ours).write_all(b"unread").expect("open");
        assert_eq!(peer.peek(&mut [0; 16]).expect("it arrives"), 6);
        drop(peer);
        await_reset(&ours);
        for how in [Shutdown::Write, Shutdown::Read, Shutdown::Both] {
            assert_eq!(kind(ours.shutdown(how)), ErrorKind::NotConnected);
        }
        assert_eq!(kind(ours.peer_addr()), ErrorKind::NotConnected);
        assert_eq!(ours.local_addr().expect("the socket is still there"), local);
    });
}
