//! Tests of RPC deadlines and limits over in-memory pipes. tokio's paused clock makes the times
//! exact to the millisecond.

use std::io::ErrorKind;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aqueduct::msg::tokio::RpcClient;
use aqueduct::msg::{
    CALLS_MAX, CallOptions, ClientConfig, Hello, Json, Mismatch, NAME_BYTES_MAX, Postcard, Role,
    RpcError, ServerConfig, Session, code,
};
use aqueduct::protocol::time::Time;
use aqueduct_testkit::random::Random;
use aqueduct_testkit::tier;
use aqueduct_testkit::wait::{assert_bytes, bytes};
use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::Instant;

use super::service::{ECHO, LONG, LONG_BYTES, PANIC, SILENT, STREAM, SUM, TestServer, WAIT};

/// The capacity of a pipe in each direction, in bytes.
const PIPE: usize = 64 << 10;

/// Returns the milliseconds elapsed since `since` on tokio's clock.
fn millis_since(since: Instant) -> u128 {
    since.elapsed().as_millis()
}

impl TestServer {
    async fn piped(&self) -> RpcClient {
        let (ours, theirs) = duplex(PIPE);
        self.server.serve_io(theirs).unwrap();
        over(ours, Hello::default()).await.unwrap()
    }
}

async fn over(pipe: DuplexStream, hello: Hello) -> Result<RpcClient, RpcError> {
    RpcClient::over_io(pipe, hello, ClientConfig::default()).await
}

#[tokio::test(start_paused = true)]
async fn rpc_calls_round_trip_raw_bytes_and_serialized_values() {
    let mut fixture = TestServer::new();
    let client = fixture.piped().await;
    assert_eq!(client.peer().node, "b");
    for len in [0, 1, 1_000, 65_536, 65_537, 1 << 20] {
        let body = Bytes::from(bytes(3, len));
        let response = client.call(ECHO, body.clone()).await.unwrap();
        assert!(response == body, "{len} bytes");
    }
    let numbers = vec![1_u64, 20, 300];
    let sum: u64 = client.call_value(&Postcard, SUM, &numbers).await.unwrap();
    assert_eq!(sum, 321);
    let value = ("seven".to_owned(), -7);
    let echo: (String, i32) = client.call_value(&Json, ECHO, &value).await.unwrap();
    assert_eq!(echo, value);
    let error = client
        .call_value::<_, u64>(&Json, SUM, &"no numbers".to_owned())
        .await;
    assert!(!error.unwrap_err().maybe_executed());
    client.notify(9, "by the way".into()).unwrap();
    assert_eq!(fixture.notified.recv().await.unwrap(), "by the way");
    let error = client.call(99, Bytes::new()).await.unwrap_err();
    let is_unknown =
        |error: &RpcError| matches!(error, RpcError::Remote(it) if it.code == code::UNKNOWN_METHOD);
    assert!(is_unknown(&error) && !error.maybe_executed());
    let health = client.health();
    assert!(health.is_open && health.leaves.is_none() && health.calls == 0);
    assert_eq!(health.evidence, None, "a pipe has no transport evidence");
}

#[tokio::test(start_paused = true)]
async fn dropping_a_call_future_cancels_its_handler() {
    let fixture = TestServer::new();
    let client = fixture.piped().await;
    for _ in 0..3 {
        let call = client.call(WAIT, Bytes::new());
        tokio::select! {
            _ = call => panic!("the handler was not released"),
            () = fixture.begun(1) => {}
        }
        assert_eq!(client.calls(), 0, "cancelled at once");
        fixture.cancelled(1).await;
    }
    // A future that is never polled sends no request.
    drop(client.call(WAIT, Bytes::new()));
    // A call that is dropped before the writer task runs is never sent.
    tokio::select! {
        biased;
        _ = client.call(WAIT, Bytes::new()) => panic!("the call cannot have completed"),
        () = std::future::ready(()) => {}
    }
    assert_eq!(client.call(ECHO, "x".into()).await.unwrap(), "x");
    assert_eq!(fixture.shared.begun.available_permits(), 0);
    assert_eq!(fixture.shared.running.load(Ordering::SeqCst), 0);
}

#[tokio::test(start_paused = true)]
async fn deadline_ends_the_call_on_both_sides() {
    let fixture = TestServer::new();
    let client = fixture.piped().await;
    let began = Instant::now();
    let timeout = Some(Duration::from_millis(250));
    let mut options = CallOptions::default();
    options.timeout = timeout;
    let late = client.call_with(WAIT, Bytes::new(), &options).await;
    let maybe_executed = true;
    assert_eq!(late, Err(RpcError::Deadline { maybe_executed }));
    assert_eq!(millis_since(began), 250);
    fixture.cancelled(1).await;
    // Without options, the default timeout of 30 s applies.
    let late = client.call(WAIT, Bytes::new()).await;
    assert_eq!(late, Err(RpcError::Deadline { maybe_executed }));
    assert_eq!(millis_since(began), 30_250);
    fixture.cancelled(1).await;
}

#[tokio::test(start_paused = true)]
async fn handshake_rejects_silent_and_wrong_peers() {
    let (ours, _silent) = duplex(PIPE);
    let began = Instant::now();
    let error = over(ours, Hello::default()).await.unwrap_err();
    assert!(matches!(error, RpcError::NotSent(_)), "{error}");
    assert_eq!(millis_since(began), 10_000);

    let fixture = TestServer::new();
    let (ours, theirs) = duplex(PIPE);
    fixture.server.serve_io(theirs).unwrap();
    let expect_node = "c".into();
    let wanted = Hello {
        expect_node,
        ..Hello::default()
    };
    let error = over(ours, wanted).await.unwrap_err();
    let is_node = matches!(&error, RpcError::WrongPeer(Mismatch::Node { got, .. }) if got == "b");
    assert!(is_node, "{error}");

    // The name in the client's HELLO must match the authenticated name, such as that of a
    // certificate.
    let named = |node: &'static str| Hello {
        node: node.into(),
        ..Hello::default()
    };
    for (claimed, is_accepted) in [("mallory", false), ("alice", true)] {
        let (ours, theirs) = duplex(PIPE);
        fixture.server.serve_io_of("alice".into(), theirs).unwrap();
        let client = over(ours, named(claimed)).await;
        assert_eq!(client.is_ok(), is_accepted, "{claimed}: {client:?}");
    }

    // The server closes the connection of a client that sends no HELLO.
    let (mut ours, theirs) = duplex(PIPE);
    fixture.server.serve_io(theirs).unwrap();
    let mut wire_bytes = Vec::new();
    ours.read_to_end(&mut wire_bytes).await.unwrap();
    assert!(wire_bytes.windows(4).any(|bytes| bytes == b"AQM1"));
}

/// An empty authenticated name would let the client claim any identity.
#[tokio::test(start_paused = true)]
async fn empty_or_overlong_authenticated_name_is_rejected() {
    let fixture = TestServer::new();
    for node in [Bytes::new(), vec![b'n'; NAME_BYTES_MAX + 1].into()] {
        let (ours, theirs) = duplex(PIPE);
        let error = fixture.server.serve_io_of(node, theirs).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput);
        assert!(over(ours, Hello::default()).await.is_err(), "it is closed");
    }
    let (ours, theirs) = duplex(PIPE);
    let node = Bytes::from(vec![b'n'; NAME_BYTES_MAX]);
    fixture.server.serve_io_of(node.clone(), theirs).unwrap();
    let hello = Hello {
        node,
        ..Hello::default()
    };
    over(ours, hello).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn client_refuses_to_send_an_invalid_hello() {
    let hello = Hello {
        max_frame: 0,
        ..Hello::default()
    };
    let error = over(duplex(PIPE).0, hello).await.unwrap_err();
    assert!(matches!(error, RpcError::NotSent(_)), "{error}");
}

#[tokio::test(start_paused = true)]
async fn running_and_queued_calls_are_bounded() {
    // One connection may use only half of these handlers.
    let config = ServerConfig::default().with_threads(4).with_waiting(3);
    let fixture = TestServer::with(Hello::default(), config);
    let client = fixture.piped().await;
    let calls: Vec<_> = (0..10)
        .map(|_| {
            let client = client.clone();
            tokio::spawn(async move { client.call(WAIT, Bytes::new()).await })
        })
        .collect();
    let (mut refused, mut answered) = (0, 0);
    fixture.begun(2).await;
    for call in calls {
        match call.await.unwrap() {
            Ok(response) => {
                assert_eq!(response, "late");
                answered += 1;
            }
            Err(RpcError::Remote(status)) => {
                assert!(status.refused && status.code == code::OVERLOADED);
                refused += 1;
            }
            Err(RpcError::Deadline { .. }) => answered += 1,
            Err(error) => panic!("{error}"),
        }
        fixture.shared.release.notify_waiters();
    }
    assert_eq!((refused, answered), (5, 5));
    assert_eq!(fixture.shared.running_peak.load(Ordering::SeqCst), 2);
    // The handler slots are free again.
    assert_eq!(client.call(ECHO, "x".into()).await.unwrap(), "x");
}

#[tokio::test(start_paused = true)]
async fn client_rejects_calls_over_its_limit() {
    let fixture = TestServer::new();
    let client = fixture.piped().await;
    let calls: Vec<_> = (0..CALLS_MAX)
        .map(|_| {
            let client = client.clone();
            tokio::spawn(async move { client.call(WAIT, Bytes::new()).await })
        })
        .collect();
    fixture.begun(32).await;
    assert_eq!(client.calls(), CALLS_MAX);
    let error = client.call(ECHO, Bytes::new()).await.unwrap_err();
    assert_eq!(error, RpcError::Overloaded);
    calls.iter().for_each(|call| call.abort());
    for call in calls {
        assert!(call.await.unwrap_err().is_cancelled());
    }
    assert_eq!(client.call(ECHO, "x".into()).await.unwrap(), "x");
}

#[tokio::test(start_paused = true)]
async fn handler_panic_returns_error_and_frees_its_slot() {
    let config = ServerConfig::default().with_threads(1);
    let fixture = TestServer::with(Hello::default(), config);
    let client = fixture.piped().await;
    for _ in 0..3 {
        let error = client.call(PANIC, Bytes::new()).await.unwrap_err();
        let is_panic = matches!(&error, RpcError::Remote(it) if it.code == code::PANICKED);
        assert!(is_panic && error.maybe_executed(), "{error}");
    }
    assert_eq!(client.call(ECHO, "x".into()).await.unwrap(), "x");
}

#[tokio::test(start_paused = true)]
async fn large_bodies_do_not_block_small_calls() {
    const LEN: usize = 8 << 20;
    let fixture = TestServer::new();
    let client = fixture.piped().await;
    let options = CallOptions::default();
    let (mut request, mut response) = client.call_streaming(STREAM, &options).unwrap();
    let writer = tokio::spawn(async move {
        request.write_all(&bytes(8, LEN)).await.unwrap();
        request.shutdown().await.unwrap();
    });
    // The response is not being read yet, so it fills its window and stalls.
    for _ in 0..100 {
        let small = client.call(ECHO, "quick".into()).await;
        assert_eq!(small.unwrap(), "quick");
    }
    assert!(!writer.is_finished());
    let mut got = Vec::new();
    response.read_to_end(&mut got).await.unwrap();
    writer.await.unwrap();
    assert_eq!(got.len(), LEN);
    assert_bytes(8, &got);
}

#[tokio::test(start_paused = true)]
async fn stalled_or_dropped_body_ends_the_call() {
    let fixture = TestServer::new();
    let client = fixture.piped().await;
    let options = CallOptions::default();
    // A stalled request body holds its handler for at most 30 s.
    let (mut request, mut response) = client.call_streaming(ECHO, &options).unwrap();
    request.send("the beginning".into()).await.unwrap();
    let began = Instant::now();
    let error = response.next_chunk().await.unwrap_err();
    assert!(matches!(error, RpcError::Remote(_)), "{error}");
    assert_eq!(millis_since(began), 30_000);
    assert!(request.send("more".into()).await.is_err());
    // A client that sends one byte per second also holds its handler for at most 30 s.
    let (mut request, response) = client.call_streaming(ECHO, &options).unwrap();
    let began = Instant::now();
    while request.send("x".into()).await.is_ok() {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert!((30_000..32_000).contains(&millis_since(began)));
    drop(response);

    // A client that does not read the response also holds its handler for at most 30 s.
    let (mut request, response) = client.call_streaming(STREAM, &options).unwrap();
    let began = Instant::now();
    let sent = request.write_all(&bytes(1, 4 << 20)).await;
    assert!(sent.is_err() && fixture.shared.running.load(Ordering::SeqCst) == 0);
    assert_eq!(millis_since(began), 30_000);
    drop(response);

    // Dropping an unfinished request writer cancels the call.
    let (request, mut response) = client.call_streaming(WAIT, &options).unwrap();
    fixture.begun(1).await;
    drop(request);
    fixture.cancelled(1).await;
    assert!(response.next_chunk().await.unwrap_err().maybe_executed());
    // Dropping the response reader also cancels the call.
    let (_request, response) = client.call_streaming(WAIT, &options).unwrap();
    fixture.begun(1).await;
    drop(response);
    fixture.cancelled(1).await;
}

#[tokio::test(start_paused = true)]
async fn dropping_a_stalled_response_frees_its_handler() {
    let config = ServerConfig::default().with_threads(1);
    let fixture = TestServer::with(Hello::default(), config);
    let client = fixture.piped().await;
    for _ in 0..3 {
        let bodies = client.call_streaming(SILENT, &CallOptions::default());
        fixture.begun(1).await;
        drop(bodies);
        // This call succeeds only if the single handler slot has been released.
        assert_eq!(client.call(ECHO, "x".into()).await.unwrap(), "x");
    }
    let departing = fixture.piped().await;
    let bodies = departing.call_streaming(SILENT, &CallOptions::default());
    fixture.begun(1).await;
    drop((departing, bodies));
    assert_eq!(client.call(ECHO, "x".into()).await.unwrap(), "x");
}

#[tokio::test(start_paused = true)]
async fn expired_queued_call_is_never_started() {
    let config = ServerConfig::default().with_threads(1);
    let fixture = TestServer::with(Hello::default(), config);
    let client = fixture.piped().await;
    let theirs = client.clone();
    let first = tokio::spawn(async move { theirs.call(WAIT, Bytes::new()).await });
    fixture.begun(1).await;
    let options = CallOptions::default().with_timeout(Duration::from_millis(50));
    for _ in 0..10 {
        let late = client.call_with(WAIT, Bytes::new(), &options).await;
        assert!(matches!(late, Err(RpcError::Deadline { .. })), "{late:?}");
    }
    fixture.shared.release.notify_one();
    assert_eq!(first.await.unwrap().unwrap(), "late");
    assert_eq!(client.call(ECHO, "x".into()).await.unwrap(), "x");
    assert_eq!(fixture.shared.begun.available_permits(), 0);
}

/// The server buffers unread responses up to a limit. Beyond that limit, each unread response
/// occupies one of the handler slots available to its client, for at most 30 s.
#[tokio::test(start_paused = true)]
async fn unread_responses_are_bounded_and_block_no_calls() {
    let fixture = TestServer::new();
    let (client, other) = (fixture.piped().await, fixture.piped().await);
    let options = CallOptions::default();
    let unread = |count: usize| {
        let begin = |_| client.call_streaming(LONG, &options).unwrap();
        (0..count).map(begin).collect::<Vec<_>>()
    };
    let few = unread(10);
    fixture.begun(10).await;
    // Let all responses advance until flow control stops them.
    tokio::time::sleep(Duration::from_secs(5)).await;
    for len in [0, 10, 100_000] {
        let body = Bytes::from(bytes(1, len));
        let quick = tokio::time::timeout(Duration::from_secs(1), client.call(ECHO, body.clone()));
        assert!(quick.await.unwrap().unwrap() == body, "{len} bytes");
    }

    // This client may use half of the handler slots. An unread response now occupies each of them.
    let many = unread(200);
    tokio::time::sleep(Duration::from_secs(5)).await;
    let begun = fixture.shared.begun.available_permits();
    println!("{begun} of 200 have begun");
    assert!((20..=32).contains(&begun));
    assert_eq!(other.call(ECHO, "x".into()).await.unwrap(), "x");

    // Every response arrives complete once it is read, including those that were delayed.
    let mut whole = 0;
    for (_, mut response) in few.into_iter().chain(many) {
        let mut got = Vec::new();
        if response.read_to_end(&mut got).await.is_ok() {
            assert_eq!(got.len(), LONG_BYTES);
            assert_bytes(7, &got);
            whole += 1;
        }
    }
    assert_eq!(whole, 210);
    drop(unread(40));
    assert_eq!(client.call(ECHO, "x".into()).await.unwrap(), "x");
}

/// There are more concurrent uploads than handlers, so some uploads wait unread. Neither the
/// waiting uploads nor one additional slow upload may block the running calls.
#[tokio::test(start_paused = true)]
async fn queued_uploads_do_not_block_running_ones() {
    const LEN: usize = 4 << 20;
    let fixture = TestServer::new();
    let client = fixture.piped().await;
    let options = CallOptions::default();
    let (mut slow, _response) = client.call_streaming(STREAM, &options).unwrap();
    let uploads: Vec<_> = (0..tier(50, 100))
        .map(|seed| {
            let client = client.clone();
            tokio::spawn(async move {
                let response = client.call(ECHO, bytes(seed, LEN).into()).await.unwrap();
                assert_eq!(response.len(), LEN);
                assert_bytes(seed, &response);
            })
        })
        .collect();
    for upload in uploads {
        slow.send("x".into()).await.unwrap();
        upload.await.unwrap();
        assert_eq!(client.call(ECHO, "quick".into()).await.unwrap(), "quick");
    }
}

/// The peer never reads, so the server cannot flush its output. The connection's task must still
/// exit, 5 s after the RPC session has ended.
#[tokio::test(start_paused = true)]
async fn connection_task_exits_although_peer_never_reads() {
    let (ours, mut theirs) = duplex(1 << 10);
    let fixture = TestServer::new();
    fixture.server.serve_io(ours).unwrap();
    let began = Instant::now();
    // Send a valid HELLO, followed by requests whose responses are never read.
    let mut wire_bytes = hello();
    for id in 0..100_u64 {
        wire_bytes.extend(request(2 * id + 1, ECHO, &bytes(1, 1_000)));
    }
    theirs.write_all(&wire_bytes).await.unwrap();
    // An invalid frame ends the session while it still has output queued.
    let _ = theirs.write_all(&[0xff; 1 << 16]).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(fixture.server.connections(), 0);
    assert!(theirs.write_all(&[0; 1 << 16]).await.is_err(), "closed");
    assert!(millis_since(began) >= 60_000);
}

fn frame(kind: u8, method: u16, id: u64, payload: &[u8]) -> Vec<u8> {
    let len = u32::try_from(payload.len()).unwrap();
    let head = [
        &[kind, 0][..],
        &method.to_be_bytes(),
        &len.to_be_bytes(),
        &id.to_be_bytes(),
    ];
    [&head.concat(), payload].concat()
}

fn hello() -> Vec<u8> {
    let mut payload = b"AQM1\0\x01\0\0\0\0".to_vec();
    payload.extend([0; 16 + 8]);
    payload.extend((1_u32 << 20).to_be_bytes());
    payload.extend([0; 2 + 3]);
    frame(0, 0, 0, &payload)
}

fn request(id: u64, method: u16, body: &[u8]) -> Vec<u8> {
    frame(1, method, id, body)
}

/// The server responds and disconnects. The client's next write fails, but it must still read the
/// response from the pipe.
#[tokio::test(start_paused = true)]
async fn client_still_reads_response_after_its_writes_fail() {
    let (ours, mut theirs) = duplex(PIPE);
    theirs.write_all(&hello()).await.unwrap();
    let client = over(ours, Hello::default()).await.unwrap();
    let call = tokio::spawn({
        let client = client.clone();
        async move { client.call(ECHO, "question".into()).await }
    });
    let mut received = Vec::new();
    while !received.ends_with(b"question") {
        theirs.read_buf(&mut received).await.unwrap();
    }
    theirs.write_all(&frame(2, 0, 1, b"answer")).await.unwrap();
    drop(theirs);
    client.notify(9, "by the way".into()).unwrap();
    assert_eq!(call.await.unwrap().unwrap(), "answer");
    assert!(client.call(ECHO, Bytes::new()).await.is_err(), "it is gone");
}

/// The server closes each connection that sends random frames, and keeps serving other clients.
#[tokio::test(start_paused = true)]
async fn invalid_frames_close_only_their_own_connection() {
    let fixture = TestServer::new();
    for seed in 0..200 {
        println!("seed {seed}");
        let mut random = Random::new(seed);
        let (ours, mut theirs) = duplex(PIPE);
        fixture.server.serve_io(ours).unwrap();
        let mut wire_bytes = hello();
        if random.below(4) == 0 {
            wire_bytes.clear();
        }
        for _ in 0..random.below(200) {
            let kind = u8::try_from(random.below(14)).unwrap();
            let (method, id) = (random.below(7), random.below(40));
            let body = bytes(seed, random.below(400));
            let (method, id) = (u16::try_from(method).unwrap(), u64::try_from(id).unwrap());
            wire_bytes.extend(frame(kind, method, id, &body));
        }
        let _ = theirs.write_all(&wire_bytes).await;
        let _ = theirs.shutdown().await;
        let mut response = Vec::new();
        theirs.read_to_end(&mut response).await.unwrap();
    }
    let client = fixture.piped().await;
    assert_eq!(client.call(ECHO, "x".into()).await.unwrap(), "x");
    assert_eq!(fixture.server.connections(), 1);
}

#[tokio::test(start_paused = true)]
async fn go_away_finishes_running_calls_and_rejects_new_ones() {
    let fixture = TestServer::new();
    let client = fixture.piped().await;
    let theirs = client.clone();
    let call = tokio::spawn(async move { theirs.call(WAIT, Bytes::new()).await });
    fixture.begun(1).await;
    fixture.server.go_away("maintenance");
    let refused = loop {
        // Until the client learns of the shutdown, it still sends calls, which the server refuses.
        match client.call(ECHO, Bytes::new()).await {
            Err(RpcError::Remote(status)) => assert_eq!(status.code, code::GOING_AWAY),
            other => break other.unwrap_err(),
        }
    };
    assert_eq!(refused, RpcError::Closed("maintenance".into()));
    assert_eq!(client.health().leaves.as_deref(), Some("maintenance"));
    assert!(!client.is_open());
    fixture.shared.release.notify_one();
    assert_eq!(call.await.unwrap().unwrap(), "late");
    // After the server is dropped, calls fail without being executed.
    drop(fixture);
    let error = client.call(ECHO, Bytes::new()).await.unwrap_err();
    assert!(!error.maybe_executed());
}

#[tokio::test(start_paused = true)]
async fn connections_over_the_limit_are_closed() {
    let config = ServerConfig::default().with_connections(2);
    let fixture = TestServer::with(Hello::default(), config);
    let (first, second) = (fixture.piped().await, fixture.piped().await);
    let (mut ours, theirs) = duplex(PIPE);
    assert!(fixture.server.serve_io(theirs).is_err());
    assert_eq!(ours.read(&mut [0; 8]).await.unwrap(), 0);
    drop(first);
    while fixture.server.connections() > 1 {
        tokio::task::yield_now().await;
    }
    // Retry, because the slot is free only when the closed connection's task has exited.
    let third = loop {
        let (ours, theirs) = duplex(PIPE);
        if fixture.server.serve_io(theirs).is_ok() {
            break over(ours, Hello::default()).await.unwrap();
        }
        tokio::task::yield_now().await;
    };
    for client in [second, third] {
        assert_eq!(client.call(ECHO, "x".into()).await.unwrap(), "x");
    }
}

/// Waits for data, and returns all that has arrived.
async fn read_some(pipe: &mut DuplexStream) -> Vec<u8> {
    let mut data = Vec::with_capacity(PIPE);
    pipe.read_buf(&mut data).await.unwrap();
    data
}

/// The client's task is not polled between the end of the stream and the call, as when its runtime
/// stands still.
#[tokio::test(start_paused = true)]
async fn call_is_not_sent_into_a_stream_whose_end_is_waiting() {
    let (ours, mut theirs) = duplex(PIPE);
    let mut server = Session::new(Role::Acceptor, Hello::default());
    theirs
        .write_all(&server.poll_output().unwrap())
        .await
        .unwrap();
    let client = over(ours, Hello::default()).await.unwrap();
    server.handle_bytes(Time::ZERO, &read_some(&mut theirs).await);
    server.ping(Time::ZERO).unwrap();
    theirs
        .write_all(&server.poll_output().unwrap())
        .await
        .unwrap();
    theirs.shutdown().await.unwrap();
    let error = client.call(ECHO, "late".into()).await.unwrap_err();
    assert!(!error.maybe_executed(), "{error}");
}

/// The client writes its call before it sees anything of the server's pings and close.
#[tokio::test(start_paused = true)]
async fn call_to_a_server_that_has_given_up_on_its_pings_may_be_retried() {
    let fixture = TestServer::new();
    let ((ours, mut near), (mut far, theirs)) = (duplex(PIPE), duplex(PIPE));
    fixture.server.serve_io(theirs).unwrap();
    let config = ClientConfig::default().with_pings(None);
    let connecting = tokio::spawn(RpcClient::over_io(ours, Hello::default(), config));
    far.write_all(&read_some(&mut near).await).await.unwrap();
    near.write_all(&read_some(&mut far).await).await.unwrap();
    let client = connecting.await.unwrap().unwrap();
    let mut unread = Vec::new();
    far.read_to_end(&mut unread).await.unwrap();

    let call = tokio::spawn(async move { client.call(ECHO, "late".into()).await });
    assert!(read_some(&mut near).await.ends_with(b"late"));
    near.write_all(&unread).await.unwrap();
    drop(near);
    let error = call.await.unwrap().unwrap_err();
    assert!(!error.maybe_executed(), "{error}");
}

/// On one worker the order of the tasks is fixed, and a woken task runs next.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn callers_that_are_woken_together_share_their_next_write() {
    const CALLERS: u64 = 8;
    let count = |data: &[u8], body: &[u8]| data.windows(5).filter(|it| *it == body).count() as u64;
    let peer = async move {
        let (ours, mut theirs) = duplex(PIPE);
        theirs.write_all(&hello()).await.unwrap();
        let client = over(ours, Hello::default()).await.unwrap();
        for _ in 0..CALLERS {
            let client = client.clone();
            tokio::spawn(async move {
                let response = client.call(ECHO, "first".into()).await.unwrap();
                client.call(ECHO, response).await
            });
        }
        let mut received = Vec::with_capacity(PIPE);
        while count(&received, b"first") < CALLERS {
            theirs.read_buf(&mut received).await.unwrap();
        }
        let responses =
            Vec::from_iter((0..CALLERS).flat_map(|it| frame(2, 0, 2 * it + 1, b"again")));
        theirs.write_all(&responses).await.unwrap();
        theirs.read_buf(&mut received).await.unwrap();
        count(&received, b"again")
    };
    assert_eq!(tokio::spawn(peer).await.unwrap(), CALLERS);
}
