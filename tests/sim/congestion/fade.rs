//! The default controller during and after a fade: seconds of heavy loss on a link that otherwise
//! loses a little.

use std::time::Duration;

use aqueduct::protocol::congestion::Congestion;
use aqueduct::sim::{Bottleneck, Loss, seeds};
use aqueduct_judge::{Kind, Score, Summary};
use aqueduct_testkit::{expect_speed, tier};

use crate::sim::congestion::harness::{FlowPlan, Testbed, drop_tail, mbit, ms, secs};

const RATE: u64 = mbit(5);
const RTT: Duration = ms(60);
const USUAL_LOSS: f64 = 0.03;

/// One flow on a link whose loss the test changes.
struct Scene {
    testbed: Testbed,
    loses_acks: bool,
}

impl Scene {
    /// Starts the flow, and runs it for a time that depends on the seed.
    fn new(seed: u64, bottleneck: Bottleneck, jitter: Duration, loses_acks: bool) -> Self {
        println!("seed {seed}, jitter {jitter:?}, loses ACKs: {loses_acks}");
        let mut testbed = Testbed::new(seed, bottleneck);
        testbed.start(FlowPlan::new(Congestion::Auto, RTT));
        testbed.change_links(0, |link| link.jitter(jitter));
        let mut scene = Scene {
            testbed,
            loses_acks,
        };
        scene.run(USUAL_LOSS, secs(4) + ms(seed % 16 * 130));
        scene
    }

    fn with_queue(seed: u64, jitter: Duration, loses_acks: bool) -> Self {
        let mut scene = Scene::new(seed, drop_tail(RATE, RTT, 2.0), jitter, loses_acks);
        scene.testbed.change_links(0, |it| it.lose_after_queue());
        scene
    }

    /// Runs with this much loss, and returns the goodput as a share of what the link then allows.
    fn run(&mut self, loss: f64, time: Duration) -> f64 {
        match self.loses_acks {
            true => (self.testbed).change_links(0, |it| it.loss(Loss::random(loss))),
            false => (self.testbed).change_forward_link(0, |it| it.loss(Loss::random(loss))),
        }
        let mark = self.testbed.mark();
        self.testbed.run_for(time);
        self.testbed.goodput(0, &mark) / RATE as f64 / (1.0 - loss)
    }
}

/// Requires that every share reaches `least`, and that three in four reach `usual`.
fn expect_shares(shares: &[f64], least: f64, usual: f64) {
    assert!(shares.iter().all(|it| *it > least), "{shares:.2?}");
    let reached = shares.iter().filter(|it| **it > usual).count();
    expect_speed(4 * reached >= 3 * shares.len(), format!("{shares:.2?}"));
}

#[test]
fn rate_returns_within_seconds_of_a_fade() {
    for loss in [0.5, 0.7, 0.9] {
        let share = |seed| {
            let jitter = [ms(1), ms(15)][(seed / 2 % 2) as usize];
            let mut scene = Scene::with_queue(seed, jitter, seed % 2 == 0);
            scene.run(loss, secs(2 + seed % 3));
            scene.run(USUAL_LOSS, secs(2));
            scene.run(USUAL_LOSS, secs(3))
        };
        let shares = Vec::from_iter(seeds(1, tier(4, 48)).map(share));
        expect_shares(&shares, 0.2, 0.85);
    }
}

#[test]
fn rate_returns_after_each_of_several_fades() {
    let shares = seeds(1, tier(2, 16)).flat_map(|seed| {
        let mut scene = Scene::with_queue(seed, ms(1), false);
        [0.8, 0.55, 0.8, 0.7].map(|loss| {
            scene.run(loss, secs(3));
            scene.run(USUAL_LOSS, secs(2));
            scene.run(USUAL_LOSS, secs(3))
        })
    });
    expect_shares(&Vec::from_iter(shares), 0.2, 0.85);
}

#[test]
fn rate_does_not_collapse_during_a_fade() {
    for (loss, loses_acks) in [(0.55, false), (0.65, true)] {
        let share = |seed| {
            let mut scene = Scene::with_queue(seed, ms(1), loses_acks);
            scene.run(loss, secs(5));
            scene.run(loss, secs(10))
        };
        let shares = Vec::from_iter(seeds(1, tier(4, 32)).map(share));
        expect_shares(&shares, 0.0, 0.3);
    }
}

/// During the fade, the policer sees only the surviving packets, so the flow can send far above its rate.
/// With seed 20, the policer then drops as much as the fade did, and only the ACKs show the end.
#[test]
fn policer_behind_a_fade_is_respected_once_the_fade_ends() {
    for seed in seeds(17, tier(6, 32)) {
        let policer = Bottleneck::new().rate_bits(10 * RATE).policer(RATE, 30_000);
        let mut scene = Scene::new(seed, policer, ms(1), seed % 2 == 0);
        scene.run(0.5, secs(8));
        scene.run(0.0, secs(5));
        let before = scene.testbed.info(0);
        let share = scene.run(0.0, secs(8));
        let after = scene.testbed.info(0);
        let lost = (after.packets_lost - before.packets_lost) as f64
            / (after.packets_sent - before.packets_sent) as f64;
        assert!(share > 0.8 && lost < 0.1, "{share}, {lost} lost");
    }
}

fn summary(kind: Kind, measure: fn(&Score) -> f64) -> Summary {
    let score = |seed| {
        let scenario = kind.draw(seed);
        let score = scenario.run(&Congestion::Auto);
        println!("seed {seed}: {score:.2?} on {}", scenario.label);
        measure(&score)
    };
    Summary::of_gain(seeds(20_000, 60).map(score))
}

#[test]
#[ignore = "runs in the full tier"]
fn drawn_fades_and_heavy_loss_leave_few_paths_idle() {
    let fade = summary(Kind::Fade, |it| it.goodput);
    expect_speed(fade.worst > 0.6 && fade.tenth > 0.85, format!("{fade:?}"));
    let heavy = summary(Kind::HeavyLoss, |it| it.goodput);
    expect_speed(heavy.tenth > 0.2, format!("{heavy:?}"));
}
