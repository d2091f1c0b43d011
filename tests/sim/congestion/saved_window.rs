//! A new connection that starts with the window of the last one.

use std::time::Duration;

use aqueduct::config::Config;
use aqueduct::protocol::congestion::Congestion;
use aqueduct::sim::apps::Transfer;
use aqueduct::sim::{BottleneckId, ConnectionKey, Io, Link, Loss, Sim, seed, seeds};
use aqueduct_testkit::{cases, tier};

use crate::secure::identities::Identities;
use crate::sim::congestion::harness::{drop_tail, mbit, ms, secs};
use crate::sim::congestion::long_paths::{Path, link, plaintext};

const RTT: Duration = Duration::from_millis(200);
/// Any window above this is a saved one.
const INITIAL_WINDOW_MAX: u64 = 20_000;

/// Returns a path of 20 Mbit/s whose client has just closed an upload, and its bottleneck.
fn known_path() -> (Path, BottleneckId) {
    let mut path = Path::new(seed(1), Link::new().delay(RTT / 2));
    let queue = path.sim.add_bottleneck(drop_tail(mbit(20), RTT, 1.0));
    let up = Link::new().delay(RTT / 2).through(queue);
    path.sim.link_one_way(path.client, path.server, up);
    path.upload(plaintext(), 3_000_000);
    path.sim.run_for(secs(1));
    (path, queue)
}

fn open_idle(path: &mut Path, count: usize) -> Vec<ConnectionKey> {
    let keys = Vec::from_iter((0..count).map(|_| path.start(Config::new(), |_: &mut Io<'_>| ())));
    let is_open = |sim: &Sim| keys.iter().all(|it| sim.peer(*it).is_some());
    assert!(path.sim.run_until(secs(10), is_open));
    keys
}

fn window(path: &Path, key: ConnectionKey) -> u64 {
    path.sim.info(key).expect("open").cwnd
}

#[test]
fn known_peer_gets_200_kb_in_one_flight_in_every_mode() {
    let keys = Identities::keys();
    for configs in [plaintext(), [keys.client, keys.server]] {
        for transfer in [Path::upload, Path::download] {
            let path = || Path::new(seed(1), link(100, RTT));
            let start = transfer(&mut path(), configs.clone(), 1);
            let mut path = path();
            transfer(&mut path, configs.clone(), 2_000_000);
            path.sim.run_for(secs(5));
            let time = transfer(&mut path, configs.clone(), 200_000);
            assert!(time < start + RTT / 2, "{time:?}, {start:?} for one byte");
        }
    }
}

#[test]
fn only_one_of_a_hundred_connections_takes_the_window() {
    let (mut path, _) = known_path();
    let keys = open_idle(&mut path, 100);
    let windows = keys.iter().map(|it| window(&path, *it));
    let saved = Vec::from_iter(windows.filter(|it| *it > INITIAL_WINDOW_MAX));
    assert!(matches!(saved[..], [200_000..=262_144]), "{saved:?}");
}

#[test]
fn window_expires_in_the_cache_and_in_a_connection_that_does_not_use_it() {
    let (mut path, _) = known_path();
    path.sim.run_for(secs(60));
    let key = open_idle(&mut path, 1)[0];
    assert!(window(&path, key) <= INITIAL_WINDOW_MAX);

    let (mut path, _) = known_path();
    let key = open_idle(&mut path, 1)[0];
    assert!(window(&path, key) > INITIAL_WINDOW_MAX);
    path.sim.run_for(secs(60));
    let data = vec![0; 200_000];
    assert!(matches!(
        path.sim.with(key, |io| io.write(&data)),
        Some(Ok(50_000..))
    ));
    path.sim.run_for(RTT / 2);
    let sent = path.sim.info(key).expect("open").bytes_in_flight;
    assert!(sent <= 2 * INITIAL_WINDOW_MAX, "{sent}");
}

#[test]
fn window_is_not_taken_behind_the_queue_of_a_new_neighbor() {
    let (mut path, queue) = known_path();
    let [from, to] = ["neighbor", "its server"].map(|it| path.sim.add_host(it));
    path.sim.link(from, to, Link::new().delay(RTT / 2));
    (path.sim).link_one_way(from, to, Link::new().delay(RTT / 2).through(queue));
    path.sim.listen(to, Config::new(), Transfer::sink);
    let cubic = Config::new().with_congestion(Congestion::Cubic);
    path.sim.connect(from, to, cubic, Transfer::send(1 << 30));
    path.sim.run_for(secs(10));
    let key = open_idle(&mut path, 1)[0];
    assert!(window(&path, key) <= INITIAL_WINDOW_MAX);
}

#[test]
fn link_that_has_become_slower_ends_the_window_after_one_flight() {
    for bdps in cases([0.2, 20.0]) {
        let (mut path, queue) = known_path();
        (path.sim).change_bottleneck(queue, |_| drop_tail(mbit(1), RTT, bdps));
        let key = path.start(Config::new(), Transfer::send(1_000_000));
        path.sim.run_for(2 * RTT + ms(150));
        let info = path.sim.info(key).expect("open");
        assert!(info.bytes_sent < 350_000 && info.cwnd < 100_000, "{info:?}");
    }
}

#[test]
fn window_that_a_slower_link_drops_costs_little_time() {
    for (rate, bdps) in [(1, 0.6), (5, 0.12), (5, 0.5)] {
        for bytes in [200_000, 1_000_000] {
            let [with, without] = [0, 60].map(|pause| {
                let (mut path, queue) = known_path();
                path.sim.run_for(secs(pause));
                (path.sim).change_bottleneck(queue, |_| drop_tail(mbit(rate), RTT, bdps));
                path.upload(plaintext(), bytes).as_secs_f64()
            });
            assert!(
                with < 1.4 * without,
                "{bytes} at {rate} Mbit/s: {with} and {without} s"
            );
        }
    }
}

/// Both hosts have one IP address, as clients behind a NAT or servers behind a balancer do.
#[test]
fn window_is_for_the_process_that_was_measured() {
    for is_sender_client in [true, false] {
        let mut path = Path::new(seed(1), link(20, RTT));
        let (sender, known) = match is_sender_client {
            true => (path.client, path.server),
            false => (path.server, path.client),
        };
        let other = path.sim.add_host("other");
        path.sim
            .rebind_to(other, (path.sim.address(known).ip(), 5_000).into());
        path.sim.link(sender, other, link(20, RTT));
        path.sim.listen(other, Config::new(), Transfer::sink);
        let mut takes_window = |peer| {
            let (from, to) = if is_sender_client {
                path.upload(plaintext(), 3_000_000);
                (sender, peer)
            } else {
                path.download(plaintext(), 3_000_000);
                path.sim
                    .listen(sender, Config::new(), || |_: &mut Io<'_>| ());
                (peer, sender)
            };
            path.sim.run_for(secs(1));
            let key = path
                .sim
                .connect(from, to, Config::new(), |_: &mut Io<'_>| ());
            path.sim.run_for(secs(1));
            let ends = [key, path.sim.peer(key).expect("open")];
            ends.iter()
                .any(|it| window(&path, *it) > INITIAL_WINDOW_MAX)
        };
        assert_eq!([other, known].map(&mut takes_window), [false, true]);
    }
}

/// The receiver has seen no gap yet, so only the sender's notice makes it retain the first bytes.
#[test]
fn first_flight_to_a_lossy_peer_is_repaired() {
    let times = Vec::from_iter(seeds(1, tier(7, 31)).map(|seed| {
        let mut path = Path::new(seed, link(100, RTT).mtu(1_472).loss(Loss::random(0.02)));
        path.download(plaintext(), 1_000_000);
        path.sim.run_for(secs(5));
        path.download(plaintext(), 200_000)
    }));
    let fast = times.iter().filter(|it| **it < 2 * RTT + ms(80)).count();
    assert!(3 * fast >= 2 * times.len(), "from seed 1: {times:?}");
}
