//! Tests through a relay that drops, duplicates, reorders and corrupts packets, and a test of the
//! listener's backlog.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::thread;
use std::time::Duration;

use aqueduct::config::{Config, EndpointConfig};
use aqueduct::{Endpoint, Listener, Stream};
use aqueduct_testkit::relay::{Impairments, Relay};
use aqueduct_testkit::wait::{assert_bytes, bytes, each_ip, eventually, with_watchdog};

const LOOPBACK: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 0);

#[test]
fn concurrent_connections_survive_a_lossy_relay() {
    with_watchdog(|| {
        const CONNECTIONS: u64 = 200;
        const BYTES: usize = 20_000;
        let listener = Listener::bind(LOOPBACK).expect("a free port");
        let impairment = Impairments {
            delay: Duration::ZERO,
            loss: 0.03,
            duplicate: 0.02,
            reorder: 0.05,
            corrupt: 0.01,
            seed: 7,
            rate: 0,
        };
        let relay = Relay::start(listener.local_addr().expect("bound"), impairment);
        let to = relay.local_addr();
        let server = thread::spawn(move || {
            let echoes: Vec<_> = listener
                .incoming()
                .take(CONNECTIONS.try_into().expect("few"))
                .map(|stream| {
                    let stream = stream.expect("a connection");
                    thread::spawn(move || {
                        std::io::copy(&mut &stream, &mut &stream).expect("no error")
                    })
                })
                .collect();
            echoes
                .into_iter()
                .map(|echo| echo.join().expect("no panic"))
                .sum::<u64>()
        });
        let clients: Vec<_> = (0..CONNECTIONS)
            .map(|seed| thread::spawn(move || echo_back(to, seed, BYTES)))
            .collect();
        for client in clients {
            client.join().expect("every stream came back whole");
        }
        let echoed = server.join().expect("no panic");
        assert_eq!(echoed, CONNECTIONS * BYTES as u64);
        let (carried, lost) = (relay.counts().passed, relay.counts().lost);
        println!("{CONNECTIONS} connections, {carried} datagrams carried, {lost} lost on purpose");
        assert!(lost > 0, "the relay dropped no packets");
    });
}

/// Sends `len` bytes of the test pattern for `seed`, and checks the echo.
fn echo_back(to: SocketAddr, seed: u64, len: usize) {
    let stream = Stream::connect(to).expect("the relay leads to a listener");
    let reader = stream.try_clone().expect("a clone");
    let reader = thread::spawn(move || {
        let mut got = Vec::new();
        if let Err(error) = (&reader).read_to_end(&mut got) {
            panic!(
                "after {} of {len} bytes: {error}; {:?}",
                got.len(),
                reader.info()
            );
        }
        got
    });
    (&stream).write_all(&bytes(seed, len)).expect("open");
    stream.shutdown(Shutdown::Write).expect("open");
    let got = reader.join().expect("no panic");
    assert_eq!(got.len(), len);
    assert_bytes(seed, &got);
}

#[test]
fn transfer_survives_impairments_over_ipv4_and_ipv6() {
    each_ip(|addr| {
        let listener = Listener::bind(addr).expect("a free port");
        let impairment = Impairments {
            delay: Duration::ZERO,
            loss: 0.02,
            duplicate: 0.05,
            reorder: 0.1,
            corrupt: 0.02,
            seed: 11,
            rate: 0,
        };
        let relay = Relay::start(listener.local_addr().expect("bound"), impairment);
        let mut client =
            Stream::connect(relay.local_addr()).expect("the relay leads to a listener");
        let (mut server, _) = listener.accept().expect("a connection");
        let sender = thread::spawn(move || client.write_all(&bytes(1, 1 << 20)));
        let mut got = Vec::new();
        server.read_to_end(&mut got).expect("a clean EOF");
        assert_eq!(got.len(), 1 << 20);
        assert_bytes(1, &got);
        sender.join().expect("no panic").expect("open");
    });
}

#[test]
fn dropped_stream_delivers_buffered_data_despite_loss() {
    each_ip(|addr| {
        let listener = Listener::bind(addr).expect("a free port");
        // With loss, delivery takes many round trips, which continue after the stream is dropped.
        let impairment = Impairments {
            loss: 0.02,
            seed: 13,
            ..Impairments::default()
        };
        let relay = Relay::start(listener.local_addr().expect("bound"), impairment);
        let client = Stream::connect(relay.local_addr()).expect("the relay leads to a listener");
        let (mut server, _) = listener.accept().expect("a connection");
        let data = bytes(2, 1 << 20);
        client.set_nonblocking(true).expect("open");
        let mut written = 0;
        eventually("the send buffer takes a megabyte", || {
            written += (&client).write(&data[written..]).unwrap_or(0);
            written == data.len()
        });
        drop(client);
        let mut got = Vec::new();
        server.read_to_end(&mut got).expect("a clean EOF");
        assert_eq!(got.len(), 1 << 20);
        assert_bytes(2, &got);
    });
}

#[test]
fn backlog_bounds_unaccepted_connections() {
    with_watchdog(|| {
        const BACKLOG: usize = 64;
        let config = EndpointConfig::default().with_backlog(BACKLOG);
        let there = Endpoint::builder()
            .endpoint_config(config)
            .bind(LOOPBACK)
            .expect("a port");
        let listener = there.listen().expect("the first");
        let to = there.local_addr().expect("bound");
        let short_timeout = Config::default().with_connect_timeout(Duration::from_secs(1));
        let here = Endpoint::builder()
            .config(short_timeout)
            .bind(LOOPBACK)
            .expect("a port");
        let (mut waiting, mut timed_out) = (Vec::new(), 0);
        while timed_out < 3 && waiting.len() < 2 * BACKLOG {
            match here.connect(to) {
                Ok(mut stream) => {
                    stream.write_all(b"is anybody there?").expect("open");
                    waiting.push(stream);
                }
                Err(error) => {
                    assert_eq!(error.kind(), ErrorKind::TimedOut, "dropped, not refused");
                    timed_out += 1;
                }
            }
        }
        assert_eq!(
            waiting.len(),
            BACKLOG + 1,
            "the backlog and, as in the kernel, one more"
        );
        // The connections in the backlog are established, so their data is readable after `accept`.
        let (mut server, _) = listener.accept().expect("one waits");
        let mut got = [0; 17];
        server
            .read_exact(&mut got)
            .expect("its data waited with it");
        assert_eq!(&got, b"is anybody there?");
        here.connect(to).expect("the backlog has space again");
    });
}
