//! The default controller on links with a narrow uplink, traffic in both directions, or neighbors.

use aqueduct::Config;
use aqueduct::protocol::congestion::Congestion;
use aqueduct::sim::apps::Transfer;
use aqueduct::sim::{Bottleneck, Link, Loss, Sim, seed, seeds};
use aqueduct_judge::{Baseline, Capacity, Flow, Load, Scenario, Score, Summary, Uplink, linux_bbr};
use aqueduct_testkit::{cases, tier};

use crate::sim::congestion::harness::{mbit, ms, secs};

fn path(rate: u64, rtt_ms: u64, queue: u64) -> Scenario {
    Scenario {
        seed: 0,
        label: String::new(),
        bottleneck: Bottleneck::new().rate_bits(mbit(rate)).queue_bytes(queue),
        capacity: Capacity::Rate(mbit(rate) as f64),
        rtt: ms(rtt_ms),
        loss: 0.0,
        links: [(); 2].map(|()| Link::new().delay(ms(rtt_ms) / 2).jitter(ms(rtt_ms) / 80)),
        fade: None,
        uplink: None,
        flows: vec![Flow::default()],
        load: Load::Bulk {
            count: 1,
            warm_up: secs(5),
            measured: secs(25),
        },
    }
}

/// Lets the scored flow join `count` competitors.
fn beside(mut scenario: Scenario, count: usize, rival: Congestion) -> Scenario {
    scenario.flows = vec![
        Flow {
            rival: Some(rival),
            after: ms(3)
        };
        count
    ];
    scenario.flows.push(Flow {
        rival: None,
        after: secs(6),
    });
    scenario
}

/// Runs several seeds, and returns a function that gives the mean of a measure.
fn means(scenario: Scenario) -> impl Fn(fn(&Score) -> f64) -> f64 {
    means_of(tier(12, 32), scenario)
}

fn means_of(count: u64, scenario: Scenario) -> impl Fn(fn(&Score) -> f64) -> f64 {
    let run = |seed| {
        let score = Scenario {
            seed,
            ..scenario.clone()
        }
        .run(&Congestion::Auto);
        println!("seed {seed}: {score:.3?}");
        score
    };
    let scores: Vec<_> = seeds(10_000, count).map(run).collect();
    move |measure| Summary::of_gain(scores.iter().map(measure)).mean
}

#[test]
fn acks_are_a_small_share_of_a_steady_transfer() {
    for (rate, rtt, share) in cases([
        (1, 1, 0.025),
        (1, 40, 0.025),
        (1, 300, 0.025),
        (10, 40, 0.01),
    ]) {
        let mean = means(path(rate, rtt, 500_000));
        assert!(mean(|it| it.acks) < share && mean(|it| it.goodput) > 0.95);
    }
}

#[test]
fn narrow_uplink_does_not_slow_downloads() {
    let uplink = Some(Uplink {
        rate: 270e3,
        queue: ms(500),
        upload: None,
    });
    let mean = means(
        Scenario {
            uplink,
            ..path(8, 30, 100_000)
        }
        .with_streams(6),
    );
    assert!(mean(|it| it.goodput) > 0.95);
}

#[test]
fn download_does_not_yield_to_the_queue_of_an_upload() {
    let uplink = Some(Uplink {
        rate: 1e6,
        queue: ms(500),
        upload: Some(Flow::default()),
    });
    let mean = means(Scenario {
        uplink,
        ..path(8, 40, 200_000)
    });
    assert!(mean(|it| it.goodput) > 0.8 && mean(|it| it.neighbors) > 0.8);
}

#[test]
#[ignore = "runs in the full tier"]
fn deep_queue_is_shared_with_linux_bbr() {
    let mut scenario = beside(path(6, 40, 300_000), 1, linux_bbr());
    // The competitor enters ProbeRTT only every 10 s.
    scenario.load = Load::Bulk {
        count: 1,
        warm_up: secs(5),
        measured: secs(50),
    };
    let mean = means(scenario);
    assert!(mean(|it| it.goodput) > 0.9 && mean(|it| it.neighbors) > 0.8);
}

#[test]
fn small_windows_back_off_from_a_full_queue() {
    let mean = means(beside(path(2, 90, 56_000), 1, linux_bbr()).with_streams(8));
    assert!(mean(|it| it.waste) < 0.22 && mean(|it| it.goodput) > 0.6);
}

/// The flow never sees the queue empty, and its Startup grows by displacing the others.
#[test]
fn flow_that_joins_a_full_queue_does_not_take_its_loss_for_random() {
    let scenario = beside(path(8, 100, 60_000), 8, Congestion::Cubic);
    for seed in seeds(1, tier(8, 32)) {
        let scenario = Scenario {
            seed,
            ..scenario.clone()
        };
        let share = scenario.run(&Congestion::Auto).goodput / 9.0;
        assert!((0.04..0.45).contains(&share), "seed {seed}: {share}");
    }
}

/// No queue seems to stand, because this one holds only 6 ms.
#[test]
fn flow_that_joins_a_very_short_queue_does_not_take_its_loss_for_random() {
    let scenario = beside(path(6, 120, 4_500), 6, Congestion::Cubic);
    assert!(means_of(tier(8, 32), scenario)(|it| it.goodput) < 3.0);
}

#[test]
fn judge_counts_failed_connects_and_does_not_wait_for_their_data() {
    let mut scenario = path(8, 40, 100_000);
    scenario.load = Load::Transfers {
        count: 40,
        bytes: 1,
    };
    scenario.links[0] = scenario.links[0].clone().loss(Loss::random(1.0));
    let score = scenario.run(&Congestion::Auto);
    assert_eq!(score.failed_connects, 40);
    assert!(score.time < Some(200.0 / 0.06), "{score:?}");
}

#[test]
fn judge_lists_the_paths_that_have_lost_most_since_a_saved_baseline() {
    let scenario = path(1, 40, 20_000);
    let score = scenario.run(&Congestion::Auto);
    let baseline = |change: fn(u64, &mut Score)| {
        let mut baseline = Baseline::default();
        for seed in 0..20 {
            let (mut scenario, mut score) = (scenario.clone(), score);
            (scenario.seed, score.goodput) = (seed, 3.0);
            change(seed, &mut score);
            baseline.insert(&scenario, &score);
        }
        baseline
    };
    let saved: Baseline = baseline(|_, _| ()).to_string().parse().unwrap();
    assert_eq!(baseline(|_, _| ()).worst_tenth(&saved), Ok(vec![]));
    let later = baseline(|seed, score| match seed {
        3 => score.goodput = 0.9,
        7 => score.neighbors = 0.2,
        9 => score.goodput = 0.5,
        // This only gives up more than a fair share.
        _ => score.goodput = 1.0,
    });
    let worst = later.worst_tenth(&saved).unwrap();
    let listed = Vec::from_iter(worst.iter().map(|it| (it.path.trim(), it.measure)));
    assert_eq!(listed, [("seed 7,", "neighbors"), ("seed 9,", "goodput")]);
    assert!(later.worst_tenth(&Baseline::default()).is_err());
    assert!("1\t1\tseed 0".parse::<Baseline>().is_err());
}

/// The queue of CoDel is less than an eighth of this RTT. A flow that ignores its drops takes five
/// times its share.
#[test]
fn drops_of_codel_on_a_long_path_are_not_taken_for_random_loss() {
    let mut scenario = beside(path(7, 110, 200_000), 6, Congestion::Cubic);
    scenario.bottleneck = scenario.bottleneck.codel();
    assert!(means(scenario)(|it| it.goodput) < 4.0);
}

#[test]
fn drops_of_codel_are_not_taken_for_random_loss() {
    let mut scenario = beside(path(5, 40, 200_000), 4, Congestion::Cubic).with_streams(4);
    scenario.bottleneck = scenario.bottleneck.codel();
    assert!(means(scenario)(|it| it.neighbors) > 0.6);
}

#[test]
fn policer_is_taken_neither_for_random_loss_nor_for_a_small_mtu() {
    let bottleneck = Bottleneck::new()
        .rate_bits(mbit(20))
        .policer(mbit(1), 155_000);
    // About one run in a hundred ends with a small MTU.
    let mean = means_of(
        tier(27, 80),
        Scenario {
            bottleneck,
            ..path(1, 50, 0)
        }
        .with_streams(4),
    );
    assert!(mean(|it| it.waste) < 0.52 && mean(|it| it.mtu.into()) > 1_150.0);
}

#[test]
fn short_path_gets_the_queue_bound() {
    let mean = means(path(10, 1, 750_000));
    assert!(mean(|it| it.delay.as_secs_f64()) < 0.06 && mean(|it| it.goodput) > 0.95);
}

#[test]
fn neither_a_slow_handshake_nor_a_pause_keeps_cubic_from_a_data_center() {
    let mut sim = Sim::new(seed(1));
    let [client, server] = ["client", "server"].map(|name| sim.add_host(name));
    let delays = (0..1_000).map(|it| if it == 0 { ms(3) } else { ms(1) / 10 });
    let link = Link::new().rate_bits(mbit(300)).queue_bytes(100_000);
    sim.link(client, server, link.recorded_delays(ms(15), delays));
    sim.listen(server, Config::new(), Transfer::sink);
    let key = sim.connect(client, server, Config::new(), Transfer::send(1 << 30));
    let name_after = |sim: &mut Sim, time| {
        sim.run_for(time);
        sim.info(key).expect("an open connection").congestion
    };
    assert_eq!(name_after(&mut sim, ms(14)), "BBR");
    assert_eq!(name_after(&mut sim, ms(200)), "CUBIC");
    sim.hold(server, client, ms(300));
    assert_eq!(name_after(&mut sim, ms(400)), "CUBIC");
}

/// Packets that wait for an ACK, or for a window update, leave a part of the window unused.
#[test]
fn sparse_acks_do_not_waste_a_small_receive_window() {
    for (window, least) in [(4_096, 0.6), (6_000, 0.8), (16_384, 0.85), (65_536, 0.88)] {
        let mut sim = Sim::new(seed(1));
        let (client, server) = (sim.add_host("client"), sim.add_host("server"));
        let link = Link::new().delay(ms(50)).rate_bits(mbit(32));
        sim.link(client, server, link.queue_bytes(100_000));
        sim.listen(
            server,
            Config::new().with_receive_window(window),
            Transfer::sink,
        );
        let upload = sim.connect(client, server, Config::new(), Transfer::send(1 << 40));
        sim.run_for(secs(20));
        let per_rtt = sim.report(sim.peer(upload).unwrap()).read / 200;
        assert!(
            per_rtt as f64 > least * f64::from(window),
            "{per_rtt} of {window} bytes"
        );
    }
}
