//! The default controller bounds its own queue, and does not yield to the queue of others. The
//! model of Linux's BBR has no such bound, so it is the control.

use aqueduct::Config;
use aqueduct::protocol::congestion::Congestion;
use aqueduct::sim::apps::Transfer;
use aqueduct::sim::{Bottleneck, Link, Sim, seeds};
use aqueduct_judge::{Capacity, Flow, Kind, Load, Scenario, Score, Summary, linux_bbr};
use aqueduct_testkit::{expect_speed, tier};

use crate::sim::congestion::harness::{mbit, ms, secs};

/// Runs the scenarios of a range of seeds with the default controller, and with Linux's BBR.
fn compare(count: u64, draw: impl Fn(u64) -> Scenario) -> [Vec<Score>; 2] {
    [Congestion::Auto, linux_bbr()].map(|controller| {
        let run = |seed| {
            let score = draw(seed).run(&controller);
            println!("seed {seed}, {controller:?}: {score:.3?}");
            score
        };
        seeds(10_000, tier(count, count * 8)).map(run).collect()
    })
}

/// Returns the geometric mean of the default controller's measure over that of Linux's BBR.
fn ratio([ours, bbr]: &[Vec<Score>; 2], measure: fn(&Score) -> f64) -> f64 {
    let logs = ours
        .iter()
        .zip(bbr)
        .map(|(a, b)| (measure(a) / measure(b)).ln());
    let ratio = Summary::of_gain(logs).mean.exp();
    println!("ratio {ratio:.3}");
    ratio
}

/// Returns a constant link of 4 Mbit/s and 30 ms, whose queue holds a second.
fn deep_queue(seed: u64) -> Scenario {
    Scenario {
        seed,
        label: String::new(),
        bottleneck: Bottleneck::new().rate_bits(mbit(4)).queue_bytes(500_000),
        capacity: Capacity::Rate(4e6),
        rtt: ms(30),
        loss: 0.0,
        links: [(); 2].map(|()| Link::new().delay(ms(15))),
        fade: None,
        uplink: None,
        flows: vec![Flow::default()],
        load: Load::Bulk {
            count: 1,
            warm_up: secs(5),
            measured: secs(20),
        },
    }
}

#[test]
fn radio_links_have_less_delay_at_the_same_goodput() {
    let scores = compare(8, |seed| Kind::Radio.draw(seed));
    assert!(ratio(&scores, |it| it.delay.as_secs_f64()) < 0.8);
    assert!(ratio(&scores, |it| it.goodput) > 0.92);
}

/// On these links, the rate keeps falling during a drain. If that lifts the bound, they queue for
/// over half a second.
#[test]
fn falling_rate_is_not_taken_for_a_competitor() {
    let delays = [10_006, 10_018, 10_019, 10_027, 10_036].map(|seed| {
        let score = Kind::Radio.draw(seed).run(&Congestion::Auto);
        println!("seed {seed}: {score:.3?}");
        score.delay.as_secs_f64()
    });
    assert!(Summary::of_gain(delays.into_iter()).mean < 0.4);
}

/// Startup overflows these queues of a little over one BDP, and the flow then drains them.
#[test]
fn drain_on_a_constant_link_causes_no_second_overflow() {
    for queue in [90_000, 96_000, 103_000] {
        let mut sim = Sim::new(aqueduct::sim::seed(65));
        let (client, server) = (sim.add_host("client"), sim.add_host("server"));
        let link = Link::new().delay(ms(175)).rate_bits(mbit(2));
        sim.link(client, server, link.queue_bytes(queue));
        sim.listen(server, Config::new(), Transfer::sink);
        let upload = sim.connect(client, server, Config::new(), Transfer::send(1 << 40));
        let [early, all] = [9, 22].map(|rounds| {
            sim.run_for(ms(350) * rounds);
            sim.info(upload).unwrap().packets_lost
        });
        assert!(early > 0 && all < early + 20, "{early}, then {all} lost");
    }
}

/// Single runs vary widely, so it takes many seeds to tell a lifted bound from a permanent one.
#[test]
#[ignore = "runs in the full tier"]
fn bound_is_lifted_while_cubic_holds_the_queue() {
    let share = |seed| {
        let mut scenario = deep_queue(seed);
        scenario.bottleneck = scenario.bottleneck.queue_bytes(100_000);
        let flow = |rival| Flow {
            rival,
            after: secs(2) + ms(seed % 32 * 100),
        };
        scenario.flows = vec![flow(None), flow(Some(Congestion::Cubic))];
        scenario.flows.rotate_left(seed as usize % 2);
        scenario.run(&Congestion::Auto).goodput / 2.0
    };
    let shares = Summary::of_gain(seeds(10_000, 256).map(share));
    assert!((0.29..0.65).contains(&shares.mean), "{shares:?}");
}

#[test]
fn longer_route_is_not_taken_for_a_queue() {
    let scores = compare(3, |seed| {
        let mut scenario = deep_queue(seed);
        let every = secs(7) + ms(seed % 8 * 700);
        scenario.links[0] = Link::new().recorded_delays(every, [15, 150, 150, 150].map(ms));
        scenario
    });
    let ours = Vec::from_iter(scores[0].iter().map(|it| it.goodput));
    let mean = Summary::of_gain(ours.iter().copied()).mean;
    let gain = ratio(&scores, |it| it.goodput);
    let is_met = ours.iter().all(|it| *it > 0.8) && mean > 0.85 && gain > 1.1;
    expect_speed(
        is_met,
        format!("{ours:.3?} of the link, {gain:.2} times BBR"),
    );
}

#[test]
fn batches_of_acks_are_not_taken_for_a_queue() {
    let goodput = |seed| {
        let mut scenario = deep_queue(seed);
        let slots = [ms(120 + seed % 8 * 20); 20];
        scenario.links[1] = Link::new().delay(ms(15)).recorded_capacity(slots);
        scenario.run(&Congestion::Auto).goodput
    };
    let goodputs = Summary::of_gain(seeds(10_000, tier(3, 24)).map(goodput));
    assert!(goodputs.mean > 0.9, "{goodputs:?}");
}

/// Returns the mean of a measure for eight streams to one peer, which can share a pacer.
fn mean_of_eight(count: u64, draw: fn(u64) -> Scenario, measure: fn(&Score) -> f64) -> f64 {
    let run = |seed| {
        let score = draw(seed).with_streams(8).run(&Congestion::Auto);
        println!("seed {seed}: {score:.3?}");
        measure(&score)
    };
    Summary::of_gain(seeds(10_000, tier(count, count * 8)).map(run)).mean
}

/// The queue holds a second. In about one run of seven, the streams take each other for competitors
/// and fill it, so the mean needs many seeds.
#[test]
fn parallel_streams_do_not_fill_a_deep_queue() {
    assert!(mean_of_eight(24, deep_queue, |it| it.delay.as_secs_f64()) < 0.7);
}

#[test]
fn batches_of_acks_are_not_taken_for_an_overload() {
    let draw = |seed| {
        let mut scenario = deep_queue(seed);
        scenario.bottleneck = Bottleneck::new().rate_bits(mbit(12)).queue_bytes(3_000_000);
        scenario.capacity = Capacity::Rate(12e6);
        let slots = [ms(160 + seed % 8 * 10); 10];
        scenario.links[1] = Link::new().delay(ms(15)).recorded_capacity(slots);
        scenario
    };
    assert!(mean_of_eight(4, draw, |it| it.goodput) > 0.9);
}

#[test]
fn recorded_bottleneck_carries_its_capacity_and_no_more() {
    let slots = [1, 2, 2, 12].map(ms);
    let mut scenario = deep_queue(aqueduct::sim::seed(1));
    scenario.bottleneck = Bottleneck::new()
        .queue_bytes(50_000)
        .recorded_capacity(slots);
    let score = scenario.run(&Congestion::Cubic);
    assert!((0.97..1.01).contains(&score.goodput), "{score:?}");
    assert!((ms(80)..ms(115)).contains(&score.delay), "{score:?}");
}
