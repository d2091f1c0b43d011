//! Tests of readiness, split halves, vectored writes and EOF that tokio's own suite does not cover.

use std::io::{ErrorKind, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use aqueduct::Delivered;
use aqueduct_testkit::random::Random;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, Interest};

use super::{Stream, in_each_flavor, pair};

#[test]
fn eof_sets_read_closed_readiness() {
    in_each_flavor(|| async {
        let (mut client, server) = pair().await;
        client.write_all(b"last words").await.unwrap();
        client.shutdown().await.unwrap();
        // The FIN may arrive later than the data.
        while !server
            .ready(Interest::READABLE)
            .await
            .unwrap()
            .is_read_closed()
        {
            tokio::task::yield_now().await;
        }
        let mut buf = [0; 16];
        assert_eq!(server.try_read(&mut buf).unwrap(), 10);
        assert_eq!(server.try_read(&mut buf).unwrap(), 0);
        let ready = server.ready(Interest::WRITABLE).await.unwrap();
        assert!(ready.is_writable() && !ready.is_write_closed());
    });
}

#[test]
fn try_read_buf_fills_the_spare_capacity_and_no_more() {
    in_each_flavor(|| async {
        let (mut client, server) = pair().await;
        let mut received = Vec::with_capacity(40_000);
        let empty = server.try_read_buf(&mut received).unwrap_err();
        assert_eq!(empty.kind(), ErrorKind::WouldBlock);
        let data = Random::new(131).bytes(50_000);
        client.write_all(&data).await.unwrap();
        client.wait_delivered(Delivered::Acked).await.unwrap();
        received.push(7);
        assert_eq!(server.try_read_buf(&mut received).unwrap(), 39_999);
        assert_eq!(server.try_read_buf(&mut &mut [0; 0][..]).unwrap(), 0);
        received.reserve(20_000);
        assert_eq!(server.try_read_buf(&mut received).unwrap(), 10_001);
        assert!(received[0] == 7 && received[1..] == data);
        client.shutdown().await.unwrap();
        assert_eq!(server.peek(&mut [0]).await.unwrap(), 0);
        assert_eq!(server.try_read_buf(&mut received).unwrap(), 0);
    });
}

#[test]
fn reset_closes_both_directions_and_is_reported_once() {
    in_each_flavor(|| async {
        let (mut client, server) = pair().await;
        server.abort(300);
        let all = Interest::READABLE | Interest::WRITABLE | Interest::ERROR;
        while !client.ready(all).await.unwrap().is_error() {
            tokio::task::yield_now().await;
        }
        let ready = client.ready(all).await.unwrap();
        assert!(ready.is_read_closed() && ready.is_write_closed());
        let error = client.read(&mut [0; 4]).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
        assert_eq!(client.info().reset_code, Some(300));
        assert_eq!(client.read(&mut [0; 4]).await.unwrap(), 0);
        let error = client.write(b"x").await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::BrokenPipe);
        client.shutdown().await.unwrap();
    });
}

#[test]
fn data_wakes_all_tasks_waiting_for_readability() {
    in_each_flavor(|| async {
        let (mut client, server) = pair().await;
        let server = Arc::new(server);
        // An accepted stream starts out as readable. A failed `try_read` clears that readiness.
        server.try_read(&mut [0; 4]).unwrap_err();
        let waiting: Vec<_> = (0..10)
            .map(|_| {
                let server = server.clone();
                tokio::spawn(async move { server.readable().await })
            })
            .collect();
        tokio::task::yield_now().await;
        client.write_all(b"x").await.unwrap();
        for task in waiting {
            task.await.unwrap().unwrap();
        }
    });
}

/// A task that peeks in a loop at an incomplete message must yield, so that a peer cannot
/// monopolize the runtime's thread.
#[test]
fn peek_and_datagram_loops_yield_to_the_runtime() {
    in_each_flavor(|| async {
        let (mut client, server) = pair().await;
        client.write_all(b"half").await.unwrap();
        let peek_loop = async { while server.peek(&mut [0; 8]).await.unwrap() < 8 {} };
        let late = tokio::time::timeout(Duration::from_millis(20), peek_loop).await;
        late.unwrap_err();
        for _ in 0..1_000 {
            client.send_datagram(b"x").unwrap();
        }
        let datagram_loop = async { while server.recv_datagram(&mut [0; 8]).await.is_ok() {} };
        let late = tokio::time::timeout(Duration::from_millis(20), datagram_loop).await;
        late.unwrap_err();
    });
}

/// After the closure passed to `async_io` returns `WouldBlock`, it must not be called again until
/// more data arrives.
#[test]
fn async_io_retries_only_after_more_data() {
    in_each_flavor(|| async {
        let (mut client, server) = pair().await;
        let (server, tries) = (Arc::new(server), Arc::new(AtomicUsize::new(0)));
        client.write_all(b"half").await.unwrap();
        let (theirs, count) = (server.clone(), tries.clone());
        let whole = tokio::spawn(async move {
            let read = || {
                count.fetch_add(1, Ordering::SeqCst);
                match theirs.info().bytes_unread {
                    8.. => Ok(()),
                    _ => Err(ErrorKind::WouldBlock.into()),
                }
            };
            theirs.async_io(Interest::READABLE, read).await
        });
        for _ in 0..1_000 {
            tokio::task::yield_now().await;
        }
        client.write_all(b"half").await.unwrap();
        whole.await.unwrap().unwrap();
        let tries = tries.load(Ordering::SeqCst);
        assert!(tries <= 4, "{tries} tries");
    });
}

/// The stream is writable throughout, which must not make `async_io` retry the read in a loop.
#[test]
fn writability_does_not_make_async_io_spin() {
    in_each_flavor(|| async {
        let (_client, server) = pair().await;
        let tries = AtomicUsize::new(0);
        let read = || {
            tries.fetch_add(1, Ordering::SeqCst);
            server.try_read(&mut [0; 8])
        };
        let both = Interest::READABLE | Interest::WRITABLE;
        let late = tokio::time::timeout(Duration::from_millis(20), server.async_io(both, read));
        late.await.unwrap_err();
        let tries = tries.load(Ordering::SeqCst);
        assert!(tries <= 4, "{tries} tries");
    });
}

#[test]
fn owned_halves_close_independently() {
    in_each_flavor(|| async {
        let (client, mut server) = pair().await;
        let (mut from, mut to) = client.into_split();
        let writing = tokio::spawn(async move {
            to.write_all(b"question").await.unwrap();
        });
        let mut got = String::new();
        server.read_to_string(&mut got).await.unwrap();
        assert_eq!(got, "question");
        writing.await.unwrap();
        server.write_all(b"answer").await.unwrap();
        drop(server);
        let mut got = String::new();
        from.read_to_string(&mut got).await.unwrap();
        assert_eq!(got, "answer");
    });
}

#[test]
fn forgetting_the_write_half_sends_no_fin() {
    in_each_flavor(|| async {
        let (client, mut server) = pair().await;
        let (from, to) = client.into_split();
        to.forget();
        // Only the read half is left, and the stream is still open for writing.
        from.as_ref().try_write(b"still").unwrap();
        let mut buf = [0; 5];
        server.read_exact(&mut buf).await.unwrap();
        assert_eq!(&buf, b"still");
        drop(from);
        assert_eq!(server.read(&mut buf).await.unwrap(), 0);
    });
}

#[test]
fn write_vectored_sends_all_buffers() {
    in_each_flavor(|| async {
        let (mut client, mut server) = pair().await;
        assert!(Stream::is_write_vectored(&client));
        let parts = [
            IoSlice::new(b"over "),
            IoSlice::new(b""),
            IoSlice::new(b"the valley"),
        ];
        assert_eq!(client.write_vectored(&parts).await.unwrap(), 15);
        let mut got = vec![0; 15];
        server.read_exact(&mut got).await.unwrap();
        assert_eq!(got, b"over the valley");
    });
}
