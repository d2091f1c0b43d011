//! Packets over TCP, on real sockets. `tests/sim/tcp.rs` checks the timers in virtual time.

#![expect(
    clippy::disallowed_methods,
    reason = "the time to close a socket or to switch is real time"
)]

mod bad_input;
mod blocked;

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use aqueduct::{Config, Delivered, Endpoint, Listener, Stream, TcpMode, Transport};
use aqueduct_secure::{PrivateKey, Security};
use aqueduct_testkit::wait::{assert_bytes, bytes, eventually, loopbacks};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::isolated;

const TIMEOUT: Duration = Duration::from_secs(20);

/// Returns a plaintext and a secure configuration.
fn configs(mode: TcpMode) -> [Config; 2] {
    let (key, plain) = (
        PrivateKey::generate().unwrap(),
        Config::new().with_tcp(mode),
    );
    let secure = (plain.clone()).with_security(Security::new(&key, [key.public_key()]));
    [plain, secure]
}

fn open_descriptors() -> usize {
    std::fs::read_dir("/proc/self/fd").unwrap().count()
}

fn pair(listener: &Listener, to: SocketAddr, config: &Config) -> (Stream, Stream) {
    let client = Stream::connect_with(to, config).unwrap();
    (client, listener.accept().unwrap().0)
}

/// Sends `len` bytes in each direction at once, and checks them.
fn exchange((client, server): &(Stream, Stream), len: usize) {
    thread::scope(|scope| {
        for (seed, mut from, mut to) in [(1, client, server), (2, server, client)] {
            scope.spawn(move || from.write_all(&bytes(seed, len)).unwrap());
            scope.spawn(move || {
                let mut got = vec![0; len];
                to.set_read_timeout(Some(TIMEOUT)).unwrap();
                to.read_exact(&mut got).unwrap();
                assert_bytes(seed, &got);
            });
        }
    });
}

/// Forwards `connections` TCP connections. All but the last are cut after `life` bytes toward the
/// server. The relay's port has no UDP socket.
fn relay(to: SocketAddr, connections: usize, life: u64) -> SocketAddr {
    let listener = TcpListener::bind((to.ip(), 0)).unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for left in (0..connections).rev() {
            let (client, server) = (
                listener.accept().unwrap().0,
                TcpStream::connect(to).unwrap(),
            );
            let life = if left == 0 { u64::MAX } else { life };
            thread::scope(|scope| {
                scope.spawn(|| io::copy(&mut &server, &mut &client));
                let _ = io::copy(&mut (&client).take(life), &mut &server);
                let _ = (
                    client.shutdown(Shutdown::Both),
                    server.shutdown(Shutdown::Both),
                );
            });
        }
    });
    address
}

#[test]
fn streams_and_datagrams_cross_tcp() {
    isolated(|| {
        for (config, ip) in configs(TcpMode::Only)
            .iter()
            .zip(loopbacks().into_iter().cycle())
        {
            let listener = Listener::bind_with((ip, 0), config).unwrap();
            let streams = pair(&listener, listener.local_addr().unwrap(), config);
            exchange(&streams, 2 << 20);
            let (client, mut server) = streams;
            assert_eq!(client.local_addr().unwrap(), server.peer_addr().unwrap());
            for info in [client.info(), server.info()] {
                assert_eq!(
                    (info.transport, info.congestion),
                    (Transport::Tcp, "kernel")
                );
                assert_eq!((info.bytes_retransmitted, info.pacing_rate), (0, 0));
            }
            let mut datagram = vec![0; client.datagram_len_max().unwrap()];
            client.send_datagram(&bytes(3, datagram.len())).unwrap();
            assert_eq!(server.recv_datagram(&mut datagram).unwrap(), datagram.len());
            assert_bytes(3, &datagram);
            client.wait_delivered(Delivered::Read, TIMEOUT).unwrap();
            assert_eq!(client.close(TIMEOUT).unwrap().acked, 2 << 20);
            assert_eq!(server.read(&mut [0]).unwrap(), 0);
            assert_eq!(server.failure(), None);
        }
    });
}

#[test]
fn hundred_tasks_reach_four_shards() {
    isolated(|| {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        for config in configs(TcpMode::Only) {
            runtime.block_on(async {
                let builder = aqueduct::tokio::Endpoint::builder().config(config.clone());
                let endpoint = builder.shards(4).bind("127.0.0.1:0").await;
                let listener = endpoint.unwrap().listen().unwrap();
                let (to, mut tasks) = (listener.local_addr().unwrap(), tokio::task::JoinSet::new());
                for seed in 0..100 {
                    let config = config.clone();
                    tasks.spawn(async move {
                        let stream = aqueduct::tokio::Stream::connect_with(to, &config).await;
                        let (mut stream, mut got) = (stream.unwrap(), vec![0; 5_000]);
                        stream.write_all(&bytes(seed, 5_000)).await.unwrap();
                        stream.read_exact(&mut got).await.unwrap();
                        assert_bytes(seed, &got);
                        assert_eq!(stream.info().transport, Transport::Tcp);
                    });
                }
                for _ in 0..100 {
                    let (mut stream, mut got) =
                        (listener.accept().await.unwrap().0, vec![0; 5_000]);
                    stream.read_exact(&mut got).await.unwrap();
                    stream.write_all(&got).await.unwrap();
                }
                tasks.join_all().await;
            });
        }
    });
}

#[test]
fn tcp_resets_do_not_end_the_stream() {
    isolated(|| {
        for config in configs(TcpMode::Only) {
            let listener = Listener::bind_with("127.0.0.1:0", &config).unwrap();
            // The cuts fall in the middle of packets.
            let to = relay(listener.local_addr().unwrap(), 4, 100_001);
            let streams = pair(&listener, to, &config);
            exchange(&streams, 1 << 20);
            assert!(streams.0.info().bytes_retransmitted > 0);
        }
    });
}

#[test]
fn refused_udp_leads_to_tcp() {
    isolated(|| {
        for config in configs(TcpMode::Fallback) {
            let listener = Listener::bind_with("127.0.0.1:0", &config).unwrap();
            let to = listener.local_addr().unwrap();
            let streams = pair(&listener, relay(to, 1, 0), &config);
            exchange(&streams, 10_000);
            assert_eq!(streams.0.info().transport, Transport::Tcp);
        }
    });
}

#[test]
fn one_side_without_tcp_uses_udp() {
    isolated(|| {
        let [on, off] = [TcpMode::Fallback, TcpMode::Off].map(|it| Config::new().with_tcp(it));
        for (client, server) in [(&on, &off), (&off, &on)] {
            let listener = Listener::bind_with("127.0.0.1:0", server).unwrap();
            let to = listener.local_addr().unwrap();
            let streams = pair(&listener, to, client);
            exchange(&streams, 10_000);
            assert_eq!(streams.1.info().transport, Transport::Udp);
            assert_eq!(TcpStream::connect(to).is_ok(), server.tcp() != TcpMode::Off);
        }
    });
}

#[test]
fn closed_ports_refuse_at_once() {
    isolated(|| {
        let to = Listener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        for mode in [TcpMode::Fallback, TcpMode::Only] {
            let began = Instant::now();
            let error = Stream::connect_with(to, &Config::new().with_tcp(mode)).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::ConnectionRefused, "{mode:?}");
            assert!(began.elapsed() < Duration::from_secs(1), "{mode:?}");
        }
    });
}

#[test]
fn taken_tcp_port_fails_the_bind() {
    isolated(|| {
        let (taken, config) = (TcpListener::bind("127.0.0.1:0").unwrap(), Config::new());
        let (at, config) = (
            taken.local_addr().unwrap(),
            config.with_tcp(TcpMode::Fallback),
        );
        let error = Listener::bind_with(at, &config).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::AddrInUse);
        assert!(
            error.to_string().contains(&format!("TCP port at {at}")),
            "{error}"
        );
        drop(taken);
        drop(Listener::bind_with(at, &config).unwrap());
        TcpListener::bind(at).expect("a dropped listener frees the port");
    });
}

#[test]
fn abort_code_arrives_behind_queued_data() {
    isolated(|| {
        let config = Config::new().with_tcp(TcpMode::Only);
        let listener = Listener::bind_with("127.0.0.1:0", &config).unwrap();
        let (mut client, server) = pair(&listener, listener.local_addr().unwrap(), &config);
        client.write_all(&bytes(1, 900_000)).unwrap();
        client.abort(4_242);
        eventually("the reset", || server.info().reset_code == Some(4_242));
    });
}

#[test]
fn streams_outlive_a_rebound_listener() {
    isolated(|| {
        let config = Config::new().with_tcp(TcpMode::Only);
        let listener = Listener::bind_with("127.0.0.1:0", &config).unwrap();
        let at = listener.local_addr().unwrap();
        let old = pair(&listener, relay(at, 2, 50_000), &config);
        drop(listener);
        exchange(&old, 10_000);
        let health_check = TcpStream::connect(at).unwrap_err();
        assert_eq!(health_check.kind(), ErrorKind::ConnectionRefused);
        let refused = Stream::connect_with(at, &config).unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
        let listener = Listener::bind_with(at, &config).unwrap();
        exchange(&pair(&listener, at, &config), 1_000);
        // This needs a second TCP connection.
        exchange(&old, 100_000);
    });
}

#[test]
fn tcp_port_accepts_only_while_the_endpoint_listens() {
    isolated(|| {
        for (config, shards) in configs(TcpMode::Only).into_iter().zip([1, 4]) {
            let builder = Endpoint::builder().shards(shards).config(config.clone());
            let endpoint = builder.bind("127.0.0.1:0").unwrap();
            let (at, mut open) = (endpoint.local_addr().unwrap(), Vec::new());
            for _ in 0..2 {
                let listener = endpoint.listen().unwrap();
                endpoint.listen().unwrap_err();
                open.extend((0..25).map(|_| pair(&listener, at, &config)));
                drop(listener);
                TcpStream::connect(at).unwrap_err();
                open.iter().for_each(|it| exchange(it, 1_000));
            }
        }
    });
}

#[test]
fn client_endpoint_opens_no_tcp_port() {
    isolated(|| {
        let config = Config::new().with_tcp(TcpMode::Only);
        let listener = Listener::bind_with("127.0.0.1:0", &config).unwrap();
        let endpoint = Endpoint::builder()
            .config(config)
            .bind("127.0.0.1:0")
            .unwrap();
        let client = endpoint.connect(listener.local_addr().unwrap()).unwrap();
        exchange(&(client, listener.accept().unwrap().0), 1_000);
        assert!(TcpStream::connect(endpoint.local_addr().unwrap()).is_err());
        let error = endpoint.connect_rendezvous("127.0.0.1:9", 1).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput);
    });
}
