//! A listener that has more connections than its socket buffer holds datagrams.

use std::io::{Read, Write};

use aqueduct::Stream;
use aqueduct_testkit::cases;
use aqueduct_testkit::wait::{assert_bytes, bytes, eventually};

use super::server::Key;
use super::{Hosts, V4, V6, assert_echo, served_by, under_load, with_hosts};
use crate::direct_readers::{bind_checks_every_socket, dedicated, while_busy};

/// One shard with Linux's usual buffer.
const USUAL: &str = "1x212992";

/// Returns the kernel's count of drops for each UDP socket of the servers.
fn drops(hosts: &Hosts) -> Vec<u64> {
    let read =
        |name| std::fs::read_to_string(format!("/proc/thread-self/net/{name}")).expect("procfs");
    let tables = hosts.inside(1, || ["udp", "udp6"].map(read));
    let rows = tables.iter().flat_map(|table| table.lines().skip(1));
    let last = rows.filter_map(|row| row.split_whitespace().last());
    last.map(|count| count.parse().expect("a number")).collect()
}

fn connect(count: usize, to: &str, tag: u8, key: &Key) -> Vec<Stream> {
    let config = key.config();
    Vec::from_iter((0..count).map(|_| served_by(tag, Stream::connect_with(to, &config))))
}

#[test]
fn paused_server_drops_no_request() {
    with_hosts(|hosts| {
        for (key, to) in cases(Key::both_modes().iter().zip([V4, V6])) {
            let server = hosts.listening(USUAL, "[::]:700", 1, key);
            let mut streams = connect(100, to, 1, key);
            assert_eq!(drops(hosts), [0], "few clients need one socket");
            streams.extend(connect(200, to, 1, key));
            server.pause();
            for (seed, mut stream) in (0..).zip(&streams) {
                stream.write_all(&bytes(seed, 1_000)).unwrap();
            }
            server.resume();
            for (seed, mut stream) in (0..).zip(&streams) {
                let mut echo = [0; 1_000];
                stream.read_exact(&mut echo).unwrap();
                assert_bytes(seed, &echo);
            }
            assert_eq!(drops(hosts), [0; 16]);
        }
    });
}

#[test]
fn further_sockets_survive_restarts_with_other_settings() {
    with_hosts(|hosts| {
        restart(hosts, [USUAL, "3x212992"]);
        // These enlarge the buffers, so the last process reads only one socket for each shard.
        // It keeps the others for sending.
        restart(hosts, ["blocking", "4"]);
    });
}

/// Lets the `killed` servers succeed a busy one, and then one with three shards.
fn restart(hosts: &Hosts, killed: [&str; 2]) {
    let key = &Key::default();
    let mut first = hosts.listening("1x32768", V4, 1, key);
    let old = connect(40, V4, 1, key);
    assert_eq!(hosts.idle().bind(USUAL, V4, 0, key), "AddrInUse");
    first.drop_listener();
    for api in killed {
        let second = under_load(&old[..4], || hosts.listening(api, V4, 2, key));
        assert_echo(&connect(40, V4, 2, key), 100);
        assert_echo(&old, 100);
        assert_eq!(drops(hosts).len(), 16, "{api}");
        drop(second);
        assert_echo(&old, 100);
    }
    let _last = hosts.listening("3x212992", V4, 3, key);
    let new = connect(40, V4, 3, key);
    drop(first);
    assert_echo(&new, 100);
    assert_eq!(drops(hosts).len(), 15);
    // A new source port would have hidden a socket that is not read.
    assert!(old.iter().chain(&new).all(|it| it.info().failovers == 0));
}

#[test]
fn listener_without_descriptors_keeps_one_exclusive_socket() {
    with_hosts(|hosts| {
        let key = &Key::default();
        let mut server = hosts.inside(1, || super::Server::with_limit(24));
        assert_eq!(server.bind("1x32768", V4, 1, key), "ok");
        assert_echo(&connect(40, V4, 1, key), 100);
        assert_eq!(drops(hosts).len(), 1);
        assert_eq!(hosts.idle().ask(&format!("share {V4}")), "AddrInUse");
    });
}

#[test]
fn further_sockets_leave_descriptors_free() {
    with_hosts(|hosts| {
        let key = &Key::default();
        // All 16 sockets would fit within either limit.
        for (limit, sockets) in [(48, 1), (80, 16)] {
            let mut server = hosts.inside(1, || super::Server::with_limit(limit));
            assert_eq!(server.bind("1x32768", V4, 1, key), "ok");
            assert_echo(&connect(40, V4, 1, key), 100);
            assert_eq!(drops(hosts).len(), sockets, "{limit} descriptors");
        }
    });
}

/// The listener learns this only after it has set `SO_REUSEPORT`, which it must clear again.
#[test]
fn listener_that_may_not_bind_again_keeps_one_exclusive_socket() {
    with_hosts(|hosts| {
        let allow_ports_from = |port: &str| {
            let setting = "/proc/sys/net/ipv4/ip_unprivileged_port_start";
            hosts.inside(1, || std::fs::write(setting, port)).unwrap();
        };
        let key = &Key::default();
        let mut server = hosts.inside(1, super::Server::of_another_user);
        allow_ports_from("0");
        assert_eq!(server.bind("1x32768", V4, 1, key), "ok");
        allow_ports_from("1024");
        assert_echo(&connect(40, V4, 1, key), 100);
        assert_eq!(drops(hosts).len(), 1);
        allow_ports_from("0");
        assert_eq!(server.ask(&format!("share {V4}")), "AddrInUse");
    });
}

/// Another program with `SO_REUSEPORT` could otherwise get the port by accident, or take the packets
/// to one address. An older kernel cannot prevent the latter.
#[test]
fn several_sockets_keep_the_port_through_restarts() {
    with_hosts(|hosts| {
        let (key, mut other) = (&Key::default(), hosts.idle());
        let only_port = "/proc/sys/net/ipv4/ip_local_port_range";
        hosts
            .inside(1, || std::fs::write(only_port, "7000 7000"))
            .unwrap();
        for (any, own) in [("0.0.0.0", "10.77.0.2"), ("[::]", "[fd77::2]")] {
            let (at, to) = (&format!("{any}:7000"), &format!("{own}:7000"));
            let (mut previous, mut streams) = (Vec::new(), Vec::new());
            for (tag, api) in (1..).zip(["2", "1x32768", "4"]) {
                let mut server = hosts.listening(api, at, tag, key);
                streams.extend(connect(40, to, tag, key));
                let one_address = bind_checks_every_socket().then_some(to);
                for address in [&format!("{any}:0")].into_iter().chain(one_address) {
                    let outcome = other.ask(&format!("share {address}"));
                    assert_eq!(outcome, "AddrInUse", "{address} beside {api}");
                }
                assert_echo(&streams, 100);
                server.drop_listener();
                previous.push(server);
            }
        }
    });
}

/// A dedicated socket may hold a position by which packets are steered, so it must make way.
#[test]
fn dedicated_sockets_yield_to_further_sockets_and_to_a_successor() {
    with_hosts(|hosts| {
        let key = &Key::default();
        for (at, to) in [(V4, V4), ("[::]:700", V6)] {
            let mut first = hosts.listening("1x32768", at, 1, key);
            let count = || hosts.inside(1, || dedicated(700).len());
            let busy = connect(3, to, 1, key);
            let others = while_busy(&busy, || {
                eventually("dedicated sockets", || count() == 3);
                let mut others = connect(40, to, 1, key);
                eventually("both kinds", || (count(), drops(hosts).len()) == (3, 19));
                assert_echo(&others, 100);
                first.drop_listener();
                let second = hosts.listening("3x212992", at, 2, key);
                assert_eq!(count(), 0);
                let new = connect(40, to, 2, key);
                assert_echo(&new, 100);
                assert_echo(&others, 100);
                drop(second);
                eventually("the first process has them again", || count() == 3);
                others.extend(new);
                others
            });
            let streams = busy.iter().chain(&others[..40]);
            assert!(streams.into_iter().all(|it| it.info().failovers == 0));
        }
    });
}
