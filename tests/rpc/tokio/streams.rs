//! Tests of async RPC over aqueduct streams, including calls to and from the blocking API.

use std::net::SocketAddr;
use std::thread;

use aqueduct::Listener as BlockingListener;
use aqueduct::msg::tokio::{Pool, RpcClient};
use aqueduct::msg::{
    self, CallCx, CallOptions, Class, ClientConfig, Hello, RpcError, RpcServer, ServerConfig,
};
use aqueduct::tokio::{Endpoint, Listener};
use aqueduct_testkit::wait::{assert_bytes, bytes, with_watchdog};
use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Builder;

use super::service::{ECHO, STREAM, TestServer, WAIT};

/// Starts a server on the current runtime, and returns it with its address.
async fn serve() -> (TestServer, SocketAddr) {
    let fixture = TestServer::new();
    let listener = Listener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let server = fixture.server.clone();
    tokio::spawn(async move { server.serve(&listener).await });
    (fixture, addr)
}

async fn client(addr: SocketAddr) -> RpcClient {
    let client = RpcClient::connect(addr, Hello::default(), ClientConfig::default()).await;
    client.unwrap()
}

pub(crate) fn in_a_runtime(case: impl AsyncFnOnce() + Send + 'static) {
    with_watchdog(|| {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(case());
    });
}

#[test]
fn concurrent_calls_on_one_stream_echo_correctly() {
    in_a_runtime(async || {
        let (_fixture, addr) = serve().await;
        let client = client(addr).await;
        let calls: Vec<_> = (0..200_u64)
            .map(|seed| {
                let client = client.clone();
                tokio::spawn(async move {
                    let len = usize::try_from(seed * 997 % 90_000).unwrap();
                    let response = client.call(ECHO, bytes(seed, len).into()).await.unwrap();
                    assert_eq!(response.len(), len);
                    assert_bytes(seed, &response);
                })
            })
            .collect();
        for call in calls {
            call.await.unwrap();
        }
        let evidence = client.health().evidence.unwrap();
        assert!(evidence.read > 0 && evidence.failure.is_none());
    });
}

#[test]
fn handler_echoes_a_large_streaming_body_intact() {
    in_a_runtime(async || {
        const LEN: usize = 12 << 20;
        let (_fixture, addr) = serve().await;
        let client = client(addr).await;
        let options = CallOptions::default();
        let (mut request, mut response) = client.call_streaming(STREAM, &options).unwrap();
        let writer = tokio::spawn(async move {
            request.write_all(&bytes(8, LEN)).await.unwrap();
            request.finish();
        });
        let mut got = Vec::new();
        response.read_to_end(&mut got).await.unwrap();
        writer.await.unwrap();
        assert_eq!(got.len(), LEN);
        assert_bytes(8, &got);
    });
}

#[test]
fn pool_opens_one_connection_per_traffic_class() {
    in_a_runtime(async || {
        let (fixture, addr) = serve().await;
        let endpoint = Endpoint::bind("127.0.0.1:0").await.unwrap();
        let connect = move |_| {
            let endpoint = endpoint.clone();
            async move { endpoint.connect(addr).await }
        };
        let pool = Pool::new(connect, Hello::default(), ClientConfig::default(), 1);
        // The handler does not read, so this request body fills its window and stalls.
        let bulk = pool.client(Class::BULK).await.unwrap();
        let options = CallOptions::default();
        let (mut request, _response) = bulk.call_streaming(WAIT, &options).unwrap();
        request.write_all(&bytes(1, 1 << 20)).await.unwrap();
        for _ in 0..100 {
            let response = pool.call(Class::CONTROL, ECHO, "quick".into(), &options);
            assert_eq!(response.await.unwrap(), "quick");
        }
        assert_eq!(bulk.call(ECHO, "quick".into()).await.unwrap(), "quick");
        assert_eq!(pool.connections(), 2);
        fixture.shared.release.notify_one();
    });
}

#[test]
fn client_drop_cancels_calls_but_go_away_does_not() {
    in_a_runtime(async || {
        let (fixture, addr) = serve().await;
        let first = client(addr).await;
        let theirs = first.clone();
        let call = tokio::spawn(async move { theirs.call(WAIT, Bytes::new()).await });
        fixture.begun(1).await;
        call.abort();
        fixture.cancelled(1).await;
        // The connection closes only when the client and all its open bodies have been dropped.
        let options = CallOptions::default();
        let bodies = first.call_streaming(WAIT, &options).unwrap();
        fixture.begun(1).await;
        drop(first);
        assert_eq!(fixture.server.connections(), 1);
        drop(bodies);
        fixture.cancelled(1).await;

        let second = client(addr).await;
        let theirs = second.clone();
        let call = tokio::spawn(async move { theirs.call(WAIT, Bytes::new()).await });
        fixture.begun(1).await;
        fixture.server.go_away("it ends");
        drop(fixture.server);
        // The accept task still holds the server, so the call runs until the handler is released.
        fixture.shared.release.notify_one();
        assert_eq!(call.await.unwrap().unwrap(), "late");
    });
}

#[test]
fn calls_fail_when_their_runtime_shuts_down() {
    with_watchdog(|| {
        let here = Builder::new_current_thread().enable_all().build().unwrap();
        let mut there = Builder::new_multi_thread();
        let there = there.worker_threads(1).enable_all().build().unwrap();
        here.block_on(async {
            let (fixture, addr) = serve().await;
            let client = there.spawn(client(addr)).await.unwrap();
            let theirs = client.clone();
            let call = tokio::spawn(async move { theirs.call(WAIT, Bytes::new()).await });
            fixture.begun(1).await;
            there.shutdown_background();
            let error = call.await.unwrap().unwrap_err();
            assert!(matches!(error, RpcError::Unknown(_)), "{error}");
            assert!(!client.is_open() && client.health().evidence.is_none());
            let error = client.call(ECHO, Bytes::new()).await.unwrap_err();
            assert!(!error.maybe_executed());
            // The runtime's shutdown closed the client's stream, so the server cancels the handler.
            fixture.cancelled(1).await;
        });
    });
}

/// Both APIs use the same wire format, so a client of either can call a server of the other.
#[test]
fn async_and_blocking_rpc_interoperate() {
    in_a_runtime(async || {
        let shout = |_: &CallCx, body: Bytes| Ok(body.to_ascii_uppercase().into());
        let server = RpcServer::new(Hello::default(), ServerConfig::default(), shout);
        let listener = BlockingListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap();
        thread::spawn(move || server.serve(&listener));
        let ours = client(addr).await;
        assert_eq!(ours.call(1, "hello".into()).await.unwrap(), "HELLO");

        let (_fixture, addr) = serve().await;
        let theirs = tokio::task::spawn_blocking(move || {
            let stream = aqueduct::Stream::connect(addr).unwrap();
            let client = msg::RpcClient::over(stream, Hello::default(), ClientConfig::default());
            client
                .unwrap()
                .call(ECHO, bytes(5, 300_000).into())
                .unwrap()
        });
        let response = theirs.await.unwrap();
        assert_eq!(response.len(), 300_000);
        assert_bytes(5, &response);
    });
}
