//! Checks that the async endpoint offers the same operations as the blocking one.

use std::io::ErrorKind;
use std::net::UdpSocket;
use std::time::Duration;

use aqueduct::tokio::{Endpoint, Listener, Stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::tokio_api::in_each_flavor;

const LONG: Duration = Duration::from_secs(30);

async fn exchange(one: &mut Stream, other: &mut Stream) {
    one.write_u32(7).await.unwrap();
    assert_eq!(other.read_u32().await.unwrap(), 7);
}

#[test]
fn simultaneous_open_works_on_provided_sockets() {
    in_each_flavor(|| async {
        let sockets = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
        let [a, b] = sockets.each_ref().map(|it| it.local_addr().unwrap());
        // As in hole punching, each socket has already sent to the other.
        sockets[0].send_to(b"punch", b).unwrap();
        sockets[1].send_to(b"punch", a).unwrap();
        let [here, there] = sockets.map(|it| Endpoint::from_socket(it).unwrap());
        let (one, other) = tokio::join!(
            here.connect_rendezvous(b, 9),
            there.connect_rendezvous(a, 9)
        );
        let (mut one, mut other) = (one.unwrap(), other.unwrap());
        exchange(&mut one, &mut other).await;
        assert_eq!(
            (one.local_addr().unwrap(), one.peer_addr().unwrap()),
            (a, b)
        );
        let error = here.connect_rendezvous(b, 0).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput);
    });
}

#[test]
fn listener_accepts_on_a_provided_socket() {
    in_each_flavor(|| async {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        let listener = Listener::from_socket(socket).unwrap();
        let mut client = Stream::connect(address).await.unwrap();
        exchange(&mut client, &mut listener.accept().await.unwrap().0).await;
    });
}

#[test]
fn wait_idle_and_close_honor_their_timeouts() {
    in_each_flavor(|| async {
        let listener = Listener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let endpoint = Endpoint::bind_with("127.0.0.1:0", Endpoint::builder());
        let endpoint = endpoint.await.unwrap();
        assert!(endpoint.wait_idle(Duration::ZERO).await);

        let streams = (
            endpoint.connect(address).await.unwrap(),
            listener.accept().await,
        );
        assert!(!endpoint.wait_idle(Duration::from_millis(20)).await);
        let (is_idle, ()) = tokio::join!(endpoint.wait_idle(LONG), async { drop(streams) });
        assert!(is_idle);

        let _open = endpoint.connect(address).await.unwrap();
        let (mut peer, _) = listener.accept().await.unwrap();
        let report = endpoint.close(Duration::from_millis(20)).await;
        assert_eq!((report.finished, report.aborted), (0, 1));
        let error = peer.read_u8().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    });
}

#[test]
fn address_can_be_rebound_while_a_stream_lives() {
    in_each_flavor(|| async {
        let listener = Listener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut old_client = Stream::connect(address).await.unwrap();
        let (mut old_server, _) = listener.accept().await.unwrap();
        drop(listener);
        let listener = Listener::bind(address).await.unwrap();
        let mut client = Stream::connect(address).await.unwrap();
        exchange(&mut client, &mut listener.accept().await.unwrap().0).await;
        exchange(&mut old_server, &mut old_client).await;
    });
}

#[test]
fn builder_makes_async_endpoints_with_its_settings() {
    in_each_flavor(|| async {
        let keepalive = Some(aqueduct::Keepalive::default());
        let config = aqueduct::Config::new().with_keepalive(keepalive);
        let builder = Endpoint::builder().config(config);
        let here: Endpoint = builder.clone().bind("127.0.0.1:0").await.unwrap();
        let there: Endpoint = builder
            .build(UdpSocket::bind("127.0.0.1:0").unwrap())
            .unwrap();
        let listener = there.listen().unwrap();
        let client = here.connect(there.local_addr().unwrap()).await.unwrap();
        let (server, _) = listener.accept().await.unwrap();
        assert_eq!(client.keepalive().unwrap(), keepalive);
        assert_eq!(server.keepalive().unwrap(), keepalive);
        client.set_keepalive(None).unwrap();
        assert_eq!(client.keepalive().unwrap(), None);
    });
}

/// A provided socket cannot have several shards, which shows whether the builder still has them.
#[test]
fn shards_survive_a_later_endpoint_config() {
    let builder = Endpoint::builder()
        .shards(2)
        .endpoint_config(aqueduct::EndpointConfig::new());
    let error = builder
        .build(UdpSocket::bind("127.0.0.1:0").unwrap())
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
}

#[test]
fn shared_buffers_pass_through_full_windows() {
    in_each_flavor(|| async {
        let listener = Listener::bind("127.0.0.1:0").await.unwrap();
        let client = Stream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (server, _) = listener.accept().await.unwrap();
        let data = bytes::Bytes::from(aqueduct_testkit::wait::bytes(4, 3_000_000));
        let mut rest = data.clone();
        let writing = async move {
            while !rest.is_empty() {
                rest = rest.slice(client.write_bytes(rest.clone()).await.unwrap()..);
            }
        };
        let mut received = Vec::<u8>::new();
        let reading = async {
            while let part @ [_, ..] = &server.read_bytes(50_000).await.unwrap()[..] {
                assert!(part.len() <= 50_000);
                received.extend(part);
            }
        };
        tokio::join!(writing, reading);
        assert!(data == received);
    });
}
