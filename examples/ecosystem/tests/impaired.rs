//! Runs each example through a relay, without packet loss and with 5% loss. The `head_of_line`
//! example contains its own test.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use aqueduct::tokio::Listener;
use aqueduct_ecosystem::{Error, grpc, http, rpc, tls, tls_blocking, websocket};
use aqueduct_testkit::relay::{Impairments, Relay};
use tokio::runtime::Runtime;

/// A client that takes longer than this is considered hung.
const WATCHDOG: Duration = Duration::from_secs(60);

/// The packet loss rates to test. Each applies in both directions.
const LOSSES: [f64; 2] = [0.0, 0.05];

/// Starts a relay to `server` that drops the fraction `loss` of all packets.
fn relay(server: SocketAddr, loss: f64) -> Relay {
    let impairment = Impairments {
        loss,
        seed: 42,
        ..Impairments::default()
    };
    Relay::start(server, impairment)
}

/// Runs the server and the client that `program` returns through a relay, once per loss rate.
fn through_relay<F, G>(program: impl Fn(Listener, SocketAddr) -> (F, G))
where
    F: Future<Output = Result<(), Error>> + Send + 'static,
    G: Future<Output = Result<(), Error>>,
{
    for loss in LOSSES {
        let runtime = Runtime::new().expect("a runtime");
        runtime.block_on(async {
            let listener = Listener::bind("127.0.0.1:0").await.expect("a socket");
            let server = listener.local_addr().expect("an address");
            let relay = relay(server, loss);
            let (serve, call) = program(listener, relay.local_addr());
            let server = tokio::spawn(serve);
            let called = tokio::time::timeout(WATCHDOG, call).await;
            called
                .expect("the client hangs")
                .expect("the client has its answers");
            server.abort();
        });
    }
}

#[test]
fn axum_server_serves_a_hyper_client() {
    through_relay(|listener, addr| {
        let serve = async { Ok(http::serve(listener).await?) };
        (serve, http::call(addr))
    });
}

#[test]
fn half_closed_http_client_gets_its_response() {
    through_relay(|listener, addr| {
        let serve = async move { http::serve_half_closed(&listener).await };
        (serve, http::call_half_closed(addr))
    });
}

#[test]
fn tonic_serves_unary_and_streaming_calls() {
    through_relay(|listener, addr| (grpc::serve(listener), grpc::call(addr)));
}

#[test]
fn async_rustls_echoes_a_message() {
    through_relay(|listener, addr| {
        let identity = tls::Identity::new().expect("a certificate");
        let certificate = identity.certificate.clone();
        let serve = async move { tls::serve(&listener, &identity).await };
        (serve, tls::call(addr, certificate))
    });
}

#[test]
fn websocket_echoes_every_message() {
    through_relay(|listener, addr| {
        let serve = async move { websocket::serve(&listener).await };
        (serve, websocket::call(addr))
    });
}

#[test]
fn blocking_rustls_echoes_a_message() {
    for loss in LOSSES {
        let listener = aqueduct::Listener::bind("127.0.0.1:0").expect("a socket");
        let relay = relay(listener.local_addr().expect("an address"), loss);
        let identity = tls::Identity::new().expect("a certificate");
        let certificate = identity.certificate.clone();
        let (said, heard) = mpsc::channel();
        let addr = relay.local_addr();
        thread::spawn(move || tls_blocking::serve(&listener, &identity));
        thread::spawn(move || said.send(tls_blocking::call(addr, certificate)));
        let called = heard.recv_timeout(WATCHDOG).expect("the client hangs");
        called.expect("the client has its answer");
    }
}

#[test]
fn every_tarpc_call_gets_its_response() {
    through_relay(|listener, addr| {
        let serve = async move { rpc::serve(&listener).await };
        (serve, rpc::call(addr))
    });
}
