//! Streams to a pool of listeners, with nftables as the balancer.

use std::io::{self, ErrorKind, Read};
use std::net::SocketAddr;
use std::process::Command;
use std::thread;
use std::time::Duration;

use aqueduct::{Listener, Stream};
use aqueduct_testkit::wait::eventually;
use tokio::runtime::Runtime;

use super::{CLIENT, Client, MESSAGE, Network, SERVER, listen, open_descriptors, runtime};
use crate::direct_readers::while_busy;
use crate::isolated;

const PUBLIC: u16 = 800;
/// The port of the first listener. The others follow it.
const FIRST: u16 = 801;

/// Sends each flow to one of `count` listeners, by a hash with this seed.
fn balance(network: &Network, count: u16, seed: u32) {
    let last = FIRST + count - 1;
    let ports = Vec::from_iter((0..count).map(|it| format!("{it} : {}", FIRST + it))).join(", ");
    let hash = format!("jhash ip saddr . udp sport mod {count} seed {seed} map {{ {ports} }}");
    let script = format!(
        "flush ruleset; table ip t {{
            chain i {{ type filter hook prerouting priority 0; udp dport {PUBLIC} udp dport set {hash}; }}
            chain o {{ type filter hook output priority 0; udp sport {FIRST}-{last} udp sport set {PUBLIC}; }}
        }}"
    );
    run_nft(network, &script);
}

fn run_nft(network: &Network, script: &str) {
    let mut command = Command::new("ip");
    let status = command.args(["netns", "exec", network.link.name(SERVER), "nft", script]);
    assert!(status.status().expect("`ip` runs").success(), "{script}");
}

/// Starts `servers` listeners in the plaintext (0) or secure mode, and opens `count` streams to them.
fn open(
    network: &mut Network,
    runtime: &Runtime,
    mode: usize,
    (servers, count): (u16, usize),
) -> Vec<Listener> {
    let config = network.listeners[mode].1.clone().with_pool(true);
    let pool = Vec::from_iter((0..servers).map(|it| listen(&network.link, FIRST + it, &config)));
    for listener in &pool {
        listener.set_nonblocking(true).expect("open");
    }
    balance(network, servers, 1);
    let to = SocketAddr::from(([10, 77, 0, 2], PUBLIC));
    for number in 0..count {
        let client = match number % 3 {
            0 => Client::Mio(aqueduct::mio::Stream::connect_with(to, &config).expect("a socket")),
            1 => {
                let connect = aqueduct::tokio::Stream::connect_with(to, &config);
                Client::Tokio(runtime.block_on(connect).expect("a path"))
            }
            _ => {
                let stream = Stream::connect_with(to, &config).expect("a path");
                stream.set_nonblocking(true).expect("open");
                Client::Blocking(stream)
            }
        };
        network.connections.push((client, accept(&pool)));
    }
    network.exchange_within(Duration::from_secs(10));
    pool
}

fn accept(pool: &[Listener]) -> Stream {
    let mut accepted = None;
    eventually("a connection", || {
        accepted = pool.iter().find_map(|it| it.accept().ok());
        accepted.is_some()
    });
    let (server, _) = accepted.expect("it was awaited");
    server.set_nonblocking(false).expect("open");
    server
}

fn survive_a_new_hash_and_a_new_address(mode: usize, servers: u16, count: usize) {
    isolated(|| {
        let Some(mut network) = Network::new() else {
            return;
        };
        let runtime = runtime();
        let _pool = open(&mut network, &runtime, mode, (servers, count));
        let before = open_descriptors();
        balance(&network, servers, 2);
        network.exchange_within(Duration::from_secs(20));
        network.link.change(CLIENT, "addr del 10.77.0.1/24 dev v");
        network.link.change(CLIENT, "addr add 10.77.0.9/24 dev v");
        network.exchange_within(Duration::from_secs(20));
        // Each stream may still have the socket that it has replaced.
        assert!(open_descriptors() <= before + count);
    });
}

#[test]
fn plaintext_streams_find_their_servers_among_16() {
    survive_a_new_hash_and_a_new_address(0, 16, 9);
}

#[test]
fn secure_streams_find_their_servers_among_3() {
    survive_a_new_hash_and_a_new_address(1, 3, 24);
}

/// The balancer drops the first flow, as nginx does with one that it has given to a dead server.
#[test]
fn connect_leaves_a_port_whose_syns_are_unanswered() {
    isolated(|| {
        let Some(mut network) = Network::new() else {
            return;
        };
        let runtime = runtime();
        let to = SocketAddr::from(([10, 77, 0, 2], FIRST));
        for (mode, is_async) in [(0, false), (1, true)] {
            let config = network.listeners[mode].1.clone();
            let pool = [listen(&network.link, FIRST, &config)];
            pool[0].set_nonblocking(true).expect("open");
            let first_flow = "flush ruleset; table ip t {
                set first { type inet_service; size 1; flags dynamic; }
                chain i { type filter hook input priority 0; udp dport 801 add @first { udp sport } drop; }
            }";
            run_nft(&network, first_flow);
            let (client, local) = if is_async {
                let stream = runtime.block_on(aqueduct::tokio::Stream::connect_with(to, &config));
                let stream = stream.expect("another port");
                let local = stream.local_addr();
                (Client::Tokio(stream), local)
            } else {
                let stream = Stream::connect_with(to, &config).expect("another port");
                stream.set_nonblocking(true).expect("open");
                let local = stream.local_addr();
                (Client::Blocking(stream), local)
            };
            let server = accept(&pool);
            let peer = server.peer_addr().expect("open");
            let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
            assert_eq!(peer, local.expect("open"));
            network.connections.push((client, server));
            network.exchange_within(Duration::from_secs(10));
            assert!(pool[0].accept().is_err());
            network.connections.clear();
        }
    });
}

/// Their threads sleep on their own sockets, which each search replaces.
#[test]
fn busy_blocking_streams_find_their_servers() {
    isolated(|| {
        let Some(mut network) = Network::new() else {
            return;
        };
        let pool = open(&mut network, &runtime(), 0, (4, 0));
        let connect = |_| {
            let stream = Stream::connect(("10.77.0.2", PUBLIC)).expect("a path");
            let server = accept(&pool);
            thread::spawn(move || io::copy(&mut &server, &mut &server));
            stream
        };
        let streams = Vec::from_iter((0..4).map(connect));
        let received = || streams.iter().map(|it| it.info().bytes_received);
        while_busy(&streams, || {
            for seed in 2..8 {
                balance(&network, 4, seed);
                let before = Vec::from_iter(received());
                eventually("100 responses on each stream", || {
                    received().zip(&before).all(|(now, it)| now > it + 25_600)
                });
            }
        });
        assert!(streams.iter().any(|it| it.info().failovers > 0));
    });
}

#[test]
fn only_the_streams_of_a_server_that_has_left_the_pool_fail() {
    isolated(|| {
        let Some(mut network) = Network::new() else {
            return;
        };
        let runtime = runtime();
        let _pool = open(&mut network, &runtime, 0, (4, 48));
        let before = open_descriptors();
        balance(&network, 3, 1);
        network.send_requests();
        let (mut left, kept): (Vec<_>, Vec<_>) = (network.connections.drain(..))
            .partition(|(_, server)| server.local_addr().expect("open").port() == FIRST + 3);
        assert!(!left.is_empty() && !kept.is_empty());
        for (client, _) in &mut left {
            eventually("an error", || {
                let error = client.try_read(&mut [0]).expect_err("no data").kind();
                assert!([ErrorKind::WouldBlock, ErrorKind::ConnectionReset].contains(&error));
                error == ErrorKind::ConnectionReset
            });
        }
        for mut server in kept.iter().map(|it| &it.1) {
            server.read_exact(&mut [0; MESSAGE]).expect("a request");
        }
        eventually("closed ports", || open_descriptors() <= before + kept.len());
    });
}
