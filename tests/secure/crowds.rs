//! Many handshakes at once: on narrow links, at a slow server, and beside clients that fail.

mod narrow;
mod overload;
mod scene;

use std::time::Duration;

use aqueduct::protocol::limits::{FAST_HANDSHAKES_MAX, TLS_HANDSHAKES_MAX};
use aqueduct::sim::{HostId, Rng, seed, seeds};
use aqueduct_secure::rustls::NamedGroup::{X25519, secp384r1};
use aqueduct_testkit::{cases, tier};

use self::scene::{Conditions, Outcome, Scene};
use crate::secure::identities::Identities;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Returns how long a link needs for these handshakes, if it carries no packet twice. Each has about
/// 1.5 kB besides its certificate.
fn least_time(count: u64, certificate_bytes: u64, rate_bits: u64) -> Duration {
    ms(count * (certificate_bytes + 1_500) * 8_000 / rate_bits)
}

fn crowd(seed: u64, count: u64, identities: &Identities, conditions: Conditions) -> Outcome {
    let mut scene = Scene::new(seed, identities, conditions);
    scene.start_crowd(count);
    scene.finish()
}

#[test]
fn crowd_gets_large_certificates_over_a_narrow_link() {
    for (seed, queue_bytes) in seeds(1, tier(2, 20)).zip([30_000, 1_000_000].into_iter().cycle()) {
        let conditions = Conditions {
            up_bits: 2_000_000,
            down_bits: 2_000_000,
            queue_bytes,
            ..Conditions::AMPLE
        };
        let outcome = crowd(seed, 200, &Identities::certificates(5_000, 0), conditions);
        assert!(outcome.failed == 0 && outcome.slowest < least_time(200, 5_000, 2_000_000) * 2);
    }
}

#[test]
fn crowd_sends_its_certificates_over_a_narrow_uplink() {
    for (seed, queue_bytes) in seeds(1, tier(2, 20)).zip([30_000, 250_000].into_iter().cycle()) {
        let conditions = Conditions {
            up_bits: 500_000,
            queue_bytes,
            ..Conditions::AMPLE
        };
        let outcome = crowd(seed, 100, &Identities::certificates(0, 3_000), conditions);
        assert!(outcome.failed == 0 && outcome.slowest < least_time(100, 3_000, 500_000) * 2);
    }
}

#[test]
fn burst_beyond_the_table_of_handshakes_is_served() {
    let table = FAST_HANDSHAKES_MAX + tier(0, TLS_HANDSHAKES_MAX);
    let conditions = Conditions {
        rtt: ms(1_400),
        ..Conditions::AMPLE
    };
    let mut scene = Scene::new(seed(1), &Identities::keys(), conditions);
    // All clients arrive within one RTT, so no handshake ends before the last begins.
    for _ in 0..table / 10 + 10 {
        scene.start_crowd(10);
        scene.sim.run_for(ms(1));
    }
    assert_eq!(scene.finish().failed, 0);
}

/// The server needs a minute for all signatures, and the connect timeout is a third of that.
#[test]
fn slow_server_serves_every_client_whose_connect_has_returned() {
    let count = tier(1_500, 3_000);
    let conditions = Conditions {
        handshake_cost: ms(60_000 / count),
        ..Conditions::AMPLE
    };
    let outcome = crowd(
        seed(1),
        count,
        &Identities::certificates(2_000, 0),
        conditions,
    );
    assert_eq!(outcome.failed_after_connect, 0);
    assert!(outcome.failed as u64 <= count * 7 / 10);
    // No request waits behind the signatures for other clients.
    assert!(outcome.slowest < ms(21_000));
}

#[test]
fn refused_clients_delay_no_other() {
    let mut scene = Scene::new(seed(1), &Identities::keys(), Conditions::AMPLE);
    let host = scene.add_host();
    for count in 0..tier(1_300, 12_000) {
        scene.start_refused(host);
        if count % 20 == 0 {
            scene.start_honest(host);
        }
        scene.sim.run_for(ms(1));
    }
    let outcome = scene.finish();
    assert!(outcome.failed == 0 && outcome.slowest < Conditions::AMPLE.rtt * 3);
}

#[test]
fn silent_clients_lock_out_no_other() {
    type AddHost = fn(&mut Scene) -> HostId;
    let (separate, shared): (AddHost, AddHost) = (Scene::add_host, Scene::add_host_behind_nat);
    let mut identities = Identities::certificates(0, 0);
    // Spoofed SYNs can take all places for fast handshakes.
    identities.server = identities.server.with_fast_handshake(false);
    // The memory for signed handshakes lasts for about 300 silent clients per second. Beyond that,
    // a client waits until those are evicted, and then for its own timer. In the last two cases the
    // memory may be full again by then.
    for (per_second, silent, honest, slowest) in cases([
        (250, separate, separate, 200),
        (200, shared, shared, 200),
        (2_000, shared, separate, 200),
        (900, separate, separate, 10_500),
        (900, shared, shared, 20_000),
        (2_000, separate, separate, 20_000),
    ]) {
        let mut scene = Scene::new(seed(1), &identities, Conditions::AMPLE);
        for count in 0..per_second * tier(2, 16) {
            let host = silent(&mut scene);
            scene.start_silent(host);
            scene.sim.run_for(ms(1_000) / per_second);
            if count % 100 == 0 {
                let host = honest(&mut scene);
                scene.start_honest(host);
            }
        }
        let outcome = scene.finish();
        assert!(outcome.failed == 0 && outcome.slowest < ms(slowest));
    }
}

/// The first key share does not suit the server, so each side sends two flights.
#[test]
fn large_flights_follow_a_hello_retry_under_loss() {
    let identities = Identities::with_groups([4_000, 2_000], &[X25519, secp384r1]);
    let clean = crowd(seed(1), 1, &identities, Conditions::AMPLE);
    let lossy = crowd(
        seed(1),
        tier(100, 1_000),
        &identities,
        Conditions {
            loss: 0.15,
            ..Conditions::AMPLE
        },
    );
    assert!(clean.slowest < Conditions::AMPLE.rtt * 4 && lossy.failed == 0);
}

/// The links and the server's CPU each need up to 6 s for the crowd.
#[test]
fn drawn_crowds_are_all_served() {
    let mut failed = Vec::new();
    for seed in seeds(1, tier(4, 100)) {
        let mut rng = Rng::new(seed, "crowd");
        let count = rng.between(20, tier(300, 1_000));
        let (identities, bytes) = match [(); 2].map(|()| rng.below(10_000)) {
            _ if rng.chance(0.25) => (Identities::keys(), [0, 0]),
            [server, client] => (Identities::certificates(server, client), [server, client]),
        };
        let [down_bits, up_bits] =
            bytes.map(|it| count * (it + 1_500) * 8_000 / rng.between(100, 6_000));
        let conditions = Conditions {
            rtt: ms(rng.between(2, 200)),
            up_bits,
            down_bits,
            queue_bytes: rng.pick(&[30_000, 100_000, 1_000_000]),
            loss: rng.pick(&[0.0, 0.0, 0.02]),
            handshake_cost: rng.duration(ms(6_000 / count)),
        };
        println!("seed {seed}: certificates of {bytes:?} bytes, {conditions:?}");
        let mut scene = Scene::new(seed, &identities, conditions);
        for _ in 0..count {
            let host = scene.add_host();
            match rng.below(10) {
                0 => scene.start_refused(host),
                1 => scene.start_silent(host),
                _ => scene.start_honest(host),
            }
        }
        failed.extend((scene.finish().failed > 0).then_some(seed));
    }
    assert_eq!(failed, [0; 0], "these seeds had failures");
}

#[test]
fn lone_client_is_served_soon_under_random_loss() {
    let (keys, certificates) = (Identities::keys(), Identities::certificates(5_000, 3_000));
    for (identities, loss, mean_max) in [
        (&keys, 0.05, 170),
        (&certificates, 0.05, 250),
        // Only the full tier has enough clients for the long tail of these.
        (&keys, 0.3, 1600),
        (&certificates, 0.3, 3000),
    ]
    .into_iter()
    .take(tier(2, 4))
    {
        let mut scene = Scene::new(
            seed(1),
            identities,
            Conditions {
                loss,
                ..Conditions::AMPLE
            },
        );
        for _ in 0..tier(300, 2_000) {
            scene.start_crowd(1);
            scene.sim.run_for(ms(1_000));
        }
        assert!(scene.finish().mean < ms(mean_max));
    }
}
