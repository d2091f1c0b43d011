//! Tests of rebinding an address, application-provided sockets, and closing with unread data.

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use aqueduct::{Endpoint, Listener, Stream};
use aqueduct_testkit::relay::{Impairments, Relay};
use aqueduct_testkit::wait::{assert_bytes, bytes, each_ip, eventually, with_watchdog};
use socket2::{Domain, SockRef, Socket, Type};

const LONG: Duration = Duration::from_secs(30);

/// Opens a stream to `listener` at `address`, and returns its client and server ends.
fn pair(listener: &Listener, address: SocketAddr) -> (Stream, Stream) {
    let client = Stream::connect(address).expect("a listener");
    let (server, _) = listener.accept().expect("a connection");
    exchange(&client, &server);
    (client, server)
}

fn exchange(mut one: &Stream, mut other: &Stream) {
    let mut got = [0; 4];
    one.write_all(b"ping").expect("open");
    other.read_exact(&mut got).expect("open");
    assert_eq!(&got, b"ping");
}

#[test]
fn address_can_be_rebound_while_old_streams_live() {
    each_ip(|mut address| {
        let mut pairs = Vec::new();
        for _ in 0..5 {
            let listener = Listener::bind(address).expect("its last listener is gone");
            address = listener.local_addr().expect("bound");
            let second = Listener::bind(address).expect_err("it has a listener");
            assert_eq!(second.kind(), ErrorKind::AddrInUse);
            pairs.push(pair(&listener, address));
        }
        let refused = Stream::connect(address).expect_err("no listener");
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
        for (client, server) in &pairs {
            exchange(server, client);
        }
    });
}

#[test]
fn rebinding_keeps_undelivered_data_of_dropped_streams() {
    each_ip(|address| {
        let listener = Listener::bind(address).expect("a free port");
        let address = listener.local_addr().expect("bound");
        let (mut client, mut server) = pair(&listener, address);
        server.write_all(&bytes(1, 900_000)).expect("buffer space");
        drop((server, listener));
        let listener = Listener::bind(address).expect("its last listener is gone");
        pair(&listener, address);
        let mut got = Vec::new();
        client.read_to_end(&mut got).expect("a clean EOF");
        assert_eq!(got.len(), 900_000);
        assert_bytes(1, &got);
    });
}

#[test]
fn wildcard_bind_succeeds_once_old_streams_close() {
    with_watchdog(|| {
        let listener = Listener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("bound");
        let (_pooled, server) = pair(&listener, address);
        drop(listener);
        let any = (Ipv4Addr::UNSPECIFIED, address.port());
        let error = Listener::bind(any).expect_err("a stream uses the socket");
        assert_eq!(error.kind(), ErrorKind::AddrInUse);
        assert!(error.to_string().contains(&address.to_string()), "{error}");

        server.close(LONG).expect("acknowledged");
        pair(&Listener::bind(any).expect("no stream is left"), address);
    });
}

#[test]
fn peer_fin_is_acknowledged_after_listener_address_is_rebound() {
    each_ip(|address| {
        let listener = Listener::bind(address).expect("a free port");
        let address = listener.local_addr().expect("bound");
        let (mut client, server) = pair(&listener, address);
        server.close(LONG).expect("acknowledged");
        assert_eq!(client.read(&mut [0]).expect("a clean EOF"), 0);
        drop(listener);
        let _listener = Listener::bind(address).expect("its listener is gone");
        client.close(LONG).expect("the FIN is acknowledged");
    });
}

#[test]
fn the_port_of_a_dropped_client_can_be_bound() {
    each_ip(|address| {
        let listener = Listener::bind(address).expect("a free port");
        let (client, server) = pair(&listener, listener.local_addr().expect("bound"));
        // The client must keep its port until it has received a packet from the server.
        exchange(&server, &client);
        let local = client.local_addr().expect("bound");
        drop(client);
        pair(&Listener::bind(local).expect("its stream is gone"), local);
    });
}

#[test]
fn dropped_client_frees_its_port_before_fin_is_acknowledged() {
    let listener = Listener::bind("127.0.0.1:0").expect("a free port");
    let relay = Relay::start(
        listener.local_addr().expect("bound"),
        Impairments::default(),
    );
    let client = Stream::connect(relay.local_addr()).expect("a listener");
    let (server, _) = listener.accept().expect("a connection");
    exchange(&server, &client);
    // A retransmission to the old port would reach the new listener, which does not know it.
    eventually("the server is idle", || {
        server.info().packets_in_flight == 0
    });
    relay.cut(true);
    let local = client.local_addr().expect("bound");
    drop(client);
    pair(&Listener::bind(local).expect("its stream is gone"), local);
    // Let the close finish, so that it does not delay other tests' `drain`.
    relay.cut(false);
    assert_eq!((&server).read(&mut [0]).expect("the FIN is sent again"), 0);
}

#[test]
fn listener_and_endpoint_use_provided_sockets() {
    each_ip(|address| {
        let [one, other] = [(); 2].map(|()| UdpSocket::bind(address).expect("a free port"));
        let (to, from) = (
            one.local_addr().expect("bound"),
            other.local_addr().expect("bound"),
        );
        let listener = Listener::from_socket(one).expect("a UDP socket");
        let endpoint = Endpoint::from_socket(other).expect("a UDP socket");
        let client = endpoint.connect(to).expect("a listener");
        let (server, peer) = listener.accept().expect("a connection");
        assert_eq!(peer, from);
        exchange(&client, &server);
    });
}

#[test]
fn provided_socket_keeps_its_options() {
    with_watchdog(|| {
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
        let (address, view) = (
            socket.local_addr(),
            socket.try_clone().expect("a descriptor"),
        );
        let view = SockRef::from(&view);
        view.set_tos_v4(0xb8).expect("a DSCP");
        view.set_ttl_v4(9).expect("a TTL");
        let listener = Listener::from_socket(socket).expect("a UDP socket");
        let (client, server) = pair(&listener, address.expect("bound"));
        (0..50).for_each(|_| exchange(&server, &client));
        assert_eq!(view.tos_v4().expect("set") & !0b11, 0xb8);
        assert_eq!(listener.ttl().expect("set"), 9);
    });
}

#[test]
fn provided_socket_must_be_bound_udp_and_unsharded() {
    let unbound = Socket::new(Domain::IPV4, Type::DGRAM, None).expect("a socket");
    let tcp = Socket::from(std::net::TcpListener::bind("127.0.0.1:0").expect("a free port"));
    for socket in [unbound, tcp] {
        let error = Listener::from_socket(socket.into()).expect_err("not a bound UDP socket");
        assert_eq!(error.kind(), ErrorKind::InvalidInput, "{error}");
    }
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    let sharded = Endpoint::builder().shards(2).build(socket);
    assert_eq!(
        sharded.expect_err("one socket").kind(),
        ErrorKind::InvalidInput
    );
}

#[test]
fn close_with_unread_data_delivers_written_data_then_resets() {
    each_ip(|address| {
        let listener = Listener::bind(address).expect("a free port");
        let (mut client, mut server) = pair(&listener, listener.local_addr().expect("bound"));
        client.write_all(b"unread").expect("open");
        server.peek(&mut [0; 1]).expect("it arrives");
        server.write_all(b"response").expect("open");
        assert_eq!(server.close(LONG).expect("acknowledged").acked, 8);
        let mut got = Vec::new();
        let error = client.read_to_end(&mut got).expect_err("a reset");
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
        assert_eq!(got, b"response");
    });
}

#[test]
fn clone_can_read_remaining_data_after_close() {
    each_ip(|address| {
        let listener = Listener::bind(address).expect("a free port");
        let (mut client, server) = pair(&listener, listener.local_addr().expect("bound"));
        client.write_all(b"later").expect("open");
        server.peek(&mut [0; 1]).expect("it arrives");
        let mut clone = server.try_clone().expect("a handle");
        server.close(LONG).expect("acknowledged");
        assert_eq!(client.read(&mut [0; 1]).expect("a clean EOF"), 0);
        let mut got = [0; 5];
        clone.read_exact(&mut got).expect("still readable");
        assert_eq!(&got, b"later");
    });
}
