//! Tests cancel safety: dropping a future at any await point must not lose or duplicate bytes or
//! connections.

use aqueduct::{Delivered, TcpState};
use aqueduct_testkit::random::Random;
use aqueduct_testkit::wait::{assert_bytes, bytes};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::yield_now;

use super::{Listener, Stream, in_each_flavor, pair};
use crate::tokio_api::within_polls;

/// The transfer size. It exceeds the send and receive buffers, so both sides have to wait.
const LEN: usize = 6 << 20;

/// Writes `bytes`, cancelling each write that is still pending after a few polls. Returns the
/// number of cancelled writes.
async fn write_with_cancellation(stream: &mut Stream, bytes: &[u8], mut random: Random) -> usize {
    let (mut at, mut cancelled) = (0, 0);
    while at < bytes.len() {
        let to = bytes.len().min(at + 1 + random.below(90_000));
        match within_polls(1 + random.below(3), stream.write(&bytes[at..to])).await {
            Some(written) => at += written.unwrap(),
            None => {
                cancelled += 1;
                // Also wait for readiness, and cancel that wait in the same way.
                let _ = within_polls(1 + random.below(2), stream.writable()).await;
                yield_now().await;
            }
        }
    }
    stream.shutdown().await.unwrap();
    cancelled
}

/// Reads to EOF, cancelling each read that is still pending after a few polls. Returns the data and
/// the number of cancelled reads.
async fn read_with_cancellation(stream: &mut Stream, mut random: Random) -> (Vec<u8>, usize) {
    let (mut got, mut cancelled) = (Vec::new(), 0);
    let mut buf = vec![0; 100_000];
    loop {
        let len = 1 + random.below(buf.len());
        let polls = 1 + random.below(3);
        if random.below(4) == 0 {
            let peeked = within_polls(polls, stream.peek(&mut buf[..len])).await;
            let seen = peeked.map_or(0, |len| len.unwrap());
            let ahead = buf[..seen].to_vec();
            if seen > 0 {
                stream.read_exact(&mut buf[..seen]).await.unwrap();
                assert_eq!(ahead, buf[..seen]);
                got.extend(ahead);
            }
            continue;
        }
        match within_polls(polls, stream.read(&mut buf[..len])).await {
            Some(Ok(0)) => return (got, cancelled),
            Some(len) => got.extend(&buf[..len.unwrap()]),
            None => {
                cancelled += 1;
                let _ = within_polls(polls, stream.readable()).await;
                yield_now().await;
            }
        }
    }
}

#[test]
fn reads_and_writes_are_cancel_safe() {
    in_each_flavor(|| async {
        for seed in [1, 2, 3] {
            let (mut client, mut server) = pair().await;
            // Nothing has been written yet, so at least this read is cancelled under any
            // scheduling.
            let early = within_polls(1, server.read(&mut [0; 100])).await;
            assert!(early.is_none(), "read before anything was written");
            let writing = tokio::spawn(async move {
                let bytes = bytes(seed, LEN);
                write_with_cancellation(&mut client, &bytes, Random::new(seed)).await
            });
            let (got, reads) = read_with_cancellation(&mut server, Random::new(seed + 100)).await;
            let writes = writing.await.unwrap();
            assert_eq!(got.len(), LEN);
            assert_bytes(seed, &got);
            println!("cancelled: {writes} writes, {reads} reads");
        }
    });
}

#[test]
fn cancelled_accept_loses_no_connection() {
    in_each_flavor(|| async {
        let listener = Listener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let clients = tokio::spawn(async move {
            let mut clients = Vec::new();
            for id in 0..40_u8 {
                let mut client = Stream::connect(addr).await.unwrap();
                client.write_all(&[id]).await.unwrap();
                clients.push(client);
            }
            clients
        });
        let mut random = Random::new(7);
        let mut ids = Vec::new();
        while ids.len() < 40 {
            match within_polls(1 + random.below(2), listener.accept()).await {
                Some(accepted) => {
                    let (mut stream, _) = accepted.unwrap();
                    ids.push(stream.read_u8().await.unwrap());
                }
                None => yield_now().await,
            }
        }
        ids.sort_unstable();
        assert_eq!(ids, (0..40).collect::<Vec<u8>>());
        drop(clients.await.unwrap());
    });
}

#[test]
fn cancelled_close_still_delivers_the_data() {
    in_each_flavor(|| async {
        for polls in 1..3 {
            let (mut client, mut server) = pair().await;
            client.write_all(&bytes(5, 300_000)).await.unwrap();
            // The data exceeds the receive window, so `close` cannot finish before the server
            // reads. The future may never be woken meanwhile, so poll it without waiting for a
            // wakeup.
            let mut close = Box::pin(client.close());
            for _ in 0..polls {
                assert!(within_polls(1, &mut close).await.is_none());
                yield_now().await;
            }
            drop(close);
            let mut got = Vec::new();
            server.read_to_end(&mut got).await.unwrap();
            assert_eq!(got.len(), 300_000);
            assert_bytes(5, &got);
        }
    });
}

#[test]
fn wait_delivered_can_be_cancelled_and_retried() {
    in_each_flavor(|| async {
        let (mut client, mut server) = pair().await;
        client.write_all(&bytes(6, 100_000)).await.unwrap();
        let read = client.wait_delivered(Delivered::Read);
        assert!(within_polls(1, read).await.is_none());
        let mut got = vec![0; 100_000];
        server.read_exact(&mut got).await.unwrap();
        assert_bytes(6, &got);
        client.wait_delivered(Delivered::Read).await.unwrap();
        assert_eq!(client.info().state, TcpState::Established);
        let closed = client.close().await.unwrap();
        assert_eq!((closed.acked, closed.read_by_peer), (100_000, true));
    });
}
