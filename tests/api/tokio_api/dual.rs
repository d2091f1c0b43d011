//! Listeners and streams that also speak plain TCP.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::thread;
use std::time::Duration;

use aqueduct::dual::{self, Listener, Stream};
use aqueduct::{Config, TcpMode};
use aqueduct_secure::{PrivateKey, Security};
use aqueduct_testkit::relay::{Impairments, Relay};
use aqueduct_testkit::wait::{assert_bytes, bytes, each_ip, with_watchdog};
use socket2::{Domain, Socket, Type};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::tokio_api::in_each_flavor;

fn read_all(mut stream: impl Read) -> String {
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    text
}

/// Returns a plain server, and a socket that makes its UDP port silent.
fn plain_server() -> (TcpListener, UdpSocket) {
    loop {
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        if let Ok(udp) = UdpSocket::bind(tcp.local_addr().unwrap()) {
            return (tcp, udp);
        }
    }
}

#[test]
fn four_threads_greet_a_hundred_clients_of_both_kinds() {
    each_ip(|any| {
        let listener = Listener::bind(any).unwrap();
        let to = listener.local_addr().unwrap();
        thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for stream in listener.incoming().take(25).map(Result::unwrap) {
                        write!(&stream, "{}", stream.is_aqueduct()).unwrap();
                    }
                });
            }
            let connect = |_| (TcpStream::connect(to), aqueduct::Stream::connect(to));
            for (plain, ours) in Vec::from_iter((0..50).map(connect)) {
                assert_eq!(read_all(plain.unwrap()), "false");
                assert_eq!(read_all(ours.unwrap()), "true");
            }
        });
        listener.set_nonblocking(true).unwrap();
        assert_eq!(listener.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
    });
}

#[test]
fn a_plain_server_gets_only_the_data_whether_udp_is_refused_or_silent() {
    with_watchdog(|| {
        for is_silent in [false, true] {
            let (server, udp) = plain_server();
            let _udp = is_silent.then_some(udp);
            let mut client = Stream::connect(server.local_addr().unwrap()).unwrap();
            client.write_all(b"request").unwrap();
            client.shutdown(Shutdown::Write).unwrap();
            assert_eq!(read_all(server.accept().unwrap().0), "request");
            assert_eq!(read_all(client), "");
            server.set_nonblocking(true).unwrap();
            assert_eq!(server.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
        }
    });
}

#[test]
fn async_streams_carry_data_over_either_protocol() {
    in_each_flavor(|| async {
        let ours = aqueduct::tokio::Listener::bind("127.0.0.1:0")
            .await
            .unwrap();
        let (plain, _udp) = plain_server();
        plain.set_nonblocking(true).unwrap();
        let plain = tokio::net::TcpListener::from_std(plain).unwrap();
        for to in [ours.local_addr(), plain.local_addr()].map(Result::unwrap) {
            let client = dual::tokio::Stream::connect(to).await.unwrap();
            let mut server = match client.is_aqueduct() {
                true => dual::tokio::Stream::Aqueduct(ours.accept().await.unwrap().0),
                false => dual::tokio::Stream::Tcp(plain.accept().await.unwrap().0),
            };
            let ((_reader, mut writer), mut got) = (client.into_split(), Vec::new());
            tokio::spawn(async move { writer.write_all(&bytes(1, 300_000)).await });
            assert_eq!(server.read_to_end(&mut got).await.unwrap(), 300_000);
            assert_bytes(1, &got);
        }
    });
}

#[test]
fn an_async_listener_accepts_both_and_frees_both_ports() {
    in_each_flavor(|| async {
        let listener = dual::tokio::Listener::bind("127.0.0.1:0").await.unwrap();
        let to = listener.local_addr().unwrap();
        let (ours, _client) = tokio::join!(listener.accept(), aqueduct::tokio::Stream::connect(to));
        let (plain, _other) = tokio::join!(listener.accept(), tokio::net::TcpStream::connect(to));
        let streams = [ours, plain].map(|it| it.unwrap().0);
        assert_eq!(streams.each_ref().map(|it| it.is_aqueduct()), [true, false]);
        drop(listener);
        let error = dual::tokio::Stream::connect(to).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
    });
}

#[test]
fn secure_mode_and_the_fallback_are_errors() {
    let key = PrivateKey::generate().unwrap();
    let secure = Config::new().with_security(Security::new(&key, [key.public_key()]));
    for config in [&secure, &Config::new().with_tcp(TcpMode::Fallback)] {
        let bound = Listener::bind_with("127.0.0.1:0", config).map(drop);
        for result in [bound, Stream::connect_with("127.0.0.1:1", config).map(drop)] {
            assert_eq!(result.unwrap_err().kind(), ErrorKind::InvalidInput);
        }
    }
    let server = aqueduct::Listener::bind_with("127.0.0.1:0", &secure).unwrap();
    let connected = Stream::connect_timeout(&server.local_addr().unwrap(), Duration::from_secs(9));
    let error = connected.unwrap_err().to_string();
    assert!(error.contains("secure mode required"), "{error}");
}

/// Returns a server of both protocols at the relay's address. Only UDP passes through the relay.
fn server_behind_relay() -> (Relay, aqueduct::Listener, TcpListener) {
    let ours = aqueduct::Listener::bind("127.0.0.1:0").unwrap();
    loop {
        let relay = Relay::start(ours.local_addr().unwrap(), Impairments::default());
        if let Ok(tcp) = TcpListener::bind(relay.local_addr()) {
            return (relay, ours, tcp);
        }
    }
}

#[test]
fn one_lost_race_does_not_affect_the_next_connect() {
    with_watchdog(|| {
        let (relay, _ours, _tcp) = server_behind_relay();
        for is_cut in [true, false] {
            relay.cut(is_cut);
            let stream = Stream::connect(relay.local_addr()).unwrap();
            assert_eq!(stream.is_aqueduct(), !is_cut);
        }
    });
}

/// Lets a request time out and ends its stream. Returns whether the next connect uses aqueduct.
fn keeps_aqueduct_after_timeout(is_cut: bool, end: fn(aqueduct::Stream)) -> bool {
    let (relay, ours, _tcp) = server_behind_relay();
    let Stream::Aqueduct(mut stream) = Stream::connect(relay.local_addr()).unwrap() else {
        panic!("TCP has won on a working path");
    };
    let _server = ours.accept().unwrap();
    relay.cut(is_cut);
    stream.write_all(b"request").unwrap();
    stream
        .set_read_timeout(Some(Duration::from_secs(2)))
        .unwrap();
    stream.read(&mut [0]).unwrap_err();
    end(stream);
    relay.cut(false);
    Stream::connect(relay.local_addr()).unwrap().is_aqueduct()
}

#[test]
fn a_stream_that_is_given_up_in_silence_sends_the_next_to_tcp() {
    assert!(!keeps_aqueduct_after_timeout(true, drop));
    assert!(!keeps_aqueduct_after_timeout(true, |it| it.abort(0)));
}

#[test]
fn a_slow_application_is_no_failure_of_aqueduct() {
    assert!(keeps_aqueduct_after_timeout(false, drop));
}

#[test]
fn an_async_stream_that_times_out_sends_the_next_to_tcp() {
    in_each_flavor(|| async {
        let (relay, _ours, _tcp) = server_behind_relay();
        let config = Config::new().with_user_timeout(Some(Duration::from_secs(2)));
        let connect = || dual::tokio::Stream::connect_with(relay.local_addr(), &config);
        let mut stream = connect().await.unwrap();
        assert!(stream.is_aqueduct());
        relay.cut(true);
        stream.write_all(b"request").await.unwrap();
        assert_eq!(
            stream.read_u8().await.unwrap_err().kind(),
            ErrorKind::TimedOut
        );
        relay.cut(false);
        assert!(!connect().await.unwrap().is_aqueduct());
    });
}

#[test]
fn from_std_keeps_waiting_clients_and_adds_aqueduct() {
    in_each_flavor(|| async {
        let (tcp, udp) = plain_server();
        let to = tcp.local_addr().unwrap();
        let _early = [(); 2].map(|()| TcpStream::connect(to).unwrap());
        let taken = Listener::from_std(tcp.try_clone().unwrap());
        assert_eq!(taken.unwrap_err().kind(), ErrorKind::AddrInUse);
        drop(udp);

        let blocking = Listener::from_std(tcp.try_clone().unwrap()).unwrap();
        assert!(!blocking.accept().unwrap().0.is_aqueduct());
        let _client = aqueduct::Stream::connect(to).unwrap();
        let both = [(); 2].map(|()| blocking.accept().unwrap().0.is_aqueduct());
        assert_ne!(both[0], both[1]);
        drop(blocking);

        let listener = dual::tokio::Listener::from_std(tcp).unwrap();
        let (ours, _client) = tokio::join!(listener.accept(), aqueduct::tokio::Stream::connect(to));
        let (plain, _other) = tokio::join!(listener.accept(), tokio::net::TcpStream::connect(to));
        assert!(ours.unwrap().0.is_aqueduct() && !plain.unwrap().0.is_aqueduct());
    });
}

#[test]
fn from_std_does_not_open_an_ipv6_only_port_to_ipv4() {
    each_ip(|any| {
        if any.is_ipv6() {
            // A UDP socket for both families would conflict with this one.
            let (_tcp, udp) = plain_server();
            let port = udp.local_addr().unwrap().port();
            let tcp = Socket::new(Domain::IPV6, Type::STREAM, None).unwrap();
            tcp.set_only_v6(true).unwrap();
            tcp.bind(&SocketAddr::from(([0u16; 8], port)).into())
                .unwrap();
            tcp.listen(1).unwrap();
            let listener = Listener::from_std(tcp.into()).unwrap();
            let _client = aqueduct::Stream::connect((any.ip(), port)).unwrap();
            assert!(listener.accept().unwrap().0.is_aqueduct());
        }
    });
}

#[test]
fn either_protocol_converts_polls_and_peeks() {
    use std::future::poll_fn;
    use tokio::io::{Interest, ReadBuf};

    in_each_flavor(|| async {
        let listener = dual::tokio::Listener::bind("127.0.0.1:0").await.unwrap();
        let to = listener.local_addr().unwrap();
        let ours = aqueduct::tokio::Stream::connect(to).await.unwrap();
        let clients = [
            dual::tokio::Stream::from_std(ours.into_std().unwrap()).unwrap(),
            dual::tokio::Stream::from_std(TcpStream::connect(to).unwrap()).unwrap(),
        ];
        for client in &clients {
            poll_fn(|cx| client.poll_write_ready(cx)).await.unwrap();
            let written = client.try_io(Interest::WRITABLE, || client.try_write(b"x"));
            assert_eq!((written.unwrap(), client.linger().unwrap()), (1, None));
        }
        for _ in &clients {
            let (server, _) = listener.accept().await.unwrap();
            poll_fn(|cx| server.poll_read_ready(cx)).await.unwrap();
            let (mut peeked, mut read) = ([0], [0]);
            poll_fn(|cx| server.poll_peek(cx, &mut ReadBuf::new(&mut peeked)))
                .await
                .unwrap();
            server.into_std().unwrap().read_exact(&mut read).unwrap();
            assert_eq!([&peeked, &read], [b"x"; 2]);
        }
    });
}
