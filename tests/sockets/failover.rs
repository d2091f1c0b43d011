//! Failover between two network namespaces, with nftables as the middlebox.
//!
//! The tests need root, `ip` and `nft`, and otherwise print SKIPPED. Each runs in a child process,
//! whose threads are all in the client's namespace except those of the listeners.

#![expect(
    clippy::disallowed_methods,
    reason = "the time to resume from an outage is real time"
)]

mod balancer;

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{iter, thread};

use aqueduct::{Config, Endpoint, Listener, Stream};
use aqueduct_secure::{PrivateKey, Security};
use aqueduct_testkit::wait::{assert_bytes, bytes, eventually};
use aqueduct_testkit::{skip, tier};
use nix::sched::{CloneFlags, setns};
use tokio::runtime::Runtime;

use crate::path_mtu::Link;
use crate::{DESCRIPTORS, isolated, isolated_with_limit};

const CLIENT: usize = 0;
const SERVER: usize = 1;
const MESSAGE: usize = 100;
/// The ports of the plaintext and the secure listener.
const PORTS: [u16; 2] = [700, 701];

#[derive(Clone, Copy)]
enum Api {
    Blocking,
    Tokio,
    Mio,
}

enum Client {
    Blocking(Stream),
    Tokio(aqueduct::tokio::Stream),
    Mio(aqueduct::mio::Stream),
}

impl Client {
    fn try_write(&mut self, data: &[u8]) -> io::Result<usize> {
        match self {
            Client::Blocking(stream) => stream.write(data),
            Client::Tokio(stream) => stream.try_write(data),
            Client::Mio(stream) => stream.write(data),
        }
    }

    fn try_read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Client::Blocking(stream) => stream.read(buffer),
            Client::Tokio(stream) => stream.try_read(buffer),
            Client::Mio(stream) => stream.read(buffer),
        }
    }
}

/// Two hosts, the server's listeners, and both ends of all connections between them.
struct Network {
    connections: Vec<(Client, Stream)>,
    listeners: Vec<(Listener, Config)>,
    link: Link,
}

impl Network {
    fn new() -> Option<Network> {
        let link = Link::new(1_500)?;
        if Command::new("nft").arg("--version").output().is_err() {
            skip("`nft` is not installed");
            return None;
        }
        enter(&link, CLIENT);
        let key = PrivateKey::generate().expect("randomness");
        let secure = Config::new().with_security(Security::new(&key, [key.public_key()]));
        let configs = PORTS.into_iter().zip([Config::new(), secure]);
        let listeners = configs.map(|(port, config)| (listen(&link, port, &config), config));
        Some(Network {
            connections: Vec::new(),
            listeners: listeners.collect(),
            link,
        })
    }

    /// Connects to the plaintext (`mode` 0) or the secure listener, and returns the client's port.
    fn connect(&mut self, runtime: &Runtime, api: Api, mode: usize, to: &[SocketAddr]) -> u16 {
        let (listener, config) = &self.listeners[mode];
        let mut client = match api {
            Api::Blocking => Client::Blocking(Stream::connect_with(to, config).expect("a path")),
            Api::Tokio => {
                let connect = aqueduct::tokio::Stream::connect_with(to, config);
                Client::Tokio(runtime.block_on(connect).expect("a path"))
            }
            Api::Mio => {
                Client::Mio(aqueduct::mio::Stream::connect_with(to[0], config).expect("a socket"))
            }
        };
        let (server, from) = listener.accept().expect("a client");
        if let Client::Blocking(stream) = &mut client {
            stream.set_nonblocking(true).expect("open");
        }
        self.connections.push((client, server));
        from.port()
    }

    /// Opens connections to `ip` in every API and mode in turn, and returns their ports.
    fn connect_each(&mut self, runtime: &Runtime, ip: [u8; 4], count: usize) -> Vec<u16> {
        let ports = (0..count).map(|number| {
            let (api, mode) = (
                [Api::Blocking, Api::Tokio, Api::Mio][number % 3],
                number % 2,
            );
            self.connect(runtime, api, mode, &[(ip, PORTS[mode]).into()])
        });
        let ports = ports.collect();
        self.exchange_within(Duration::from_secs(10));
        ports
    }

    fn send_requests(&mut self) {
        for (seed, (client, _)) in (0..).zip(&mut self.connections) {
            let request = bytes(seed, MESSAGE);
            eventually("a write", || is_whole(client.try_write(&request)));
        }
    }

    /// Echoes the requests, and checks that the last response arrives within `limit`.
    #[track_caller]
    fn respond_within(&mut self, limit: Duration) {
        let (began, mut message) = (Instant::now(), [0; MESSAGE]);
        for (_, server) in &mut self.connections {
            server.set_read_timeout(Some(limit)).expect("not zero");
            server.read_exact(&mut message).expect("a request");
            server.write_all(&message).expect("open");
        }
        self.read_responses(began, limit);
    }

    #[track_caller]
    fn read_responses(&mut self, began: Instant, limit: Duration) {
        let mut message = [0; MESSAGE];
        for (seed, (client, _)) in (0..).zip(&mut self.connections) {
            eventually("a response", || is_whole(client.try_read(&mut message)));
            assert_bytes(seed, &message);
        }
        let (count, took) = (self.connections.len(), began.elapsed());
        println!("{count} responses after {took:?}");
        assert!(took < limit, "{took:?}");
    }

    #[track_caller]
    fn exchange_within(&mut self, limit: Duration) {
        self.send_requests();
        self.respond_within(limit);
    }

    /// Checks that no request reaches the server on the first connection for this long.
    fn assert_silent_for(&self, time: Duration) {
        let server = &self.connections[0].1;
        server.set_read_timeout(Some(time)).expect("not zero");
        let peeked = server.peek(&mut [0]).map_err(|error| error.kind());
        assert_eq!(peeked, Err(io::ErrorKind::WouldBlock));
    }

    /// Replaces the rules for the packets that arrive at `host`.
    fn filter(&self, host: usize, rules: &str) {
        let chain = format!("chain c {{ type filter hook input priority 0; {rules} }}");
        let script = format!("flush ruleset; table inet t {{ {chain}; }}");
        let mut command = Command::new("ip");
        let status = command.args(["netns", "exec", self.link.name(host), "nft", &script]);
        assert!(status.status().expect("`ip` runs").success(), "{script}");
    }
}

fn is_whole(result: io::Result<usize>) -> bool {
    match result {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => false,
        result => {
            assert_eq!(result.expect("open"), MESSAGE);
            true
        }
    }
}

pub(crate) fn enter(link: &Link, host: usize) {
    let namespace = File::open(format!("/run/netns/{}", link.name(host))).expect("it exists");
    setns(namespace, CloneFlags::CLONE_NEWNET).expect("root");
}

/// Listens on all addresses of the server.
pub(crate) fn listen(link: &Link, port: u16, config: &Config) -> Listener {
    let bind = || {
        enter(link, SERVER);
        Listener::bind_with(("::", port), config).expect("a free port")
    };
    thread::scope(|scope| scope.spawn(bind).join().expect("no panic"))
}

fn runtime() -> Runtime {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(1).enable_all();
    builder.build().expect("a thread")
}

fn open_descriptors() -> usize {
    fs::read_dir("/proc/self/fd").expect("a descriptor").count()
}

#[test]
fn hundred_streams_survive_blocked_flows() {
    isolated(|| {
        let Some(mut network) = Network::new() else {
            return;
        };
        let runtime = runtime();
        let ports = network.connect_each(&runtime, [10, 77, 0, 2], 100);
        let ports = Vec::from_iter(ports.iter().map(u16::to_string));
        // The first third is blocked toward the server, the second both ways, the last toward the
        // client.
        let (up, down) = (ports[..66].join(","), ports[33..].join(","));
        network.filter(SERVER, &format!("udp sport {{ {up} }} drop;"));
        network.filter(CLIENT, &format!("udp dport {{ {down} }} drop;"));
        network.exchange_within(Duration::from_secs(3));
        network.connect_each(&runtime, [10, 77, 0, 2], 6);
        network.exchange_within(Duration::from_millis(900));
    });
}

/// The client keeps its old address, but the server can no longer reach it.
#[test]
fn streams_follow_a_new_default_route() {
    isolated(|| {
        let Some(mut network) = Network::new() else {
            return;
        };
        let (link, runtime) = (&network.link, runtime());
        link.change(SERVER, "addr add 192.0.2.1/32 dev v");
        link.change(CLIENT, "route add default via 10.77.0.2");
        let endpoint = Endpoint::bind("0.0.0.0:0").expect("a free port");
        let shared = endpoint.connect(("192.0.2.1", PORTS[0])).expect("a path");
        shared.set_nonblocking(true).expect("open");
        let server = network.listeners[0].0.accept().expect("a client").0;
        network.connections.push((Client::Blocking(shared), server));
        network.connect_each(&runtime, [192, 0, 2, 1], 6);

        let link = &network.link;
        link.change(CLIENT, "addr add 10.78.0.1/24 dev v");
        link.change(SERVER, "addr add 10.78.0.2/24 dev v");
        link.change(CLIENT, "route replace default via 10.78.0.2");
        network.filter(SERVER, "ip saddr 10.77.0.1 drop;");
        network.exchange_within(Duration::from_secs(3));
    });
}

/// IPv4 fails. The name's other addresses lead to a wrong server, a closed port, and the right
/// server over IPv6, in that order.
#[test]
fn stream_fails_over_to_another_address_family() {
    isolated(|| {
        let Some(mut network) = Network::new() else {
            return;
        };
        let (runtime, _wrong) = (runtime(), listen(&network.link, 800, &Config::new()));
        for (api, mode) in [(Api::Blocking, 0), (Api::Blocking, 1), (Api::Tokio, 0)] {
            let port = PORTS[mode];
            let name = format!("10.77.0.2:{port} [fd77::2]:800 10.77.0.2:801 [fd77::2]:{port}");
            let name = Vec::from_iter(name.split(' ').map(|it| it.parse().expect("an address")));
            network.connect(&runtime, api, mode, &name);
        }
        network.exchange_within(Duration::from_secs(3));
        network.filter(SERVER, "meta nfproto ipv4 udp dport { 700, 701 } drop;");
        network.exchange_within(Duration::from_secs(6));
        network.exchange_within(Duration::from_millis(900));
    });
}

#[test]
fn data_written_during_an_outage_arrives_promptly() {
    isolated(|| {
        let Some(mut network) = Network::new() else {
            return;
        };
        let runtime = runtime();
        network.connect_each(&runtime, [10, 77, 0, 2], 6);
        network.link.change(CLIENT, "addr del 10.77.0.1/24 dev v");
        network.send_requests();
        network.assert_silent_for(Duration::from_secs(tier(1, 35)));
        network.link.change(CLIENT, "addr add 10.77.0.3/24 dev v");
        network.respond_within(Duration::from_secs(3));
    });
}

/// The client has nothing to send, and its next idle probe is 15 s away.
#[test]
fn idle_client_notices_its_new_address() {
    isolated(|| {
        let Some(mut network) = Network::new() else {
            return;
        };
        let runtime = runtime();
        network.connect_each(&runtime, [10, 77, 0, 2], 6);
        network.assert_silent_for(Duration::from_millis(100));
        network.link.change(CLIENT, "addr del 10.77.0.1/24 dev v");
        for (seed, (_, server)) in (0..).zip(&mut network.connections) {
            server.write_all(&bytes(seed, MESSAGE)).expect("open");
        }
        network.link.change(CLIENT, "addr add 10.77.0.3/24 dev v");
        network.read_responses(Instant::now(), Duration::from_secs(2));
    });
}

/// Moves idle clients from the link `w` to `v`, by a `change` that causes no route message.
fn reroute_silently(change: &str) {
    let Some(mut network) = Network::new() else {
        return;
    };
    let (link, runtime) = (&network.link, runtime());
    let cable = format!(
        "link add w type veth peer name w netns {}",
        link.name(SERVER)
    );
    for (host, command) in [
        (CLIENT, &cable[..]),
        (CLIENT, "addr add 10.78.0.1/24 dev w"),
        (SERVER, "addr add 10.78.0.2/24 dev w"),
        (SERVER, "addr add 192.0.2.1/32 dev v"),
        (CLIENT, "link set w up"),
        (SERVER, "link set w up"),
        (CLIENT, "route add default via 10.78.0.2 metric 1"),
        (CLIENT, "route add default via 10.77.0.2 metric 2"),
        (CLIENT, "route add default via 10.77.0.2 table 7"),
    ] {
        link.change(host, command);
    }
    network.connect_each(&runtime, [192, 0, 2, 1], 6);
    network.assert_silent_for(Duration::from_millis(200));
    network.filter(CLIENT, "ip daddr 10.78.0.1 drop;");
    network.link.change(CLIENT, change);
    for (seed, (_, server)) in (0..).zip(&mut network.connections) {
        server.write_all(&bytes(seed, MESSAGE)).expect("open");
    }
    network.read_responses(Instant::now(), Duration::from_secs(4));
}

#[test]
fn idle_client_notices_a_link_that_goes_down() {
    isolated(|| {
        reroute_silently("link set w down");
    });
}

#[test]
fn idle_client_notices_a_new_routing_rule() {
    isolated(|| {
        reroute_silently("rule add to 192.0.2.1 table 7");
    });
}

/// Spreads the streams over many addresses, because only a few streams to each peer open trials.
fn open_until(network: &mut Network, runtime: &Runtime, count: usize) {
    network
        .link
        .change(SERVER, "route replace local 198.18.0.0/24 dev v");
    network
        .link
        .change(CLIENT, "route replace 198.18.0.0/24 via 10.77.0.2");
    while network.connections.len() < count {
        let host = 1 + (network.connections.len() % 250) as u8;
        let to = ([198, 18, 0, host], PORTS[0]).into();
        network.connect(runtime, Api::Blocking, 0, &[to]);
    }
    network.exchange_within(Duration::from_secs(10));
}

/// Stalls all streams past their first trial, while the application leaves at most `free`
/// descriptors free. Returns the most descriptors that trials held.
fn stall(network: &mut Network, free: usize) -> usize {
    network.filter(SERVER, "udp dport 700 drop;");
    let mut taken = Vec::from_iter(iter::from_fn(|| File::open("/dev/null").ok()));
    taken.truncate(taken.len().saturating_sub(free));
    let (before, mut most) = (open_descriptors(), 0);
    network.send_requests();
    for _ in 0..tier(16, 100) {
        network.assert_silent_for(Duration::from_millis(100));
        most = most.max(open_descriptors().saturating_sub(before));
        // Each event loop may also take one descriptor for a moment, to look up a route.
        let files = Vec::from_iter((0..4).map(|_| File::open("/dev/null")));
        assert!(files.iter().all(Result::is_ok), "{files:?}");
    }
    network.filter(SERVER, "");
    network.respond_within(Duration::from_secs(10));
    most
}

#[test]
fn trial_sockets_leave_descriptors_free() {
    isolated(|| {
        let Some(mut network) = Network::new() else {
            return;
        };
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        let runtime = runtime.expect("no descriptor is needed");
        network.listeners.truncate(1);
        open_until(&mut network, &runtime, 400);
        // A route lookup takes one more descriptor for a moment.
        let held = stall(&mut network, DESCRIPTORS);
        assert!((100..=DESCRIPTORS / 8 + 1).contains(&held), "{held}");
        // The secondary sockets that are still open give way to new streams.
        open_until(&mut network, &runtime, 1_000);
    });
}

#[test]
fn thousand_stalled_streams_keep_their_descriptors() {
    /// The last descriptors, which no trial socket may take.
    const RESERVED: usize = 8;
    isolated_with_limit(tier(330, 1_100), || {
        let Some(mut network) = Network::new() else {
            return;
        };
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        let runtime = runtime.expect("no descriptor is needed");
        network.listeners.truncate(1);
        open_until(&mut network, &runtime, tier(300, 1_000));
        stall(&mut network, RESERVED);
    });
}
