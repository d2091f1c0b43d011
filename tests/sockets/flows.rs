//! Checks that each connection uses a new source port, and stays in the network namespace in which
//! it was opened.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use aqueduct::{Config, Endpoint, EndpointConfig, Listener, Stream};
use aqueduct_testkit::wait::{assert_bytes, bytes};
use nix::sched::{CloneFlags, setns};
use socket2::{Domain, Socket, Type};

use crate::isolated;
use crate::path_mtu::Link;

const TIMEOUT: Duration = Duration::from_secs(5);
/// The number of streams to drop. Only a limited number of dropped streams may keep their own
/// socket, and this exceeds that limit.
const DROPPED: u64 = 300;

/// Runs `act` on a thread in the namespace of one host.
fn inside<T: Send>(link: &Link, host: usize, act: impl FnOnce() -> T + Send) -> T {
    link.change(host, "link set lo up");
    let namespace = File::open(format!("/run/netns/{}", link.name(host))).expect("it exists");
    thread::scope(|scope| {
        let thread = scope.spawn(|| {
            setns(namespace, CloneFlags::CLONE_NEWNET).expect("root");
            act()
        });
        thread.join().expect("no panic")
    })
}

/// Opens and closes `count` connections in sequence, and returns their client ports.
fn ports<S>(listener: &Listener, count: usize, connect: impl Fn(SocketAddr) -> S) -> Vec<u16> {
    let address = listener.local_addr().expect("bound");
    let port = |_| {
        let client = connect(address);
        let (mut server, peer) = listener.accept().expect("a connection");
        drop(client);
        assert_eq!(server.read(&mut [0]).expect("a clean EOF"), 0);
        peer.port()
    };
    (0..count).map(port).collect()
}

fn distinct(ports: &[u16]) -> usize {
    BTreeSet::from_iter(ports).len()
}

#[test]
fn consecutive_connections_use_distinct_ports() {
    isolated(|| {
        let listener = Listener::bind("127.0.0.1:0").expect("a free port");
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build().expect("a runtime");
        // If these 900 ports were chosen at random, about 14 would repeat.
        let all = [
            ports(&listener, 300, |to| Stream::connect(to).expect("open")),
            ports(&listener, 300, |to| {
                aqueduct::mio::Stream::connect(to).expect("begun")
            }),
            ports(&listener, 300, |to| {
                let stream = runtime.block_on(aqueduct::tokio::Stream::connect(to));
                stream.expect("open")
            }),
        ];
        assert_eq!(distinct(&all.concat()), 900);
    });
}

#[test]
fn narrow_port_range_is_exhausted_before_reuse() {
    isolated(|| {
        let Some(link) = Link::new(1_500) else { return };
        inside(&link, 0, || {
            let set = |name, value| fs::write(format!("/proc/sys/net/ipv4/{name}"), value);
            set("ip_local_port_range", "11200 11299").expect("root");
            // The entry that matters comes after 10 kB of others.
            let others = String::from_iter((1_000..3_000).map(|it| format!("{},", 2 * it)));
            let reserved = others + "11250-11258";
            set("ip_local_reserved_ports", &reserved).expect("root");
            let listener = Listener::bind("127.0.0.1:700").expect("a free port");
            let connect = |to| Stream::connect_timeout(&to, TIMEOUT).expect("a port");
            let used = ports(&listener, 200, connect);
            // Port 11211 (memcached) is never used as a source port, because a server ignores SYNs from
            // it to prevent reflection attacks.
            let usable = (11_200..11_300).filter(|port| !matches!(port, 11_211 | 11_250..=11_258));
            let first_round = BTreeSet::from_iter(used[..90].iter().copied());
            assert_eq!(first_round, usable.collect());
        });
    });
}

#[test]
fn connect_allows_udp_amplification_ports_by_default() {
    isolated(|| {
        let Some(link) = Link::new(1_500) else { return };
        for port in [7, 53, 389, 11_211] {
            let address = SocketAddr::from(([10, 77, 0, 2], port));
            let listener = inside(&link, 1, || Listener::bind(address).expect("root"));
            let mut client = inside(&link, 0, || {
                let strict = EndpointConfig::new().with_allow_reflector_ports(false);
                let strict = Endpoint::builder()
                    .endpoint_config(strict)
                    .bind("0.0.0.0:0");
                let refused = strict.expect("a free port").connect(address);
                assert_eq!(refused.expect_err("no").kind(), ErrorKind::InvalidInput);
                Stream::connect(address).expect("a listener")
            });
            client.write_all(&bytes(1, 5_000)).expect("buffer space");
            client.close(TIMEOUT).expect("delivered");
            assert_delivered(listener.accept().expect("a connection").0, 1, 5_000);
        }
    });
}

fn assert_delivered(mut server: Stream, seed: u64, len: usize) {
    server.set_read_timeout(Some(TIMEOUT)).expect("not zero");
    let mut got = Vec::new();
    server.read_to_end(&mut got).expect("a clean EOF");
    assert_eq!(got.len(), len);
    assert_bytes(seed, &got);
}

/// Opens many streams, writes more than the receive window to each, and drops them. Returns their
/// server ends.
fn drop_unfinished(to: SocketAddr, accept: impl Fn() -> Stream) -> Vec<Stream> {
    let one = |seed| {
        let mut client = Stream::connect(to).expect("a listener");
        client
            .write_all(&bytes(seed, 10_000))
            .expect("buffer space");
        accept()
    };
    (0..DROPPED).map(one).collect()
}

fn small_window() -> Config {
    Config::new().with_receive_window(4_096)
}

#[test]
fn dropped_streams_finish_sending_in_their_own_network_namespace() {
    isolated(|| {
        let Some(link) = Link::new(1_500) else { return };
        let servers = [0, 1].map(|host| {
            inside(&link, host, || {
                let listener = Listener::bind_with("127.0.0.1:0", &small_window()).expect("free");
                let address = listener.local_addr().expect("bound");
                drop_unfinished(address, || listener.accept().expect("a connection").0)
            })
        });
        for (seed, server) in servers.into_iter().flat_map(|all| (0..).zip(all)) {
            assert_delivered(server, seed, 10_000);
        }
    });
}

/// `SO_REUSEPORT` spreads flows over two servers, as a load balancer does.
#[test]
fn dropped_streams_deliver_through_a_load_balancer() {
    isolated(|| {
        let mut address = SocketAddr::from(([127, 0, 0, 1], 0));
        let listeners = [(); 2].map(|()| {
            let socket = Socket::new(Domain::IPV4, Type::DGRAM, None).expect("a socket");
            socket.set_reuse_port(true).expect("supported");
            socket.bind(&address.into()).expect("a free port");
            let endpoint = Endpoint::builder().config(small_window());
            let endpoint = endpoint.build(socket.into()).expect("bound");
            address = endpoint.local_addr().expect("bound");
            let listener = endpoint.listen().expect("the first");
            listener.set_nonblocking(true).expect("never fails");
            listener
        });
        let servers = drop_unfinished(address, || {
            let mut attempts = listeners.iter().cycle().inspect(|_| thread::yield_now());
            attempts.find_map(|it| it.accept().ok()).expect("endless").0
        });
        for (seed, server) in (0..).zip(servers) {
            assert_delivered(server, seed, 10_000);
        }
    });
}

#[test]
fn a_bind_ignores_listeners_of_other_namespaces() {
    isolated(|| {
        let Some(link) = Link::new(1_500) else { return };
        let pair = || {
            let listener = Listener::bind("127.0.0.1:702").expect("a free port");
            let client = Stream::connect("127.0.0.1:702").expect("a listener");
            (client, listener.accept().expect("a connection").0)
        };
        // Each listener is dropped while its stream is open, so the second bind in each namespace
        // reuses the first one's socket.
        let pairs = [0, 1, 1, 0].map(|host| inside(&link, host, pair));
        for (seed, (mut client, server)) in (0..).zip(pairs) {
            client.write_all(&bytes(seed, 5_000)).expect("buffer space");
            drop(client);
            assert_delivered(server, seed, 5_000);
        }
    });
}

#[test]
fn stream_never_migrates_to_another_namespace() {
    isolated(|| {
        let Some(link) = Link::new(1_500) else { return };
        let listener = inside(&link, 1, || Listener::bind("10.77.0.2:703").expect("free"));
        let mut client = inside(&link, 0, || Stream::connect("10.77.0.2:703").expect("open"));
        let (server, _) = listener.accept().expect("a connection");
        link.change(0, "addr del 10.77.0.1/24 dev v");
        // This thread's namespace has a route to the server, but the stream's namespace has none.
        inside(&link, 1, || {
            client.write_all(&bytes(2, 500)).expect("buffer space")
        });
        let briefly = Some(Duration::from_millis(100));
        server.set_read_timeout(briefly).expect("not zero");
        let early = server.peek(&mut [0]).map_err(|error| error.kind());
        assert_eq!(early, Err(ErrorKind::WouldBlock));
        link.change(0, "addr add 10.77.0.1/24 dev v");
        drop(client);
        assert_delivered(server, 2, 500);
    });
}
