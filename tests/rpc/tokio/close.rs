//! Tests of how async RPC connections close, and of events that must not close them. They use
//! in-memory pipes and tokio's paused clock.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aqueduct::detect::{Deadline, Pinger};
use aqueduct::msg::tokio::{BodyReader, CallCx, Pool, Reply, RpcClient, RpcServer, Service};
use aqueduct::msg::{
    CallOptions, Class, ClientConfig, Hello, PoolConfig, RpcError, ServerConfig, Status, code,
};
use aqueduct::tokio::Stream;
use aqueduct_testkit::wait::{assert_bytes, bytes};
use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, ReadBuf, duplex};
use tokio::time::Instant;

use super::service::{ECHO, STREAM, TestServer, WAIT};

const PIPE: usize = 64 << 10;

async fn client(server: &RpcServer) -> Result<RpcClient, RpcError> {
    let (ours, theirs) = duplex(PIPE);
    server.serve_io(theirs).unwrap();
    RpcClient::over_io(ours, Hello::default(), ClientConfig::default()).await
}

/// A service that panics in its notification handler and in its streaming response.
struct PanickingService;

struct PanickingBody;

impl AsyncRead for PanickingBody {
    fn poll_read(
        self: std::pin::Pin<&mut Self>,
        _: &mut std::task::Context<'_>,
        _: &mut ReadBuf<'_>,
    ) -> std::task::Poll<std::io::Result<()>> {
        panic!("this body is meant to panic")
    }
}

impl Service for PanickingService {
    async fn call(&self, cx: CallCx, body: BodyReader) -> Result<Reply, Status> {
        if cx.method == STREAM {
            return Ok(Reply::stream(PanickingBody));
        }
        body.read_whole(100)
            .await
            .map(Reply::Whole)
            .map_err(|_| Status::new(300, ""))
    }

    async fn notify(&self, _: CallCx, _: Bytes) {
        panic!("this handler is meant to panic")
    }
}

#[tokio::test(start_paused = true)]
async fn handler_panic_frees_its_slot_for_waiting_calls() {
    let config = ServerConfig::default().with_threads(1);
    let server = RpcServer::with_service(Hello::default(), config, PanickingService);
    let client = client(&server).await.unwrap();
    for _ in 0..5 {
        client.notify(1, Bytes::new()).unwrap();
        let torn = client.call(STREAM, Bytes::new());
        let whole = client.call(ECHO, "x".into());
        let (torn, whole) = tokio::join!(torn, whole);
        let error = torn.unwrap_err();
        let is_panic = matches!(&error, RpcError::Remote(it) if it.code == code::PANICKED);
        assert!(is_panic && error.maybe_executed(), "{error}");
        assert_eq!(whole.unwrap(), "x");
    }
}

#[tokio::test(start_paused = true)]
async fn one_client_cannot_occupy_all_handlers() {
    let config = ServerConfig::default().with_threads(8).with_waiting(10);
    let fixture = TestServer::with(Hello::default(), config);
    let greedy = client(&fixture.server).await.unwrap();
    let calls: Vec<_> = (0..100)
        .map(|_| {
            let greedy = greedy.clone();
            tokio::spawn(async move { greedy.call(WAIT, Bytes::new()).await })
        })
        .collect();
    fixture.begun(4).await;
    let modest = client(&fixture.server).await.unwrap();
    for _ in 0..20 {
        assert_eq!(modest.call(ECHO, "x".into()).await.unwrap(), "x");
    }
    assert_eq!(fixture.shared.running_peak.load(Ordering::SeqCst), 5);
    calls.iter().for_each(|call| call.abort());
}

/// An open response body keeps the connection alive after the client is dropped.
#[tokio::test(start_paused = true)]
async fn streaming_body_keeps_connection_open_after_client_drop() {
    const LEN: usize = 4 << 20;
    let fixture = TestServer::new();
    let client = client(&fixture.server).await.unwrap();
    let (mut request, mut response) = client
        .call_streaming(STREAM, &CallOptions::default())
        .unwrap();
    drop(client);
    let writer = tokio::spawn(async move {
        request.write_all(&bytes(8, LEN)).await.unwrap();
        request.finish();
    });
    let mut got = Vec::new();
    response.read_to_end(&mut got).await.unwrap();
    writer.await.unwrap();
    assert_eq!(got.len(), LEN);
    assert_bytes(8, &got);
    assert_eq!(fixture.server.connections(), 1);
    drop(response);
    while fixture.server.connections() > 0 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test(start_paused = true)]
async fn notification_arrives_after_its_client_is_dropped() {
    let mut fixture = TestServer::new();
    for number in 0..20_u8 {
        let client = client(&fixture.server).await.unwrap();
        client.notify(1, vec![number].into()).unwrap();
        drop(client);
        assert_eq!(fixture.notified.recv().await.unwrap(), vec![number]);
    }
}

#[tokio::test(start_paused = true)]
async fn draining_server_rejects_new_clients_with_its_reason() {
    let fixture = TestServer::new();
    let before = client(&fixture.server).await.unwrap();
    fixture.server.go_away("maintenance");
    for _ in 0..3 {
        let error = client(&fixture.server).await.unwrap_err();
        assert_eq!(error, RpcError::Closed("maintenance".into()));
    }
    drop(before);
    while fixture.server.connections() > 0 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test(start_paused = true)]
async fn draining_server_becomes_idle_only_after_sending_all_responses() {
    let fixture = TestServer::new();
    let client = client(&fixture.server).await.unwrap();
    let calls: Vec<_> = (0..3)
        .map(|_| {
            let client = client.clone();
            tokio::spawn(async move { client.call(WAIT, Bytes::new()).await })
        })
        .collect();
    fixture.begun(3).await;
    fixture.server.go_away("it ends");
    let early = tokio::time::timeout(Duration::from_secs(1), fixture.server.idle());
    assert!(early.await.is_err(), "calls are still running");
    fixture.shared.release.notify_waiters();
    fixture.server.idle().await;
    drop(fixture);
    for call in calls {
        assert_eq!(call.await.unwrap().unwrap(), "late");
    }
}

/// The pipes stay open but stop forwarding data, so only pings can detect the failure.
#[tokio::test(start_paused = true)]
async fn pings_detect_a_silent_peer() {
    let fixture = TestServer::new();
    let (ours, mut cut) = duplex(PIPE);
    let (theirs, mut far) = duplex(PIPE);
    fixture.server.serve_io(theirs).unwrap();
    let cut_now = Arc::new(tokio::sync::Notify::new());
    let cutter = cut_now.clone();
    tokio::spawn(async move {
        let mut buffers = ([0; 4_096], [0; 4_096]);
        loop {
            tokio::select! {
                len = cut.read(&mut buffers.0) => far.write_all(&buffers.0[..len.unwrap()]).await.unwrap(),
                len = far.read(&mut buffers.1) => cut.write_all(&buffers.1[..len.unwrap()]).await.unwrap(),
                () = cutter.notified() => break,
            }
        }
        std::future::pending::<()>().await;
        drop((cut, far));
    });
    let seconds = Duration::from_secs;
    let config = ClientConfig::default()
        .with_pings(Some(Pinger::new(seconds(1), Deadline::new(seconds(4)))));
    let client = RpcClient::over_io(ours, Hello::default(), config)
        .await
        .unwrap();
    assert!(client.ping().await.unwrap() <= Duration::from_millis(2));
    // Pings keep the connection open through an hour without calls.
    tokio::time::sleep(seconds(3_600)).await;
    assert!(client.is_open() && fixture.server.connections() == 1);

    let theirs = client.clone();
    let call = tokio::spawn(async move { theirs.call(WAIT, Bytes::new()).await });
    fixture.begun(1).await;
    cut_now.notify_one();
    let began = Instant::now();
    let error = call.await.unwrap().unwrap_err();
    let took = began.elapsed();
    assert!(
        error.maybe_executed() && error.to_string().contains("silent"),
        "{error}"
    );
    assert!((seconds(3)..=seconds(4)).contains(&took), "{took:?}");
    assert!(!client.is_open() && client.ping().await.is_err());
    // The server detects the failure too, after its default timeout of 30 s.
    tokio::time::sleep(seconds(31)).await;
    assert_eq!(fixture.server.connections(), 0);
    fixture.cancelled(1).await;
}

/// The connection attempt never completes, but the call still returns at its deadline.
#[tokio::test(start_paused = true)]
async fn call_timeout_includes_the_connect_time() {
    let never = |_| std::future::pending::<std::io::Result<Stream>>();
    let hello = Hello::default();
    let pools = [
        Pool::new(never, hello.clone(), ClientConfig::default(), 1),
        Pool::with(never, hello, PoolConfig::default()),
    ];
    for pool in pools {
        let options = CallOptions::default().with_timeout(Duration::from_millis(100));
        let began = Instant::now();
        let error = pool.call(Class::NORMAL, 1, Bytes::new(), &options).await;
        assert!(!error.unwrap_err().maybe_executed());
        assert_eq!(began.elapsed().as_millis(), 100);
    }
}
