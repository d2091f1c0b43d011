//! The conformance cases over the async API, for real and for simulated streams.

use std::io::ErrorKind;
use std::time::Duration;

use aqueduct_testkit::random::Random;
use aqueduct_testkit::wait::{assert_bytes, bytes};
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout, timeout_at};

use super::{Stream, in_each_flavor, pair};
use crate::conformance::{BASIC, RACERS, ROUNDS, TRIES, Tally};

const SHORT: Duration = Duration::from_millis(1);

/// Spawns a task that reads until EOF and returns the tally of the data.
fn spawn_tally(mut from: impl AsyncRead + Unpin + Send + 'static) -> JoinHandle<Tally> {
    tokio::spawn(async move {
        let mut tally = Tally::default();
        let mut buf = vec![0; 64 << 10];
        loop {
            match from.read(&mut buf).await.unwrap() {
                0 => return tally,
                len => tally.add(&buf[..len]),
            }
        }
    })
}

#[test]
fn bidirectional_transfer_arrives_intact() {
    in_each_flavor(|| async {
        let (client, server) = pair().await;
        let ends = [(client, 1), (server, 2)].map(|(stream, seed)| {
            let (mut from, mut to) = stream.into_split();
            let writing = tokio::spawn(async move {
                let mut random = Random::new(seed);
                let all = bytes(seed, BASIC);
                let mut at = 0;
                while at < all.len() {
                    let end = all.len().min(at + 1 + random.below(100_000));
                    at += to.write(&all[at..end]).await.unwrap();
                }
            });
            tokio::spawn(async move {
                let mut got = Vec::new();
                from.read_to_end(&mut got).await.unwrap();
                assert_eq!(got.len(), BASIC);
                assert_bytes(3 - seed, &got);
                writing.await.unwrap();
            })
        });
        for end in ends {
            end.await.unwrap();
        }
    });
}

#[test]
fn alternating_requests_and_responses_arrive_in_order() {
    in_each_flavor(|| async {
        let (mut client, mut server) = pair().await;
        let responder = tokio::spawn(async move {
            for round in 0..ROUNDS {
                assert_eq!(server.read_u64().await.unwrap(), 2 * round);
                server.write_u64(2 * round + 1).await.unwrap();
            }
        });
        for round in 0..ROUNDS {
            client.write_u64(2 * round).await.unwrap();
            assert_eq!(client.read_u64().await.unwrap(), 2 * round + 1);
        }
        responder.await.unwrap();
    });
}

#[test]
fn racing_readers_receive_each_byte_once() {
    in_each_flavor(|| async {
        let (mut client, server) = pair().await;
        let sent = bytes(3, 1 << 20);
        let mut expected = Tally::default();
        expected.add(&sent);
        let writing = tokio::spawn(async move { client.write_all(&sent).await.unwrap() });
        let server = Arc::new(server);
        let racing: Vec<_> = (0..RACERS)
            .map(|_| {
                let stream = server.clone();
                tokio::spawn(async move {
                    let mut tally = Tally::default();
                    for _ in 0..TRIES {
                        let mut buf = [0; 1_000];
                        let _ = timeout(SHORT, stream.readable()).await;
                        match stream.try_read(&mut buf) {
                            Ok(len) => tally.add(&buf[..len]),
                            Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
                        }
                    }
                    tally
                })
            })
            .collect();
        let mut raced = Tally::default();
        for racer in racing {
            raced = raced.with(racer.await.unwrap());
        }
        let server = Arc::into_inner(server).expect("the racers have finished");
        let rest = spawn_tally(server);
        writing.await.unwrap();
        assert_eq!(raced.with(rest.await.unwrap()), expected);
    });
}

#[test]
fn racing_writers_lose_no_accepted_bytes() {
    in_each_flavor(|| async {
        let (client, server) = pair().await;
        let counting = spawn_tally(server);
        let client = Arc::new(client);
        let racing: Vec<_> = (0_u64..)
            .take(RACERS)
            .map(|seed| {
                let stream = client.clone();
                tokio::spawn(async move {
                    let bytes = bytes(seed, 100_000);
                    let mut tally = Tally::default();
                    for _ in 0..TRIES {
                        let _ = timeout(SHORT, stream.writable()).await;
                        match stream.try_write(&bytes) {
                            Ok(len) => tally.add(&bytes[..len]),
                            Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
                        }
                    }
                    tally
                })
            })
            .collect();
        let mut raced = Tally::default();
        for racer in racing {
            raced = raced.with(racer.await.unwrap());
        }
        drop(client);
        assert_eq!(counting.await.unwrap(), raced);
    });
}

#[test]
fn read_timeout_consumes_no_data() {
    in_each_flavor(|| async {
        let (mut client, mut server) = pair().await;
        for round in 0..3 {
            let mut buf = [0; 8];
            timeout(SHORT, server.read(&mut buf)).await.unwrap_err();
            client.write_all(&[round; 8]).await.unwrap();
            server.read_exact(&mut buf).await.unwrap();
            assert_eq!(buf, [round; 8]);
        }
    });
}

#[test]
fn write_timeout_loses_no_accepted_bytes() {
    in_each_flavor(|| async {
        let (mut client, server) = pair().await;
        let chunk = bytes(4, 100_000);
        let mut accepted = Tally::default();
        while let Ok(len) = timeout(SHORT * 20, client.write(&chunk)).await {
            accepted.add(&chunk[..len.unwrap()]);
        }
        let counting = spawn_tally(server);
        client.write_all(&chunk).await.unwrap();
        accepted.add(&chunk);
        drop(client);
        assert_eq!(counting.await.unwrap(), accepted);
    });
}

#[test]
fn past_deadline_fails_only_calls_that_would_block() {
    in_each_flavor(|| async {
        let (mut client, mut server) = pair().await;
        let past = Instant::now() - Duration::from_millis(5);
        let mut buf = [0; 7];
        timeout_at(past, server.read(&mut buf)).await.unwrap_err();
        // An operation that does not block succeeds even after the deadline.
        timeout_at(past, client.write_all(b"in time"))
            .await
            .unwrap()
            .unwrap();
        server.read_exact(&mut buf).await.unwrap();
        assert_eq!(&buf, b"in time");
    });
}

/// Checks that a blocked read and a blocked write both time out after `limit`, and that the stream
/// still works afterwards.
async fn assert_both_directions_time_out(limit: Duration) {
    let (client, mut server) = pair().await;
    let (mut from, mut to) = client.into_split();
    let writing = tokio::spawn(async move {
        let mut accepted = 0;
        while let Ok(len) = timeout(limit, to.write(&[7; 100_000])).await {
            accepted += len.unwrap();
        }
        (accepted, to)
    });
    timeout(limit, from.read(&mut [0; 8])).await.unwrap_err();
    let (accepted, _to) = writing.await.unwrap();
    let reading = tokio::spawn(async move {
        let mut got = vec![0; accepted];
        server.read_exact(&mut got).await.unwrap();
        assert!(got.iter().all(|byte| *byte == 7));
        server.write_all(b"got it").await.unwrap();
    });
    from.read_exact(&mut [0; 6]).await.unwrap();
    reading.await.unwrap();
}

#[test]
fn blocked_reads_and_writes_honor_an_immediate_timeout() {
    in_each_flavor(|| assert_both_directions_time_out(Duration::ZERO));
}

#[test]
fn blocked_reads_and_writes_honor_a_100_ms_timeout() {
    in_each_flavor(|| assert_both_directions_time_out(Duration::from_millis(100)));
}

#[test]
fn closing_unblocks_calls_before_their_timeout() {
    in_each_flavor(|| async {
        let (client, _server) = pair().await;
        let limit = Duration::from_secs(50);
        let (mut from, mut to) = client.into_split();
        let (begun, begins) = tokio::sync::oneshot::channel();
        let writing = tokio::spawn(async move {
            begun.send(()).unwrap();
            while let Ok(Ok(_)) = timeout(limit, to.write(&[7; 100_000])).await {}
            to
        });
        begins.await.unwrap();
        from.as_ref().abort(300);
        let read = timeout(limit, from.read(&mut [0; 8])).await.expect("ended");
        assert!(matches!(read, Ok(0)) || read.is_err());
        let mut to = writing.await.unwrap();
        let error = to.write(b"x").await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::BrokenPipe);
    });
}

#[test]
fn all_methods_can_run_concurrently() {
    in_each_flavor(|| async {
        let (client, server) = pair().await;
        let (mut from, mut to) = server.into_split();
        let echo = tokio::spawn(async move { drop(tokio::io::copy(&mut from, &mut to).await) });
        let client = Arc::new(client);
        let methods: [fn(&Stream); 6] = [
            |stream| drop(stream.try_read(&mut [0; 1_024])),
            |stream| drop(stream.try_write(&[1; 1_024])),
            |stream| assert!(stream.local_addr().is_ok() && stream.peer_addr().is_ok()),
            |stream| stream.set_nodelay(true).unwrap(),
            |stream| stream.set_linger(None).unwrap(),
            |stream| assert!(stream.info().path_mtu > 0 && stream.take_error().unwrap().is_none()),
        ];
        let mut tasks: Vec<_> = methods
            .into_iter()
            .flat_map(|method| [method; 3])
            .map(|method| {
                let stream = client.clone();
                tokio::spawn(async move {
                    for _ in 0..100 {
                        method(&stream);
                        tokio::task::yield_now().await;
                    }
                })
            })
            .collect();
        for _ in 0..3 {
            let stream = client.clone();
            tasks.push(tokio::spawn(async move {
                for _ in 0..20 {
                    let _ = timeout(SHORT, stream.readable()).await;
                    let _ = timeout(SHORT, stream.writable()).await;
                    let _ = timeout(SHORT, stream.peek(&mut [0; 16])).await;
                }
            }));
        }
        for task in tasks {
            task.await.unwrap();
        }
        client.abort(300);
        echo.await.unwrap();
    });
}
