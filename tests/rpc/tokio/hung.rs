//! Tests that clients tell a hung server from a slow one, although both acknowledge packets.

use std::io::Write;
use std::time::Duration;

use aqueduct::detect::{Deadline, Pinger};
use aqueduct::msg::tokio::{CallCx, RpcClient, RpcServer};
use aqueduct::msg::{self, ClientConfig, Hello, Role, ServerConfig, Session};
use aqueduct::tokio::{Listener, Stream};
use aqueduct_testkit::relay::{Impairments, Relay};
use aqueduct_testkit::wait::{assert_bytes, bytes};
use bytes::Bytes;

use super::streams::in_a_runtime;

const TIMEOUT: Duration = Duration::from_millis(1_500);

fn config() -> ClientConfig {
    ClientConfig::default().with_pings(Some(Pinger::new(TIMEOUT / 10, Deadline::new(TIMEOUT))))
}

#[test]
fn both_clients_disconnect_from_a_server_that_only_acknowledges() {
    in_a_runtime(async || {
        let listener = aqueduct::Listener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let greet = || {
            let hello = Session::new(Role::Acceptor, Hello::default()).poll_output();
            let mut stream = listener.accept().unwrap().0;
            stream.write_all(&hello.unwrap()).unwrap();
            stream
        };
        let (stream, _server) = (aqueduct::Stream::connect(address).unwrap(), greet());
        let blocking = msg::RpcClient::over(stream, Hello::default(), config()).unwrap();
        let (stream, _server) = (Stream::connect(address).await.unwrap(), greet());
        let client = RpcClient::over(stream, Hello::default(), config())
            .await
            .unwrap();
        for _ in 0..100 {
            let sent = [
                blocking.notify(1, Bytes::new()),
                client.notify(1, Bytes::new()),
            ];
            if let [Err(one), Err(other)] = sent {
                assert!(one.to_string().contains("silent"), "{one}");
                assert!(other.to_string().contains("silent"), "{other}");
                return;
            }
            tokio::time::sleep(TIMEOUT / 10).await;
        }
        panic!("a client is still connected");
    });
}

/// The request is one frame, so the server sends nothing for twice the timeout.
#[test]
fn a_slow_upload_and_a_slow_handler_keep_their_connection() {
    in_a_runtime(async || {
        let handler = |_: CallCx, body: Bytes| async move {
            assert_bytes(1, &body);
            tokio::time::sleep(TIMEOUT * 3 / 2).await;
            Ok(Bytes::from(body.len().to_string()))
        };
        let server = RpcServer::new(Hello::default(), ServerConfig::default(), handler);
        let listener = Listener::bind("127.0.0.1:0").await.unwrap();
        let narrow = Impairments {
            rate: 20_000,
            ..Impairments::default()
        };
        let relay = Relay::start(listener.local_addr().unwrap(), narrow);
        tokio::spawn(async move { server.serve(&listener).await });
        let client = RpcClient::connect(relay.local_addr(), Hello::default(), config());
        let client = client.await.unwrap();
        assert_eq!(
            client.call(1, bytes(1, 60_000).into()).await.unwrap(),
            "60000"
        );
    });
}
