//! More handshakes than the server has CPU time or memory for.

use aqueduct::config::TcpMode;
use aqueduct::sim::{HostId, seed};
use aqueduct_testkit::{cases, tier};

use super::ms;
use super::scene::{Conditions, Scene};
use crate::secure::identities::Identities;

type AddHost = fn(&mut Scene) -> HostId;
const SEPARATE: AddHost = Scene::add_host;
const BEHIND_NAT: AddHost = Scene::add_host_behind_nat;

/// Returns a scene whose server makes `capacity` signatures per second.
fn slow_server(capacity: u32, timeout_seconds: u32, is_fast: bool) -> Scene {
    let mut identities = Identities::keys();
    identities.client = (identities.client.with_fast_handshake(is_fast))
        .with_connect_timeout(ms(1_000) * timeout_seconds);
    let conditions = Conditions {
        handshake_cost: ms(1_000) / capacity,
        ..Conditions::AMPLE
    };
    Scene::new(seed(1), &identities, conditions)
}

fn start_steadily(scene: &mut Scene, add_host: AddHost, per_second: u32, seconds: u32) {
    for _ in 0..per_second * seconds {
        let host = add_host(scene);
        scene.start_honest(host);
        scene.sim.run_for(ms(1_000) / per_second);
    }
}

fn serves_at_capacity(is_fast: bool) {
    for (capacity, timeout, add_host) in cases([
        (20, 2, SEPARATE),
        (100, 2, SEPARATE),
        (100, 2, BEHIND_NAT),
        (20, 20, SEPARATE),
    ]) {
        for load in [capacity * 3 / 2, capacity * 5] {
            let mut scene = slow_server(capacity, timeout, is_fast);
            start_steadily(&mut scene, add_host, load, 5 * timeout);
            let share = scene.served() as f64 / f64::from(capacity * 5 * timeout);
            println!("{load} per second, timeout {timeout} s: {share:.3} of {capacity}");
            assert!(share >= 0.9);
            assert_eq!(scene.finish().failed_after_connect, 0);
        }
    }
}

#[test]
fn overloaded_server_serves_at_its_capacity_with_cookies() {
    serves_at_capacity(false);
}

#[test]
fn overloaded_server_serves_at_its_capacity_with_fast_handshakes() {
    serves_at_capacity(true);
}

/// The burst takes longer than a connect timeout to serve, but in order no client waits that long.
#[test]
fn burst_that_is_spread_over_time_is_served_whole() {
    for add_host in [SEPARATE, BEHIND_NAT] {
        let mut scene = slow_server(10, 20, false);
        start_steadily(&mut scene, add_host, 20, 15);
        assert_eq!(scene.finish().failed, 0);
    }
}

#[test]
fn one_network_cannot_take_all_signatures() {
    let mut scene = slow_server(20, 20, true);
    for count in 0..1_000 {
        let host = scene.add_host_behind_nat();
        scene.start_silent(host);
        scene.start_crowd(u64::from(count % 50 == 0));
        scene.sim.run_for(ms(5));
    }
    let outcome = scene.finish();
    assert!(outcome.failed == 0 && outcome.slowest < ms(1_000));
}

/// Every crowd needs more memory than the handshakes may hold. A tenth of it is on other networks.
#[test]
fn crowd_behind_one_nat_is_served_beside_other_clients() {
    let (keys, certificates) = (Identities::keys, Identities::certificates);
    for (count, identities, rtt, loss, rate_bits) in cases([
        (800, certificates(20_000, 0), 600, 0.0, 1_000_000_000),
        (10_000, keys(), 1_400, 0.0, 1_000_000_000),
        (10_000, keys(), 200, 0.05, 1_000_000_000),
        (6_000, keys(), 100, 0.0, 20_000_000),
        (4_000, certificates(3_000, 3_000), 600, 0.02, 1_000_000_000),
        (3_000, certificates(0, 10_000), 300, 0.05, 1_000_000_000),
    ]) {
        let conditions = Conditions {
            rtt: ms(rtt),
            loss,
            up_bits: rate_bits,
            down_bits: rate_bits,
            ..Conditions::AMPLE
        };
        let mut scene = Scene::new(seed(1), &identities, conditions);
        for _ in 0..count / 10 {
            for add_host in [BEHIND_NAT; 9].into_iter().chain([SEPARATE]) {
                let host = add_host(&mut scene);
                scene.start_honest(host);
            }
            scene.sim.run_for(ms(rtt) / (count / 10));
        }
        assert_eq!(scene.finish().failed, 0);
    }
}

/// The link cannot carry all handshakes within the connect timeout.
#[test]
fn crowd_beyond_a_narrow_link_fails_only_in_connect() {
    for queue_bytes in cases([30_000, 1_000_000]) {
        let conditions = Conditions {
            down_bits: 4_000_000,
            queue_bytes,
            ..Conditions::AMPLE
        };
        let (count, bytes) = tier((800, 20_000), (4_000, 3_000));
        let mut scene = Scene::new(seed(1), &Identities::certificates(bytes, 0), conditions);
        start_steadily(&mut scene, BEHIND_NAT, count, 1);
        assert_eq!(scene.finish().failed_after_connect, 0);
    }
}

fn displaced_clients_begin_again(tcp: TcpMode) {
    let mut identities = Identities::with_long_hello(24_000);
    identities.client = identities.client.with_tcp(tcp);
    identities.server = identities.server.with_tcp(tcp);
    let conditions = Conditions {
        handshake_cost: ms(10),
        ..Conditions::AMPLE
    };
    let mut scene = Scene::new(seed(1), &identities, conditions);
    scene.sim.set_socket_buffer(scene.server, 8 << 20);
    start_steadily(&mut scene, BEHIND_NAT, 550, 1);
    start_steadily(&mut scene, SEPARATE, 200, 1);
    assert_eq!(scene.finish().failed, 0);
}

#[test]
fn displaced_clients_begin_again_over_udp() {
    displaced_clients_begin_again(TcpMode::Off);
}

#[test]
fn displaced_clients_begin_again_over_tcp() {
    displaced_clients_begin_again(TcpMode::Only);
}

/// About 9,000 clients wait at a time. If they displaced each other, their retransmissions would
/// take much of the CPU time.
#[test]
fn overload_beyond_the_memory_of_handshakes_is_served_at_capacity() {
    for is_fast in cases([true, false]) {
        let (mut scene, seconds) = (slow_server(100, 20, is_fast), tier(2, 100));
        start_steadily(&mut scene, SEPARATE, 500, seconds);
        println!("served {} in {seconds} s", scene.served());
        assert!(scene.served() >= 90 * seconds as usize);
    }
}
