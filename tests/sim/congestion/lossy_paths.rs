//! Responses and transfers on long paths with random loss, which should cost no round trip.

use std::time::Duration;

use aqueduct::config::Config;
use aqueduct::sim::apps::{Responder, Transfer};
use aqueduct::sim::{Io, Link, Loss, seeds};
use aqueduct_testkit::{cases, tier};

use crate::secure::identities::Identities;
use crate::sim::congestion::harness::{mbit, ms, secs};
use crate::sim::congestion::long_paths::{Path, link, plaintext};

fn lossy(seed: u64, rate: u64, rtt: Duration, loss: f64) -> Path {
    Path::new(seed, link(rate, rtt).mtu(1_472).loss(Loss::random(loss)))
}

fn secure() -> [Config; 2] {
    let keys = Identities::keys();
    [keys.client, keys.server]
}

/// Returns the mean time of twelve responses after the first four, and the share of repair in them.
fn responses(mut path: Path, [client, server]: [Config; 2], bytes: usize) -> (Duration, f64) {
    (path.sim).listen(path.server, server, move || Responder::new(100, bytes));
    let sink = |io: &mut Io<'_>| while let Ok(1..) = io.read(&mut [0; 4_096]) {};
    let key = path.start(client, sink);
    let (sim, mut times) = (&mut path.sim, Vec::new());
    for count in 1..=16 {
        sim.run_for(secs(2));
        let began = sim.now();
        assert_eq!(sim.with(key, |io| io.write(&[0; 100])), Some(Ok(100)));
        assert!(sim.run_until(secs(60), |it| it.report(key).read == count * bytes as u64));
        times.push(sim.now() - began);
    }
    let info = sim.peer(key).and_then(|it| sim.info(it)).expect("open");
    let repair = info.repair_bytes_sent as f64 / info.bytes_sent as f64;
    (times[4..].iter().sum::<Duration>() / 12, repair)
}

#[test]
fn long_response_takes_one_round_trip_in_every_mode() {
    for (configs, bytes, most) in cases([
        (plaintext(), 100_000, ms(260)),
        (plaintext(), 1_000_000, ms(360)),
        (secure(), 100_000, ms(260)),
        (secure(), 1_000_000, ms(360)),
    ]) {
        for seed in seeds(1, tier(1, 8)) {
            let (time, repair) = responses(lossy(seed, 100, ms(200), 0.02), configs.clone(), bytes);
            assert!(
                time < most && repair < 0.13,
                "seed {seed}, {bytes}: {time:?}, {repair}"
            );
        }
    }
}

#[test]
fn clean_path_gets_no_repair() {
    for seed in seeds(1, tier(1, 4)) {
        let (_, repair) = responses(lossy(seed, 100, ms(200), 0.0), plaintext(), 1_000_000);
        assert_eq!(repair, 0.0, "seed {seed}");
    }
}

#[test]
fn loss_adds_less_than_a_round_trip_to_a_transfer_by_satellite() {
    for configs in cases([plaintext(), secure()]) {
        let time = |seed, loss| {
            let mut path = lossy(seed, 20, ms(600), loss);
            // The loss of a handshake packet is not at issue here.
            let start = lossy(seed, 20, ms(600), loss).upload(configs.clone(), 1);
            path.upload(configs.clone(), 10_000_000) - start
        };
        let mut times = Vec::from_iter(seeds(1, tier(3, 15)).map(|seed| time(seed, 0.02)));
        times.sort();
        let (median, clean) = (times[times.len() / 2], time(1, 0.0));
        assert!(
            median < clean + ms(600),
            "from seed 1: {times:?}, {clean:?}"
        );
    }
}

#[test]
fn flows_behind_a_policer_send_little_more_than_it_passes() {
    let sent = Vec::from_iter(seeds(1, tier(4, 16)).map(|seed| {
        let mut path = Path::new(seed, Link::new().delay(ms(25)));
        let bottleneck = aqueduct::sim::Bottleneck::new().rate_bits(mbit(20));
        let policer =
            (path.sim).add_bottleneck(bottleneck.queue_bytes(250_000).policer(mbit(1), 30_000));
        let up = Link::new().delay(ms(25)).jitter(ms(1)).mtu(1_472);
        (path.sim).link_one_way(path.client, path.server, up.through(policer));
        path.sim.listen(path.server, Config::new(), Transfer::sink);
        for _ in 0..4 {
            path.start(Config::new(), Transfer::send(1 << 30));
        }
        path.sim.run_for(secs(30));
        let delivered = path.sim.bytes_delivered();
        assert!(delivered > 3_400_000, "seed {seed}: {delivered}");
        path.sim.link_stats(path.client, path.server).entered_bytes as f64 / delivered as f64
    }));
    let mean = sent.iter().sum::<f64>() / sent.len() as f64;
    assert!(mean < 1.55, "from seed 1: {sent:?}");
}
