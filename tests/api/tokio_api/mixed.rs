//! Tests that use the blocking and the async API together, in sequence or concurrently.

use std::io::{Read, Write};
use std::sync::mpsc;
use std::thread;

use aqueduct::tokio::{Listener, Stream};
use aqueduct_testkit::wait::{assert_bytes, bytes, with_watchdog};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::tokio_api::{FLAVORS, in_each_flavor, pair};

#[test]
fn stream_converts_between_blocking_and_async() {
    in_each_flavor(|| async {
        let listener = aqueduct::Listener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap();
        let echo = thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut buf = vec![0; 5_000];
            for _ in 0..2 {
                stream.read_exact(&mut buf).unwrap();
                stream.write_all(&buf).unwrap();
            }
        });
        let mut stream = Stream::from_std(aqueduct::Stream::connect(addr).unwrap()).unwrap();
        let mut got = vec![0; 5_000];
        stream.write_all(&bytes(1, 5_000)).await.unwrap();
        stream.read_exact(&mut got).await.unwrap();
        assert_bytes(1, &got);

        let mut stream = stream.into_std().unwrap();
        let empty = stream.read(&mut got).unwrap_err();
        assert_eq!(empty.kind(), std::io::ErrorKind::WouldBlock);
        stream.set_nonblocking(false).unwrap();
        stream.write_all(&bytes(2, 5_000)).unwrap();
        stream.read_exact(&mut got).unwrap();
        assert_bytes(2, &got);
        echo.join().unwrap();
    });
}

/// The runtime's only thread makes blocking calls that depend on the runtime's own sockets: a
/// connect to its listener, a write beyond the peer's window, and a read of a task's data. With TCP
/// the kernel would make progress, so aqueduct must too.
#[test]
fn blocking_calls_complete_on_the_runtime_thread() {
    with_watchdog(|| {
        FLAVORS[0].build().block_on(async {
            let listener = Listener::bind("127.0.0.1:0").await.unwrap();
            let addr = listener.local_addr().unwrap();
            let mut client = aqueduct::Stream::connect(addr).unwrap();
            let (mut server, _) = listener.accept().await.unwrap();
            client.write_all(&bytes(1, 100_000)).unwrap();
            let mut got = vec![0; 100_000];
            server.read_exact(&mut got).await.unwrap();
            assert_bytes(1, &got);
            server.write_all(&bytes(2, 100_000)).await.unwrap();
            client.read_exact(&mut got).unwrap();
            assert_bytes(2, &got);
            // The read timeout also works on the runtime's thread.
            let timeout = std::time::Duration::from_millis(5);
            client.set_read_timeout(Some(timeout)).unwrap();
            let error = client.read(&mut got).unwrap_err();
            assert_eq!(error.kind(), std::io::ErrorKind::WouldBlock);
        });
    });
}

/// Several threads block on streams that belong to a current-thread runtime that is not running.
#[test]
fn blocking_streams_progress_while_runtime_is_idle() {
    with_watchdog(|| {
        let runtime = FLAVORS[0].build();
        let pairs: Vec<_> = runtime.block_on(async {
            let mut pairs = Vec::new();
            for _ in 0..4 {
                let (client, server) = pair().await;
                pairs.push((client.into_std().unwrap(), server.into_std().unwrap()));
            }
            pairs
        });
        let threads: Vec<_> = (0_u64..)
            .zip(pairs)
            .map(|(seed, (mut client, mut server))| {
                client.set_nonblocking(false).unwrap();
                server.set_nonblocking(false).unwrap();
                let writing = thread::spawn(move || {
                    client.write_all(&bytes(seed, 3 << 20)).unwrap();
                });
                let reading = thread::spawn(move || {
                    let mut got = Vec::new();
                    server.read_to_end(&mut got).unwrap();
                    assert_eq!(got.len(), 3 << 20);
                    assert_bytes(seed, &got);
                });
                [writing, reading]
            })
            .collect();
        threads
            .into_iter()
            .flatten()
            .for_each(|thread| thread.join().unwrap());
        drop(runtime);
    });
}

/// A thread blocked in `read` and the runtime's tasks use streams of the same shard, so they share
/// one event loop. Both must make progress.
#[test]
fn blocking_and_async_streams_both_progress_on_one_event_loop() {
    in_each_flavor(|| async {
        let (mut client, mut server) = pair().await;
        let (one, mut other) = pair().await;
        let mut one = one.into_std().unwrap();
        one.set_nonblocking(false).unwrap();
        let (echoed_tx, echoed) = mpsc::channel();
        let thread = thread::spawn(move || {
            for _ in 0..200 {
                let mut buf = [0; 3];
                one.read_exact(&mut buf).unwrap();
                one.write_all(&buf).unwrap();
                echoed_tx.send(buf).unwrap();
            }
        });
        for round in 0..200_u8 {
            client.write_all(&[round; 1_000]).await.unwrap();
            other.write_all(&[round; 3]).await.unwrap();
            let mut buf = [0; 1_000];
            server.read_exact(&mut buf).await.unwrap();
            assert_eq!(buf, [round; 1_000]);
            let mut buf = [0; 3];
            other.read_exact(&mut buf).await.unwrap();
            assert_eq!(buf, [round; 3]);
            assert_eq!(echoed.recv().unwrap(), buf);
        }
        thread.join().unwrap();
    });
}

#[test]
fn async_listener_converts_to_blocking() {
    with_watchdog(|| {
        let runtime = FLAVORS[0].build();
        let listener = runtime.block_on(Listener::bind("127.0.0.1:0")).unwrap();
        let addr = listener.local_addr().unwrap();
        let listener = listener.into_std().unwrap();
        listener.set_nonblocking(false).unwrap();
        let accepting: Vec<_> = (0..3)
            .map(|_| {
                let listener = listener.try_clone().unwrap();
                thread::spawn(move || {
                    let (mut stream, _) = listener.accept().unwrap();
                    let mut got = String::new();
                    stream.read_to_string(&mut got).unwrap();
                    got
                })
            })
            .collect();
        for _ in 0..3 {
            let mut client = aqueduct::Stream::connect(addr).unwrap();
            client.write_all(b"one of three").unwrap();
        }
        for accepted in accepting {
            assert_eq!(accepted.join().unwrap(), "one of three");
        }
    });
}
