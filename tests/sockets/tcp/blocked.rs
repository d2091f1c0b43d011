//! Switches between UDP and TCP, with nftables between two network namespaces.
//!
//! The tests need root, `ip` and `nft`, and otherwise print SKIPPED. Each runs in a child process,
//! whose threads are all in the client's namespace except those of the listeners.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use aqueduct::{Config, Endpoint, Listener, Stream, TcpMode, Transport};
use aqueduct_testkit::random::Random;
use aqueduct_testkit::wait::{assert_bytes, bytes, bytes_from, eventually};
use aqueduct_testkit::{skip, tier};

use super::{TIMEOUT, configs, exchange, open_descriptors, pair};
use crate::failover::{enter, listen};
use crate::path_mtu::Link;
use crate::{isolated, isolated_with_limit};

const CLIENT: usize = 0;
const SERVER: usize = 1;
const SERVER_IP: [u8; 4] = [10, 77, 0, 2];

/// Two hosts, with a plaintext and a secure listener.
struct Network {
    listeners: Vec<(Listener, SocketAddr, Config)>,
    link: Link,
}

impl Network {
    fn new(change: impl Fn(Config) -> Config) -> Option<Network> {
        let link = Link::new(1_500)?;
        if Command::new("nft").arg("--version").output().is_err() {
            skip("`nft` is not installed");
            return None;
        }
        enter(&link, CLIENT);
        let configs = (700..).zip(configs(TcpMode::Fallback).map(change));
        let listeners =
            configs.map(|(port, it)| (listen(&link, port, &it), (SERVER_IP, port).into(), it));
        let listeners = listeners.collect();
        Some(Network { listeners, link })
    }

    /// Opens plaintext and secure connections, from their own sockets and from shared ones.
    fn connect(&self, count: usize) -> Vec<(Stream, Stream)> {
        let bind = |config: &Config| Endpoint::builder().config(config.clone()).bind("0.0.0.0:0");
        let shared = Vec::from_iter(self.listeners.iter().map(|it| bind(&it.2).unwrap()));
        let connect = |number: usize| {
            let (listener, to, config) = &self.listeners[number % 2];
            match number % 4 < 2 {
                true => pair(listener, *to, config),
                false => (
                    shared[number % 2].connect(to).unwrap(),
                    listener.accept().unwrap().0,
                ),
            }
        };
        (0..count).map(connect).collect()
    }

    /// Replaces the rules for the packets that arrive at the client and at the server.
    fn filter(&self, rules: [&str; 2]) {
        for host in [CLIENT, SERVER] {
            let chain = format!(
                "chain c {{ type filter hook input priority 0; {} }}",
                rules[host]
            );
            let script = format!("flush ruleset; table inet t {{ {chain}; }}");
            let mut command = Command::new("ip");
            let status = command.args(["netns", "exec", self.link.name(host), "nft", &script]);
            assert!(status.status().unwrap().success(), "{script}");
        }
    }
}

/// Checks that a request and its response cross each connection within `limit`, and that both ends
/// then use `transport`.
#[track_caller]
fn assert_use(pairs: &[(Stream, Stream)], transport: Transport, limit: Duration) {
    let (began, mut message) = (Instant::now(), [0; 100]);
    for (seed, (client, _)) in (0..).zip(pairs) {
        { client }.write_all(&bytes(seed, message.len())).unwrap();
    }
    for (_, server) in pairs {
        server.set_read_timeout(Some(limit)).unwrap();
        { server }.read_exact(&mut message).unwrap();
        { server }.write_all(&message).unwrap();
    }
    for (seed, (client, _)) in (0..).zip(pairs) {
        client.set_read_timeout(Some(limit)).unwrap();
        { client }.read_exact(&mut message).unwrap();
        assert_bytes(seed, &message);
    }
    println!("{transport} after {:?}", began.elapsed());
    assert!(began.elapsed() < limit);
    let is_used = |it: &Stream| it.info().transport == transport;
    eventually("both ends switch", || {
        pairs.iter().all(|it| is_used(&it.0) && is_used(&it.1))
    });
}

#[test]
fn hundred_streams_switch_both_ways() {
    isolated_with_limit(2_048, || {
        let Some(network) = Network::new(|it| it) else {
            return;
        };
        let (pairs, limit) = (network.connect(100), Duration::from_secs(4));
        assert_use(&pairs, Transport::Udp, limit);
        let blocks = [
            (
                ["", "meta l4proto udp drop;"],
                "meta l4proto tcp reject with tcp reset;",
            ),
            (["meta l4proto udp drop;", ""], "meta l4proto tcp drop;"),
            (["", "meta l4proto udp reject;"], "meta l4proto tcp drop;"),
            (
                ["meta l4proto udp reject;", ""],
                "meta l4proto tcp reject with tcp reset;",
            ),
        ];
        for (udp, tcp) in aqueduct_testkit::cases(blocks) {
            network.filter(udp);
            assert_use(&pairs, Transport::Tcp, limit);
            network.filter(["", tcp]);
            assert_use(&pairs, Transport::Udp, limit);
        }
    });
}

/// Each new UDP socket passes its trial, and fails soon afterwards.
#[test]
fn flows_that_only_start_are_left() {
    isolated(|| {
        let Some(network) = Network::new(|it| it) else {
            return;
        };
        let rule = "meta l4proto udp ct original packets > 6 drop;";
        network.filter(["", &format!("ct state new counter; {rule}")]);
        let (pairs, began) = (network.connect(2), Instant::now());
        for number in 0..100 {
            for (client, _) in &pairs {
                { client }.write_all(&[number]).unwrap();
            }
            for (_, server) in &pairs {
                let mut got = [0];
                server.set_read_timeout(Some(TIMEOUT)).unwrap();
                { server }.read_exact(&mut got).unwrap();
                assert_eq!(got, [number]);
            }
            assert!(began.elapsed() < Duration::from_secs(8), "at byte {number}");
        }
        assert_use(&pairs, Transport::Tcp, Duration::from_secs(4));
    });
}

#[test]
fn connect_without_udp_uses_tcp() {
    isolated(|| {
        let Some(network) = Network::new(|it| it) else {
            return;
        };
        network.filter(["meta l4proto udp drop;", ""]);
        let began = Instant::now();
        let pairs = network.connect(4);
        assert!(began.elapsed() < 4 * Duration::from_millis(600));
        assert_use(&pairs, Transport::Tcp, Duration::from_secs(1));
        network.filter(["", ""]);
        // Only the full tier waits for the return to UDP, which takes seconds.
        while tier(false, true)
            && pairs
                .iter()
                .any(|it| it.1.info().transport != Transport::Udp)
        {
            assert!(began.elapsed() < Duration::from_secs(16));
            pairs.iter().for_each(|it| exchange(it, 100_000));
        }
    });
}

#[test]
fn secure_connect_avoids_narrow_udp() {
    isolated(|| {
        let Some(network) = Network::new(|it| it) else {
            return;
        };
        let (listener, to, config) = &network.listeners[1];
        // A small SYN would pass, but not the TLS handshake.
        network.filter(["meta l4proto udp meta length > 400 drop;"; 2]);
        let pairs = [pair(listener, *to, config)];
        assert_use(&pairs, Transport::Tcp, Duration::from_secs(2));
        // Without TCP, a path below the base size still works.
        let rules = "meta l4proto tcp drop; meta l4proto udp meta length > 900 drop;";
        network.filter([rules; 2]);
        let pairs = [pair(listener, *to, config)];
        assert_use(&pairs, Transport::Udp, Duration::from_secs(2));
    });
}

#[test]
fn hundred_stalled_streams_fall_back() {
    isolated_with_limit(2_048, || {
        let Some(network) = Network::new(|it| it) else {
            return;
        };
        let (pairs, limit) = (network.connect(100), Duration::from_secs(6));
        assert_use(&pairs, Transport::Udp, limit);
        network.filter(["meta l4proto udp meta length > 300 drop;"; 2]);
        let began = Instant::now();
        let ways = (0..)
            .zip(&pairs)
            .map(|(at, (a, b))| [(a, b), (b, a)][at / 4 % 2]);
        for (mut from, _) in ways.clone() {
            from.write_all(&bytes(5, 5_000)).unwrap();
        }
        for (_, mut to) in ways {
            let mut got = [0; 5_000];
            to.read_exact(&mut got).unwrap();
            assert_bytes(5, &got);
        }
        println!("resumed after {:?}", began.elapsed());
        assert_use(&pairs, Transport::Tcp, limit);
        network.filter(["", ""]);
        // Only the full tier waits for the return to UDP.
        let began = Instant::now();
        let is_over_tcp = |it: &(Stream, Stream)| it.1.info().transport == Transport::Tcp;
        while tier(false, true) && pairs.iter().any(is_over_tcp) {
            assert!(began.elapsed() < Duration::from_secs(20));
            pairs.iter().for_each(|it| exchange(it, 2_000));
        }
    });
}

#[test]
fn one_way_block_keeps_the_server() {
    isolated(|| {
        let wait = Duration::from_secs(2);
        let only = |it: Config| it.with_tcp(TcpMode::Only).with_unreachable_timeout(wait);
        let Some(network) = Network::new(only) else {
            return;
        };
        let pairs = network.connect(2);
        assert_use(&pairs, Transport::Tcp, wait);
        network.filter(["meta l4proto tcp drop;", ""]);
        for (client, _) in &pairs {
            client.send_datagram(b"unacknowledged").unwrap();
        }
        // In the full tier, the clients give up on their links.
        let (client, block) = (&pairs[0].0, Duration::from_millis(tier(100, 13_000)));
        client.set_read_timeout(Some(block)).unwrap();
        assert_eq!(
            client.peek(&mut [0]).unwrap_err().kind(),
            ErrorKind::WouldBlock
        );
        network.filter(["", ""]);
        assert_use(&pairs, Transport::Tcp, Duration::from_secs(6));
    });
}

#[test]
fn streams_outlast_a_resetting_firewall() {
    isolated(|| {
        let Some(network) = Network::new(|it| it.with_tcp(TcpMode::Only)) else {
            return;
        };
        let (pairs, limit) = (network.connect(4), Duration::from_secs(6));
        for host in aqueduct_testkit::cases([SERVER, CLIENT]) {
            assert_use(&pairs, Transport::Tcp, limit);
            let mut rules = [""; 2];
            rules[host] = "meta l4proto tcp reject with tcp reset;";
            network.filter(rules);
            for (client, server) in &pairs {
                client.send_datagram(b"lost").unwrap();
                server.send_datagram(b"lost").unwrap();
            }
            let (client, block) = (&pairs[0].0, Duration::from_millis(tier(300, 12_000)));
            client.set_read_timeout(Some(block)).unwrap();
            let waited = client.peek(&mut [0]).unwrap_err();
            assert_eq!(waited.kind(), ErrorKind::WouldBlock);
            network.filter(["", ""]);
        }
        assert_use(&pairs, Transport::Tcp, limit);
    });
}

/// Streams seeded bytes in one direction until `stop`, and returns how many have arrived so far.
fn pump(
    from: &Stream,
    to: &Stream,
    stop: &Arc<AtomicBool>,
) -> (Arc<AtomicUsize>, [thread::JoinHandle<usize>; 2]) {
    let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
    let (stop, count) = (stop.clone(), Arc::new(AtomicUsize::new(0)));
    let write = move || {
        let mut sent = 0;
        while !stop.load(Relaxed) {
            let chunk = bytes_from(9, sent as u64, 10_000);
            from.write_all(&chunk).unwrap();
            sent += chunk.len();
            thread::park_timeout(Duration::from_millis(10));
        }
        from.shutdown(Shutdown::Write).unwrap();
        sent
    };
    let arrived = count.clone();
    let read = move || {
        let mut buffer = vec![0; 1 << 16];
        while let len @ 1.. = to.read(&mut buffer).unwrap() {
            let start = arrived.fetch_add(len, Relaxed);
            assert!(buffer[..len] == bytes_from(9, start as u64, len));
        }
        arrived.load(Relaxed)
    };
    (count, [thread::spawn(write), thread::spawn(read)])
}

/// Returns rules that drop or reject `protocol`, in one direction or both.
fn block(random: &mut Random, protocol: &str) -> [String; 2] {
    let reject = if protocol == "tcp" {
        "reject with tcp reset"
    } else {
        "reject"
    };
    let (verdict, spared) = (["drop", reject][random.below(2)], random.below(3));
    [CLIENT, SERVER].map(|host| match host == spared {
        true => String::new(),
        false => format!("meta l4proto {protocol} {verdict};"),
    })
}

#[test]
fn random_switches_lose_nothing() {
    match std::env::var("AQUEDUCT_SWITCHES") {
        // A long run exceeds the time limit of a child process, and must be the only test.
        Ok(count) => switch_at_random(count.parse().unwrap()),
        Err(_) => isolated(|| switch_at_random(1)),
    }
}

fn switch_at_random(switches: usize) {
    let seed = std::env::var("AQUEDUCT_SEED").map_or(1, |it| it.parse().unwrap());
    println!("AQUEDUCT_SEED={seed}");
    let Some(network) = Network::new(|it| it) else {
        return;
    };
    // Start the shared event loop, whose descriptors stay open.
    let (listener, to, config) = &network.listeners[0];
    let first = pair(listener, *to, config);
    // The first stream's socket does not count.
    let (before, mut random) = (open_descriptors() - 1, Random::new(seed));
    drop(first);
    let (pairs, stop) = (network.connect(4), Arc::default());
    let both = pairs
        .iter()
        .flat_map(|(a, b)| [pump(a, b, &stop), pump(b, a, &stop)]);
    let (counts, threads): (Vec<_>, Vec<_>) = both.unzip();
    let (mut longest, mut most) = (Duration::ZERO, 0);
    for switch in 0..switches {
        let (blocked, other) = [("udp", Transport::Tcp), ("tcp", Transport::Udp)][switch % 2];
        let rules = block(&mut random, blocked);
        // Sometimes first restore or block both, briefly.
        let more = block(&mut random, ["tcp", "udp"][switch % 2]);
        match random.below(6) {
            0 => network.filter(["", ""]),
            1 => network.filter([
                &(rules[0].clone() + &more[0]),
                &(rules[1].clone() + &more[1]),
            ]),
            _ => {}
        }
        thread::park_timeout(Duration::from_millis(random.below(300) as u64));
        network.filter([&rules[0], &rules[1]]);
        let began = Instant::now();
        let wait = |is_done: &dyn Fn() -> bool| {
            while !is_done() {
                assert!(
                    began.elapsed() < TIMEOUT,
                    "switch {switch}, {rules:?}: {:#?}",
                    Vec::from_iter(
                        pairs
                            .iter()
                            .map(|(a, b)| [a, b].map(|it| (it.info().transport, it.failure())))
                    )
                );
                thread::park_timeout(Duration::from_millis(5));
            }
        };
        wait(&|| {
            pairs
                .iter()
                .all(|(a, b)| [a, b].iter().all(|it| it.info().transport == other))
        });
        let seen = Vec::from_iter(counts.iter().map(|it| it.load(Relaxed)));
        wait(&|| {
            counts
                .iter()
                .zip(&seen)
                .all(|(now, then)| now.load(Relaxed) > *then)
        });
        (longest, most) = (longest.max(began.elapsed()), most.max(open_descriptors()));
        println!(
            "switch {switch} to {other}: {:?}, {rules:?}",
            began.elapsed()
        );
    }
    network.filter(["", ""]);
    stop.store(true, Relaxed);
    let totals = threads
        .into_iter()
        .map(|it| it.map(|it| it.join().unwrap()));
    let total: usize = totals
        .inspect(|[sent, read]| assert_eq!(sent, read))
        .map(|it| it[0])
        .sum();
    drop(pairs);
    eventually("all sockets close", || open_descriptors() <= before);
    println!("{total} bytes; slowest switch {longest:?}; {before} to {most} descriptors");
}
