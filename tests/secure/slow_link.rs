//! Many connections that start together on a link that cannot hold all their windows.

use std::collections::HashSet;
use std::time::Duration;

use aqueduct::Config;
use aqueduct::protocol::congestion::Congestion;
use aqueduct::sim::apps::{Ending, Transfer};
use aqueduct::sim::{Bottleneck, ConnectionKey, Fate, Link, Loss, Sim, seed, seeds};
use aqueduct_judge::Summary;
use aqueduct_testkit::{cases, tier};

use crate::secure::keys::Keys;
use crate::secure::path::{LIMIT, Path, RTT};

/// The IPv4 and UDP headers of a datagram.
const HEADER_BYTES: u64 = 28;

fn plaintext() -> [Config; 2] {
    [Config::new(), Config::new()]
}

fn throttled(rate: u64, queue: u64) -> Link {
    Link::new().rate_bits(rate).queue_bytes(queue)
}

/// Starts `count` uploads of `bytes` each.
fn start(path: &mut Path, configs: [Config; 2], count: u64, bytes: u64) -> Vec<ConnectionKey> {
    let [client, server] = configs;
    let sink = || Transfer::sink().expecting(1).ending(Ending::Stay);
    path.sim.listen(path.server, server, sink);
    let connect = |_| {
        let app = Transfer::send(bytes).label(1).ending(Ending::Stay);
        let key = (path.sim).connect(path.client, path.server, client.clone(), app);
        path.sim.enable_failover(key, &[]);
        key
    };
    (0..count).map(connect).collect()
}

/// Runs `count` uploads of `bytes` each. Returns the IP bytes sent per delivered byte, and the
/// seconds taken.
fn upload(path: &mut Path, configs: [Config; 2], count: u64, bytes: u64) -> (f64, f64) {
    let keys = start(path, configs, count, bytes);
    let (began, sim) = (path.sim.now(), &mut path.sim);
    let is_read = |sim: &Sim, key| sim.peer(key).is_some_and(|it| sim.report(it).read == bytes);
    while !keys.iter().all(|key| is_read(sim, *key)) {
        assert!(sim.now() - began < LIMIT, "not all data arrived");
        sim.run_for(RTT);
    }
    let link = path.sim.link_stats(path.client, path.server);
    let sent = link.entered_bytes + link.entered * HEADER_BYTES;
    let sent = sent as f64 / (count * bytes) as f64;
    let seconds = (path.sim.now() - began).as_secs_f64();
    println!("{count} of {bytes} bytes: {sent:.2} bytes per byte, {seconds:.2} s");
    (sent, seconds)
}

/// Returns the mean result of `run` over `count` seeds.
fn mean(count: u64, run: impl Fn(u64) -> f64) -> f64 {
    let seeds = seeds(1, count).inspect(|seed| println!("seed {seed}"));
    Summary::of_cost(seeds.map(run)).mean
}

/// The limits are what kernel CUBIC sent on the same emulated paths, rounded down. Without the shared
/// pacer, each case exceeds its limit by more than a fifth.
#[test]
fn many_connections_send_less_than_tcp() {
    for ([rate, queue, count, bytes], tcp) in cases([
        ([1_000_000, 30_000, 100, 20_000], 2.3),
        ([1_000_000, 30_000, 30, 50_000], 1.6),
        ([10_000_000, 30_000, 100, 50_000], 1.65),
    ]) {
        for (configs, overhead) in cases([(plaintext(), 1.2), (Keys::new().configs(), 1.35)]) {
            let sent = mean(tier(3, 40), |seed| {
                let mut path = Path::over(seed, throttled(rate, queue));
                let (sent, seconds) = upload(&mut path, configs.clone(), count, bytes);
                assert!(seconds < overhead * (count * bytes * 8) as f64 / rate as f64);
                sent
            });
            assert!(sent < tcp, "{sent}");
        }
    }
}

#[test]
fn deep_queue_causes_few_needless_retransmissions() {
    let mut path = Path::over(seed(1), throttled(1_000_000, 250_000));
    upload(&mut path, plaintext(), 100, 20_000);
    let arrived = path
        .sim
        .link_stats(path.client, path.server)
        .delivered_bytes;
    assert!(arrived < 2_200_000, "{arrived} bytes crossed the link");
}

#[test]
fn random_loss_does_not_slow_many_connections() {
    let link = throttled(100_000_000, 1_000_000).loss(Loss::random(0.05));
    let run = |seed| {
        upload(
            &mut Path::over(seed, link.clone()),
            plaintext(),
            100,
            50_000,
        )
        .1
    };
    // A few seeds in a hundred take several seconds, so the mean needs many.
    let seconds = mean(tier(80, 160), run);
    assert!(seconds < 1.0, "{seconds}");
}

/// Fifty CUBIC flows of other hosts keep the queue full, so the loss stays however little the
/// uploads send. An equal share per flow would take 8 s. Single seeds differ by over a factor of
/// two, so it needs many.
#[test]
#[ignore = "runs in the full tier"]
fn other_traffic_cannot_starve_many_connections() {
    let seconds = mean(40, time_beside_other_traffic);
    assert!(seconds < 15.0, "{seconds}");
}

fn time_beside_other_traffic(seed: u64) -> f64 {
    let mut path = Path::new(seed);
    let sim = &mut path.sim;
    let shared = sim.add_bottleneck(Bottleneck::new().rate_bits(5_000_000).queue_bytes(30_000));
    sim.change_link(path.client, path.server, |link| link.through(shared));
    let (sink, link) = (sim.add_host("sink"), Link::new().delay(RTT / 2));
    sim.listen(sink, Config::new(), Transfer::sink);
    for _ in 0..50 {
        let other = sim.add_host("other");
        sim.link_one_way(other, sink, link.clone().through(shared));
        sim.link_one_way(sink, other, link.clone());
        let config = Config::new().with_congestion(Congestion::Cubic);
        sim.connect(other, sink, config, Transfer::send(1 << 40));
    }
    sim.run_for(Duration::from_secs(3));
    upload(&mut path, plaintext(), 100, 30_000).1
}

/// One ticket for each upload takes 2 s to serve.
#[test]
fn small_message_does_not_wait_behind_uploads() {
    let mut path = Path::over(seed(1), throttled(1_000_000, 30_000));
    start(&mut path, plaintext(), 100, 1_000_000);
    path.sim.run_for(Duration::from_secs(5));
    let mut times = Vec::from_iter((0..9).map(|_| upload(&mut path, plaintext(), 1, 500).1));
    times.sort_by(f64::total_cmp);
    assert!(times[4] < 1.0, "{times:?}");
}

/// The host of a hundred connections that no longer respond also serves a healthy one.
#[test]
fn silent_connections_do_not_slow_a_healthy_one() {
    let time_beside = |silent| {
        let mut path = Path::over(seed(1), throttled(50_000_000, 250_000));
        start(&mut path, plaintext(), silent, 1 << 30);
        let (mut blocked, until) = (HashSet::new(), path.sim.now() + RTT * 50);
        path.sim.filter(path.client, path.server, move |it| {
            let Some(cid) = it.packet().and_then(|packet| packet.dcid) else {
                return Fate::Pass;
            };
            if it.now < until {
                blocked.insert(cid);
            } else if blocked.contains(&cid) {
                return Fate::Drop;
            }
            Fate::Pass
        });
        path.sim.run_for(RTT * 50);
        upload(&mut path, plaintext(), 1, 20_000_000).1
    };
    assert!(time_beside(100) < 1.25 * time_beside(0));
}
