//! Tests of features that std lacks: typed errors, waiting for delivery, connection timeouts and
//! aborts.

use std::error::Error as _;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use aqueduct::config::{Config, ConfigError, EndpointConfig, Keepalive};
use aqueduct::protocol::connection::TcpState;
use aqueduct::protocol::endpoint::DropReason;
use aqueduct::{CloseError, Delivered, Endpoint, Listener, Stream, StreamError, drain};
use aqueduct_testkit::relay::{Impairments, Relay};
use aqueduct_testkit::wait::{assert_bytes, bytes, each_ip, eventually, with_watchdog};
use bytes::Bytes;

use super::BlackHole;

const LONG: Duration = Duration::from_secs(30);

fn pair(addr: SocketAddr) -> (Stream, Stream) {
    let listener = Listener::bind(addr).expect("a free port");
    let client = Stream::connect(listener.local_addr().expect("bound")).expect("a listener");
    let (server, _) = listener.accept().expect("a connection");
    (client, server)
}

/// Returns a client and a server stream, and the relay between them, which the test can cut.
fn pair_behind_a_relay(addr: SocketAddr) -> (Stream, Stream, Relay) {
    let listener = Listener::bind(addr).expect("a free port");
    let relay = Relay::start(
        listener.local_addr().expect("bound"),
        Impairments::default(),
    );
    let client = Stream::connect(relay.local_addr()).expect("the relay leads to a listener");
    let (server, _) = listener.accept().expect("a connection");
    (client, server, relay)
}

/// Returns the message of `error`, after asserting that it wraps a `StreamError`.
#[track_caller]
fn text_of(error: &std::io::Error) -> String {
    let source = error.get_ref().expect("a source");
    assert!(
        source.downcast_ref::<StreamError>().is_some(),
        "a typed source: {source:?}"
    );
    error.to_string()
}

/// Returns the name of the rejected setting, from the `ConfigError` that `error` wraps.
#[track_caller]
fn rejected_setting(error: &std::io::Error) -> &'static str {
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
    let source = error.get_ref().expect("a source");
    let source = source.downcast_ref::<ConfigError>();
    source.expect("the error of the configuration").name()
}

#[test]
fn refusal_error_names_peer_and_cause() {
    each_ip(|addr| {
        let closed = Listener::bind(addr)
            .and_then(|gone| gone.local_addr())
            .expect("an address");
        let error = Stream::connect(closed).expect_err("no listener");
        let text = text_of(&error);
        assert!(
            text.contains(&closed.to_string()),
            "no peer address in: {text}"
        );
        assert!(
            text.contains("refused") && text.contains("no listener"),
            "no cause in: {text}"
        );
    });
}

#[test]
fn connect_timeout_error_names_peer_and_gives_hints() {
    each_ip(|addr| {
        let hole = BlackHole::new(addr);
        let config = Config::default().with_connect_timeout(Duration::from_millis(500));
        let error = Stream::connect_with(hole.addr(), &config).expect_err("silence");
        assert_eq!(error.kind(), ErrorKind::TimedOut);
        let text = text_of(&error);
        assert!(
            text.contains(&hole.addr().to_string()),
            "no peer address in: {text}"
        );
        assert!(text.contains("SYN"), "what was tried: {text}");
        assert!(text.contains("UDP"), "what to check: {text}");
    });
}

#[test]
fn row_03_reset_error_names_peer_and_code() {
    each_ip(|addr| {
        let (mut client, server) = pair(addr);
        server.abort(4_711);
        let error = client.read(&mut [0; 1]).expect_err("a reset");
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
        let text = text_of(&error);
        assert!(
            text.contains(&server.local_addr().expect("bound").to_string()),
            "no peer address in: {text}"
        );
        assert!(text.contains("4711"), "the code: {text}");
        assert_eq!(client.info().reset_code, Some(4_711));
        assert_eq!(client.info().state, TcpState::Closed);
    });
}

/// The peer chooses that code, so it must cause no panic.
#[test]
fn a_proxy_may_pass_on_a_reserved_reset_code() {
    each_ip(|addr| {
        let ((mut upstream, server), (mut client, downstream)) = (pair(addr), pair(addr));
        upstream.write_all(b"unread").expect("it is open");
        server.peek(&mut [0]).expect("the data arrives");
        drop(server);
        upstream.read(&mut [0]).expect_err("a reset");
        let code = upstream.info().reset_code.expect("the peer's code");
        assert!((1..256).contains(&code), "{code}");
        downstream.abort(code);
        client.read(&mut [0]).expect_err("a reset");
        assert_eq!(client.info().reset_code, Some(0));
    });
}

#[test]
fn abort_wakes_a_blocked_local_reader() {
    each_ip(|addr| {
        let (client, _server) = pair(addr);
        let reader = client.try_clone().expect("a clone");
        let reader = thread::spawn(move || (&reader).read(&mut [0; 1]));
        client.abort(300);
        let error = reader
            .join()
            .expect("no panic")
            .expect_err("it was aborted");
        assert_eq!(error.kind(), ErrorKind::ConnectionAborted);
    });
}

#[test]
fn row_14_a_peer_that_acknowledges_nothing_times_out() {
    each_ip(|addr| {
        let (mut client, _server, relay) = pair_behind_a_relay(addr);
        client.wait_delivered(Delivered::Acked, LONG).expect("open");
        client
            .set_user_timeout(Some(Duration::from_millis(400)))
            .expect("open");
        relay.cut(true);
        client
            .write_all(b"into the void")
            .expect("the send buffer takes it");
        let error = client
            .read(&mut [0; 1])
            .expect_err("nothing was acknowledged");
        assert_eq!(error.kind(), ErrorKind::TimedOut);
        let text = text_of(&error);
        assert!(
            text.contains(&relay.local_addr().to_string()),
            "no peer address in: {text}"
        );
        assert!(text.contains("user timeout"), "no cause in: {text}");
        assert_eq!(
            client.write(b"x").expect_err("the stream is closed").kind(),
            ErrorKind::BrokenPipe
        );
        assert_eq!(
            client
                .read(&mut [0; 1])
                .expect("the error is reported only once"),
            0
        );
    });
}

#[test]
fn out_of_range_stream_options_are_rejected() {
    each_ip(|addr| {
        let (client, _server) = pair(addr);
        let ms = Duration::from_millis(1);
        let year = Duration::from_secs(365 * 86_400);
        let beyond = year + Duration::from_nanos(1);
        let probes = |idle, interval, count| Keepalive {
            idle,
            interval,
            count,
        };
        for bad in [
            probes(Duration::ZERO, ms, 1),
            probes(ms, Duration::ZERO, 1),
            probes(ms, ms, 0),
            probes(beyond, ms, 1),
        ] {
            let error = client.set_keepalive(Some(bad)).expect_err("out of range");
            assert_eq!(rejected_setting(&error), "keepalive", "{bad:?}");
        }
        for bad in [Duration::ZERO, Duration::from_micros(999), beyond] {
            let error = client
                .set_user_timeout(Some(bad))
                .expect_err("out of range");
            assert_eq!(rejected_setting(&error), "user_timeout", "{bad:?}");
        }
        for good in [Some(probes(year, year, 1)), None] {
            client.set_keepalive(good).expect("in range");
        }
        for good in [Some(year), None] {
            client.set_user_timeout(good).expect("in range");
        }
    });
}

#[test]
fn new_stream_inherits_nodelay_from_config() {
    each_ip(|addr| {
        for nodelay in [false, true] {
            let config = Config::default().with_nodelay(nodelay);
            let listener = Listener::bind_with(addr, &config).expect("a free port");
            let to = listener.local_addr().expect("bound");
            let client = Stream::connect_with(to, &config).expect("a listener");
            let (server, _) = listener.accept().expect("a connection");
            let clone = client.try_clone().expect("a clone");
            for stream in [client, server, clone] {
                assert_eq!(stream.nodelay().expect("open"), nodelay);
            }
            let endpoint = Endpoint::builder().config(config).bind(addr);
            let endpoint = endpoint.expect("a free port");
            let stream = endpoint.connect(to).expect("a listener");
            assert_eq!(stream.nodelay().expect("open"), nodelay);
        }
    });
}

#[test]
fn bind_rejects_an_out_of_range_config() {
    each_ip(|addr| {
        let bad = Config::default().with_udp_payload_max(100);
        let error = Listener::bind_with(addr, &bad).expect_err("too small");
        assert_eq!(rejected_setting(&error), "udp_payload_max");
        let error = Endpoint::builder().config(bad).bind(addr);
        assert_eq!(
            rejected_setting(&error.expect_err("too small")),
            "udp_payload_max"
        );
        let none = EndpointConfig::default().with_backlog(0);
        let error = Endpoint::builder().endpoint_config(none).bind(addr);
        assert_eq!(
            rejected_setting(&error.expect_err("a backlog of zero")),
            "backlog"
        );
    });
}

#[test]
fn row_14_keepalive_detects_an_unreachable_peer() {
    each_ip(|addr| {
        let (mut client, mut server, relay) = pair_behind_a_relay(addr);
        // Receive data first. Until then, the handshake timeout applies instead of keep-alive.
        server.write_all(b"x").expect("open");
        client
            .read_exact(&mut [0; 1])
            .expect("the peer's data arrives");
        let every = Duration::from_millis(100);
        let keepalive = Keepalive {
            idle: every,
            interval: every,
            count: 3,
        };
        client.set_keepalive(Some(keepalive)).expect("open");
        relay.cut(true);
        let error = client
            .read(&mut [0; 1])
            .expect_err("the peer does not respond");
        assert_eq!(error.kind(), ErrorKind::TimedOut);
        assert!(text_of(&error).contains("keep-alive"), "{error}");
    });
}

#[test]
fn endpoint_counts_dropped_malformed_packets() {
    each_ip(|addr| {
        let endpoint = Endpoint::bind(addr).expect("a port");
        let noise = UdpSocket::bind(addr).expect("a port");
        let to = endpoint.local_addr().expect("bound");
        for len in 1..=20 {
            noise.send_to(&bytes(1, len), to).expect("sent");
        }
        let counted = || DropReason::ALL.map(|reason| endpoint.dropped(reason));
        eventually("all of it is counted", || {
            counted().iter().sum::<u64>() == 20
        });
        assert_eq!(endpoint.dropped(DropReason::Malformed), 20);
    });
}

#[test]
fn temporary_outage_loses_no_data() {
    each_ip(|addr| {
        let (mut client, mut server, relay) = pair_behind_a_relay(addr);
        client.write_all(b"before").expect("open");
        server.read_exact(&mut [0; 6]).expect("open");
        relay.cut(true);
        client
            .write_all(&bytes(1, 100_000))
            .expect("the send buffer takes it");
        eventually("something was lost", || relay.counts().lost > 2);
        relay.cut(false);
        drop(client);
        let mut got = Vec::new();
        server.read_to_end(&mut got).expect("a clean EOF");
        assert_eq!(got.len(), 100_000);
        assert_bytes(1, &got);
    });
}

#[test]
fn config_defaults_match_the_documentation() {
    let config = Config::default();
    assert_eq!(config.connect_timeout(), Duration::from_secs(20));
    assert_eq!(config.user_timeout(), Some(Duration::from_secs(900)));
    assert_eq!(config.idle_probe(), Some(Duration::from_secs(15)));
    assert_eq!(config.idle_timeout(), None);
    assert_eq!(config.keepalive(), None);
    assert!(!config.nodelay());
    assert!(!config.abort_on_unread());
}

#[test]
fn row_22_abort_on_unread_option_makes_drop_reset_immediately() {
    each_ip(|addr| {
        let config = Config::default().with_abort_on_unread(true);
        let listener = Listener::bind_with(addr, &config).expect("a free port");
        let mut client =
            Stream::connect(listener.local_addr().expect("bound")).expect("a listener");
        let (mut server, _) = listener.accept().expect("a connection");
        client.write_all(b"never read").expect("open");
        assert_eq!(server.peek(&mut [0; 16]).expect("it arrives"), 10);
        // This exceeds the client's receive window, so some of it is still unsent at the reset.
        let written = server
            .write(&bytes(2, 1 << 20))
            .expect("the send buffer takes it");
        drop(server);
        let mut got = Vec::new();
        let error = client.read_to_end(&mut got).expect_err("a reset");
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
        assert_bytes(2, &got);
        assert!(got.len() < written, "the reset came at once");
    });
}

#[test]
fn wait_delivered_distinguishes_acked_from_read() {
    each_ip(|addr| {
        let (mut client, mut server) = pair(addr);
        client.write_all(b"hello").expect("open");
        client
            .wait_delivered(Delivered::Acked, LONG)
            .expect("the peer's host has it");
        let soon = Duration::from_millis(50);
        let error = client
            .wait_delivered(Delivered::Read, soon)
            .expect_err("the peer has not read the data");
        assert_eq!(error.kind(), ErrorKind::TimedOut);
        server.read_exact(&mut [0; 5]).expect("it is there");
        client
            .wait_delivered(Delivered::Read, LONG)
            .expect("the peer's application has it");
        let info = client.info();
        assert_eq!((info.bytes_written, info.bytes_acked), (5, 5));
        assert_eq!(server.info().bytes_received, 5);
        assert!(info.srtt.is_some() && info.state == TcpState::Established);
    });
}

#[test]
fn close_returns_the_acked_byte_count() {
    each_ip(|addr| {
        let (mut client, mut server) = pair(addr);
        client.write_all(b"hello").expect("open");
        let closed = client.close(LONG).expect("all is acknowledged");
        assert_eq!(closed.acked, 5);
        let mut got = String::new();
        server.read_to_string(&mut got).expect("a clean EOF");
        assert_eq!(got, "hello");
    });
}

#[test]
fn delivery_continues_after_close_times_out() {
    each_ip(|addr| {
        let (client, mut server) = pair(addr);
        client.set_nonblocking(true).expect("open");
        let data = bytes(3, 8 << 20);
        let written = (&client).write(&data).expect("some of it");
        let mut taken = written;
        while let Ok(n) = (&client).write(&data[taken..]) {
            taken += n;
        }
        let soon = Duration::from_millis(50);
        match client
            .close(soon)
            .expect_err("the unread data exceeds the window")
        {
            CloseError::TimedOut { acked, written, .. } => {
                assert!(acked < written && written == taken as u64);
            }
            other => panic!("another error: {other}"),
        }
        let mut got = Vec::new();
        server.read_to_end(&mut got).expect("a clean EOF");
        assert_eq!(got.len(), taken);
        assert_bytes(3, &got);
    });
}

#[test]
fn close_fails_with_connection_reset_after_peer_resets() {
    each_ip(|addr| {
        let (mut client, server) = pair(addr);
        client.write_all(b"unread").expect("open");
        assert_eq!(server.peek(&mut [0; 8]).expect("it arrives"), 6);
        drop(server);
        eventually("the reset arrives", || client.peer_addr().is_err());
        let error = client.close(LONG).expect_err("the peer reset the stream");
        assert_eq!(
            std::io::Error::from(error).kind(),
            ErrorKind::ConnectionReset
        );
    });
}

#[test]
fn write_bytes_and_read_bytes_round_trip() {
    each_ip(|addr| {
        let (client, server) = pair(addr);
        let data = Bytes::from(bytes(4, 3_000));
        assert_eq!(client.write_bytes(data.clone()).expect("open"), 3_000);
        let mut got = Vec::new();
        while got.len() < 3_000 {
            let chunk = server.read_bytes(1_000).expect("open");
            assert!(!chunk.is_empty() && chunk.len() <= 1_000);
            got.extend_from_slice(&chunk);
        }
        assert_eq!(got, data);
        drop(client);
        assert!(server.read_bytes(1_000).expect("EOF").is_empty());
    });
}

#[test]
fn one_endpoint_carries_many_streams_over_one_port() {
    each_ip(|addr| {
        let (here, there) = (
            Endpoint::bind(addr).expect("a port"),
            Endpoint::bind(addr).expect("a port"),
        );
        let listener = there.listen().expect("the first listener");
        let to = there.local_addr().expect("bound");
        let streams: Vec<_> = (0..20)
            .map(|_| here.connect(to).expect("a listener"))
            .collect();
        for (n, stream) in (0_u8..).zip(&streams) {
            assert_eq!(
                stream.local_addr().expect("bound"),
                here.local_addr().expect("bound")
            );
            (&mut &*stream).write_all(&[n]).expect("open");
        }
        let mut seen = Vec::new();
        for _ in &streams {
            let (mut stream, _) = listener.accept().expect("one more");
            let mut byte = [0; 1];
            stream.read_exact(&mut byte).expect("its byte");
            seen.extend(byte);
        }
        seen.sort_unstable();
        assert_eq!(seen, (0..20).collect::<Vec<u8>>());
        drop(streams);
        assert!(here.wait_idle(LONG), "all streams are closed");
        let report = here.close(LONG);
        assert_eq!(report.aborted, 0);
    });
}

#[test]
fn endpoint_rejects_a_second_listener() {
    with_watchdog(|| {
        let endpoint = Endpoint::bind("127.0.0.1:0").expect("a port");
        let _listener = endpoint.listen().expect("the first");
        assert_eq!(
            endpoint.listen().expect_err("the second").kind(),
            ErrorKind::AddrInUse
        );
    });
}

#[test]
fn row_11_endpoint_without_listener_refuses_connections() {
    each_ip(|addr| {
        let (here, there) = (
            Endpoint::bind(addr).expect("a port"),
            Endpoint::bind(addr).expect("a port"),
        );
        let error = here
            .connect(there.local_addr().expect("bound"))
            .expect_err("no listener");
        assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
    });
}

#[test]
fn row_23_simultaneous_open_yields_one_stream() {
    each_ip(|addr| {
        let (one, two) = (
            Endpoint::bind(addr).expect("a port"),
            Endpoint::bind(addr).expect("a port"),
        );
        let (to_one, to_two) = (
            one.local_addr().expect("bound"),
            two.local_addr().expect("bound"),
        );
        let other = thread::spawn(move || {
            let mut stream = two
                .connect_rendezvous(to_one, 77)
                .expect("the peer connects too");
            stream.write_all(b"from two").expect("open");
            let mut got = [0; 8];
            stream.read_exact(&mut got).expect("open");
            assert_eq!(&got, b"from one");
        });
        let mut stream = one
            .connect_rendezvous(to_two, 77)
            .expect("the peer connects too");
        stream.write_all(b"from one").expect("open");
        let mut got = [0; 8];
        stream.read_exact(&mut got).expect("open");
        assert_eq!(&got, b"from two");
        other.join().expect("no panic");
    });
}

#[test]
fn row_23_connect_rendezvous_rejects_a_zero_token() {
    with_watchdog(|| {
        let endpoint = Endpoint::bind("127.0.0.1:0").expect("a port");
        let error = endpoint
            .connect_rendezvous("127.0.0.1:9", 0)
            .expect_err("no token");
        assert_eq!(error.kind(), ErrorKind::InvalidInput);
        assert!(
            error.source().is_some() || error.to_string().contains("token"),
            "{error}"
        );
    });
}

#[test]
fn drain_waits_for_what_was_written() {
    crate::isolated(|| {
        each_ip(|addr| {
            let (mut client, server) = pair(addr);
            client.write_all(&bytes(5, 50_000)).expect("open");
            drop(client);
            assert!(drain(LONG), "everything is acknowledged");
            assert_eq!(server.info().bytes_received, 50_000);
        });
    });
}

#[test]
fn io_racing_with_shutdown_and_drop_neither_hangs_nor_panics() {
    each_ip(|addr| {
        let (client, server) = pair(addr);
        let stop = Arc::new(AtomicBool::new(false));
        let workers: Vec<_> = (0..4)
            .map(|n| {
                let (stream, stop) = (client.try_clone().expect("a clone"), Arc::clone(&stop));
                thread::spawn(move || {
                    while !stop.load(Ordering::SeqCst) {
                        let over = match n % 2 {
                            0 => (&mut &stream).write(&[0; 1_000]).is_err(),
                            _ => matches!((&mut &stream).read(&mut [0; 1_000]), Ok(0) | Err(_)),
                        };
                        if over {
                            return;
                        }
                    }
                })
            })
            .collect();
        let mut got = [0; 5_000];
        (&server).read_exact(&mut got).expect("open");
        server.shutdown(Shutdown::Both).expect("open");
        drop(server);
        // If the server had unread data, dropping it reset the connection. This shutdown fails if
        // that reset has already arrived.
        let _ = client.shutdown(Shutdown::Both);
        drop(client);
        stop.store(true, Ordering::SeqCst);
        for worker in workers {
            worker.join().expect("no panic");
        }
    });
}

/// `connect` must try the second address while the first is still not responding. Waiting for the
/// first attempt to time out would take longer than the test's watchdog allows.
#[test]
fn connect_tries_next_address_while_first_is_unresponsive() {
    each_ip(|addr| {
        let silent = std::net::UdpSocket::bind(addr).expect("a free port");
        let silent_addr = silent.local_addr().expect("bound");
        let listener = Listener::bind(addr).expect("a free port");
        let listening_addr = listener.local_addr().expect("bound");
        let long_timeout = Config::default().with_connect_timeout(Duration::from_secs(600));
        let stream = Stream::connect_with(
            &[silent_addr, silent_addr, listening_addr][..],
            &long_timeout,
        );
        assert_eq!(
            stream.expect("the second").peer_addr().ok(),
            Some(listening_addr)
        );
        let builder = aqueduct::Endpoint::builder().config(long_timeout.clone());
        let endpoint = builder.bind(addr).expect("a free port");
        let stream = endpoint.connect(&[silent_addr, listening_addr][..]);
        assert_eq!(
            stream.expect("the second").peer_addr().ok(),
            Some(listening_addr)
        );

        // Connecting fails if the list is empty, or if no address responds.
        let none = Stream::connect(&[][..]).expect_err("no address");
        assert_eq!(none.kind(), ErrorKind::InvalidInput);
        let short_timeout = Config::default().with_connect_timeout(Duration::from_millis(300));
        let error = Stream::connect_with(&[silent_addr, silent_addr][..], &short_timeout)
            .expect_err("silence");
        assert_eq!(error.kind(), ErrorKind::TimedOut);
    });
}
