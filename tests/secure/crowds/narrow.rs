//! Handshakes that wait in the queue of a very narrow link.

use std::io::ErrorKind;
use std::time::Duration;

use aqueduct::sim::{Fate, Link, Sim, seed, seeds};
use aqueduct::{CloseReason, TcpMode};
use aqueduct_testkit::tier;

use super::ms;
use super::scene::{Conditions, Scene};
use crate::secure::identities::Identities;
use crate::secure::path::{LIMIT, Path};

/// What a client with TLS 1.3 over TCP sends for a handshake and a small request, with IP headers.
const TLS_BYTES: u64 = 3_300;

fn narrow(bits: u64, rtt: Duration) -> Conditions {
    Conditions {
        rtt,
        up_bits: bits,
        down_bits: bits,
        queue_bytes: 30_000,
        ..Conditions::AMPLE
    }
}

#[test]
fn crowd_on_a_very_narrow_link_sends_about_as_much_as_tls() {
    use TcpMode::{Fallback, Off};
    let links = [
        (8, narrow(9_600, ms(1_500))),
        (16, narrow(32_000, ms(800))),
        (30, narrow(64_000, ms(300))),
    ];
    let modes = [
        ([Off, Off], true),
        ([Off, Off], false),
        ([Fallback, Off], true),
    ];
    for seed in seeds(1, tier(2, 20)) {
        for (count, conditions) in links {
            for ([client, server], is_fast) in modes {
                let mut identities = Identities::keys();
                identities.client = identities
                    .client
                    .with_tcp(client)
                    .with_fast_handshake(is_fast);
                identities.server = identities.server.with_tcp(server);
                let mut scene = Scene::new(seed, &identities, conditions);
                let hosts = Vec::from_iter((0..count).map(|_| scene.add_host()));
                hosts.iter().for_each(|it| scene.start_honest(*it));
                let failed = scene.finish().failed;
                let links = hosts
                    .iter()
                    .map(|it| scene.sim.link_stats(*it, scene.server));
                let sent: u64 = links.map(|it| it.entered_bytes + 28 * it.entered).sum();
                let case = format!(
                    "{count} clients, {client:?} to {server:?}, fast {is_fast}: {sent} bytes"
                );
                assert!(failed == 0 && sent < count * TLS_BYTES * 3 / 2, "{case}");
            }
        }
    }
}

#[test]
fn further_ports_hardly_delay_handshakes_that_wait_in_a_queue() {
    for (count, bits) in [(1, 2_400), (8, 9_600)] {
        let [took, control] = [true, false].map(|has_failover| {
            let mean = |seed| {
                let mut scene = Scene::new(seed, &Identities::keys(), narrow(bits, ms(1_500)));
                for _ in 0..count {
                    let host = scene.add_host();
                    if !has_failover {
                        scene.sim.disable_failover(host);
                    }
                    scene.start_honest(host);
                }
                scene.finish().mean
            };
            seeds(1, 5).map(mean).sum::<Duration>()
        });
        assert!(
            !took.is_zero() && took < control.mul_f64(1.1),
            "{count} clients: {took:?} instead of {control:?}"
        );
    }
}

/// Several SYNs leave within one round trip.
#[test]
fn connect_over_a_long_path_succeeds_after_an_outage() {
    let identities = Identities::keys();
    let mut path = Path::new(seed(1));
    path.sim
        .link(path.client, path.server, Link::new().delay(ms(1_500)));
    path.sim.partition(path.client, path.server);
    let client = identities.client.with_connect_timeout(ms(40_000));
    let key = path.start([client, identities.server], 1_000);
    path.sim.run_for(ms(15_000));
    path.sim.heal(path.client, path.server);
    assert!(
        path.sim
            .run_until(ms(8_600), |sim| sim.report(key).opened_at.is_some())
    );
    path.assert_delivers(key, 1_000);
}

/// The RTT exceeds the time for which a further port stays open.
#[test]
fn connect_over_a_very_long_path_succeeds_after_a_long_outage() {
    for outage in [3_000, 20_000, 60_000, 300_000].map(ms) {
        let (identities, mut path) = (Identities::keys(), Path::new(seed(1)));
        path.sim
            .link(path.client, path.server, Link::new().delay(ms(3_500)));
        path.sim.partition(path.client, path.server);
        let client = identities.client.with_connect_timeout(outage + LIMIT);
        let key = path.start([client, identities.server], 1_000);
        path.sim.run_for(outage);
        path.sim.heal(path.client, path.server);
        let is_open = |sim: &Sim| sim.report(key).opened_at.is_some();
        assert!(path.sim.run_until(ms(70_000), is_open), "{outage:?}");
        path.assert_delivers(key, 1_000);
    }
}

#[test]
fn long_path_repairs_each_lost_packet_of_the_handshake() {
    for (lost, is_fast) in (0..20).flat_map(|it| [(it, true), (it, false)]) {
        let identities = Identities::keys();
        let mut path = Path::new(seed(1));
        path.sim
            .link(path.client, path.server, Link::new().delay(ms(500)));
        path.attack(move |index, _| match index == lost {
            true => Fate::Drop,
            false => Fate::Pass,
        });
        let client = identities.client.with_fast_handshake(is_fast);
        let key = path.start([client, identities.server], 1_000);
        let is_served = path
            .sim
            .run_until(ms(8_000), |sim| sim.report(key).read == 1_000);
        assert!(is_served, "packet {lost}, fast {is_fast}");
    }
}

#[test]
fn unconfirmed_handshake_fails_with_its_own_error() {
    for (rtt, after) in [(20, 30_000), (4_000, 48_000), (10_000, 90_000)] {
        let (identities, mut path) = (Identities::keys(), Path::new(seed(1)));
        path.sim
            .link(path.client, path.server, Link::new().delay(ms(rtt / 2)));
        let key = path.start([identities.client, identities.server], 10);
        path.sim.run_for(ms(1));
        path.sim.partition_one_way(path.client, path.server);
        path.sim.run_for(ms(rtt));
        path.sim.partition(path.client, path.server);
        assert!(
            path.sim
                .run_until(LIMIT, |sim| sim.report(key).failure.is_some())
        );
        let failure = path.sim.report(key).failure.clone().unwrap();
        assert_eq!(failure, CloseReason::Unconfirmed { after: ms(after) });
        assert_eq!(failure.kind(), ErrorKind::TimedOut);
    }
}

#[test]
fn repeated_syn_keeps_a_handshake_for_two_minutes_at_most() {
    let (identities, mut path) = (Identities::keys(), Path::new(seed(1)));
    path.sim.partition_one_way(path.server, path.client);
    path.start(
        [
            identities.client.with_connect_timeout(LIMIT),
            identities.server,
        ],
        10,
    );
    path.sim.run_for(ms(40_000));
    assert_eq!(path.sim.endpoint_len(path.server).0, 1);
    path.sim.run_for(ms(80_100));
    assert_eq!(path.sim.endpoint_len(path.server).0, 0);
}

/// Without an RTT sample, the server would repeat its response while the client's ACK is queued.
#[test]
fn retransmitted_syns_leave_the_server_its_rtt_sample() {
    let (identities, mut path) = (Identities::keys(), Path::new(seed(1)));
    path.sim
        .link(path.client, path.server, Link::new().delay(ms(2_000)));
    let key = path.start([identities.client, identities.server], 1_000);
    path.sim.run_for(ms(9_500));
    let info = path.sim.info(path.sim.peer(key).unwrap()).unwrap();
    assert_eq!((info.srtt, info.bytes_retransmitted), (Some(ms(4_000)), 0));
}
