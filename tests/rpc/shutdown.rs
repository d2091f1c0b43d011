//! `RpcServer::shutdown` frees the server's address, in both APIs.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use aqueduct::msg::{self, ClientConfig, Hello, ServerConfig};
use aqueduct::tokio::{Listener, Stream};
use aqueduct::{Config, TcpMode};
use aqueduct_testkit::relay::{Impairments, Relay};
use aqueduct_testkit::wait::bytes;
use bytes::Bytes;
use msg::tokio::{CallCx, RpcClient, RpcServer};
use tokio::sync::Barrier;

use crate::isolation::isolated;

const ECHO: u16 = 1;
/// Its handler meets the test at the barrier twice, and then responds.
const HELD: u16 = 2;

fn server(barrier: Arc<Barrier>) -> Arc<RpcServer> {
    let handler = move |cx: CallCx, body| {
        let barrier = barrier.clone();
        async move {
            if cx.method == HELD {
                barrier.wait().await;
                barrier.wait().await;
            }
            Ok(body)
        }
    };
    let config = ServerConfig::default();
    Arc::new(RpcServer::new(Hello::default(), config, handler))
}

fn serve(server: &Arc<RpcServer>, listener: Listener) -> tokio::task::JoinHandle<()> {
    let server = server.clone();
    tokio::spawn(async move { server.serve(&listener).await.unwrap() })
}

async fn connect(address: SocketAddr, config: &Config) -> RpcClient {
    let stream = Stream::connect_with(address, config).await.unwrap();
    let client = RpcClient::over(stream, Hello::default(), ClientConfig::default());
    client.await.unwrap()
}

#[tokio::test]
async fn address_is_free_despite_a_running_call_and_a_silent_client() {
    let (barrier, config) = (Arc::new(Barrier::new(2)), Config::new());
    let either = Config::new().with_tcp(TcpMode::Fallback);
    let listener = Listener::bind_with("127.0.0.1:0", &either).await.unwrap();
    let (address, monitor) = (listener.local_addr().unwrap(), listener.monitor());
    let server = server(barrier.clone());
    let serving = serve(&server, listener);
    let relay = Relay::start(address, Impairments::default());
    let _silent = connect(relay.local_addr(), &config).await;
    let over_tcp = connect(address, &Config::new().with_tcp(TcpMode::Only)).await;
    assert_eq!(over_tcp.call(ECHO, "a".into()).await.unwrap(), "a");
    let client = connect(address, &config).await;
    let call = tokio::spawn(async move { client.call(HELD, Bytes::new()).await });
    barrier.wait().await;
    // An undelivered HELLO would keep the socket open, as a response does.
    let is_acked = |it: &aqueduct::monitor::Connection| it.info.bytes_in_flight == 0;
    while !monitor.connections().iter().all(is_acked) {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    relay.cut(true);

    server.shutdown().await;
    UdpSocket::bind(address).unwrap();
    std::net::TcpListener::bind(address).unwrap();
    serving.await.unwrap();
    assert!(call.await.unwrap().unwrap_err().maybe_executed());
}

#[tokio::test]
async fn undelivered_response_arrives_after_the_next_server_has_bound_the_address() {
    let (barrier, config) = (Arc::new(Barrier::new(2)), Config::new());
    let listener = Listener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (old, new) = (server(barrier.clone()), server(barrier.clone()));
    serve(&old, listener);
    let relay = Relay::start(address, Impairments::default());
    let client = connect(relay.local_addr(), &config).await;
    let call = tokio::spawn(async move { client.call(HELD, bytes(1, 5_000).into()).await });
    barrier.wait().await;
    relay.cut(true);
    barrier.wait().await;

    old.idle().await;
    old.shutdown().await;
    serve(&new, Listener::bind(address).await.unwrap());
    relay.cut(false);
    assert!(call.await.unwrap().unwrap() == bytes(1, 5_000));
    let client = connect(address, &config).await;
    assert_eq!(client.call(ECHO, "new".into()).await.unwrap(), "new");
}

#[test]
fn blocking_server_leaves_serve_and_frees_the_address() {
    let (began, has_begun) = mpsc::channel();
    let handler = move |cx: &msg::CallCx, body| {
        began.send(cx.method).unwrap();
        Ok(body)
    };
    let server = msg::RpcServer::new(Hello::default(), ServerConfig::default(), handler);
    let listener = aqueduct::Listener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::scope(|scope| {
        let serving = scope.spawn(|| server.serve(&listener));
        let stream = aqueduct::Stream::connect(address).unwrap();
        let client = msg::RpcClient::over(stream, Hello::default(), ClientConfig::default());
        let client = client.unwrap();
        let call = scope.spawn(move || client.call(ECHO, bytes(2, 100_000).into()));
        assert_eq!(has_begun.recv(), Ok(ECHO));
        server.go_away("restart");
        assert!(server.wait_idle(Duration::from_secs(60)));
        assert!(call.join().unwrap().unwrap() == bytes(2, 100_000));

        server.shutdown();
        UdpSocket::bind(address).unwrap();
        serving.join().unwrap().unwrap();
    });
    server.serve(&listener).unwrap();
}

/// Listens on this process's own loopback address, and below the ephemeral ports, so that no other
/// process takes the port once it is free.
fn listen_on_a_low_port() -> aqueduct::Listener {
    static PORT: AtomicU16 = AtomicU16::new(10_000);
    let host = Ipv4Addr::from_bits(Ipv4Addr::LOCALHOST.to_bits() + std::process::id());
    let bind = |_| aqueduct::Listener::bind((host, PORT.fetch_add(1, Ordering::Relaxed))).ok();
    (0..100).find_map(bind).expect("a free port")
}

/// Repeats `round` with a new server and listener, because the threads rarely meet at the wrong moment.
fn repeat(rounds: usize, round: impl Fn(&msg::RpcServer, aqueduct::Listener, SocketAddr)) {
    for _ in 0..rounds {
        let echo = |_: &msg::CallCx, body| Ok(body);
        let server = msg::RpcServer::new(Hello::default(), ServerConfig::default(), echo);
        let listener = listen_on_a_low_port();
        let address = listener.local_addr().unwrap();
        round(&server, listener, address);
    }
}

#[test]
fn address_is_free_although_the_last_client_closes_during_the_shutdown() {
    let round = |server: &msg::RpcServer, listener: aqueduct::Listener, address| {
        thread::scope(|scope| {
            scope.spawn(|| server.serve(&listener).unwrap());
            let stream = aqueduct::Stream::connect(address).unwrap();
            let client = msg::RpcClient::over(stream, Hello::default(), ClientConfig::default());
            let response = client.and_then(|it| it.call(ECHO, "a".into()));
            server.shutdown();
            assert_eq!(response.unwrap(), "a");
            UdpSocket::bind(address).unwrap();
        });
    };
    isolated(|| repeat(500, round));
}

#[test]
fn address_is_free_although_another_thread_is_dropping_the_listener() {
    let round = |server: &msg::RpcServer, listener: aqueduct::Listener, address| {
        listener.set_nonblocking(true).unwrap();
        let error = server.serve(&listener).unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::WouldBlock);
        let start = std::sync::Barrier::new(2);
        thread::scope(|scope| {
            scope.spawn(|| {
                start.wait();
                drop(listener);
            });
            start.wait();
            server.shutdown();
            UdpSocket::bind(address).unwrap();
        });
    };
    isolated(|| repeat(500, round));
}

/// The client never closes, so each call waits for a second, and then both close the socket.
#[test]
fn address_is_free_after_each_of_two_concurrent_shutdowns() {
    let round = |server: &msg::RpcServer, listener: aqueduct::Listener, address| {
        let _client = aqueduct::Stream::connect(address).unwrap();
        drop(listener.accept().unwrap());
        listener.set_nonblocking(true).unwrap();
        server.serve(&listener).unwrap_err();
        let binding = std::sync::Mutex::new(());
        let shut_down = || {
            server.shutdown();
            let _alone = binding.lock().unwrap();
            UdpSocket::bind(address).unwrap();
        };
        thread::scope(|scope| {
            scope.spawn(shut_down);
            shut_down();
        });
    };
    isolated(|| thread::scope(|scope| (0..16).for_each(|_| _ = scope.spawn(|| repeat(1, round)))));
}
