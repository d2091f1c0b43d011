//! The default controller distinguishes random loss from congestion.

use aqueduct::Config;
use aqueduct::protocol::congestion::Congestion;
use aqueduct::sim::apps::Responder;
use aqueduct::sim::{Bottleneck, Io, Link, Loss, seeds};
use aqueduct_testkit::{cases, expect_speed, tier};

use crate::sim::congestion::harness::{FlowPlan, Testbed, drop_tail, mbit, ms, secs};
use crate::sim::congestion::long_paths::Path;

fn queue(megabits: u64, bytes: u64) -> Bottleneck {
    Bottleneck::new()
        .rate_bits(mbit(megabits))
        .queue_bytes(bytes)
}

/// Runs one flow with `loss` in both directions, and returns its goodput in Mbit/s.
fn goodput(bottleneck: Bottleneck, rtt: u64, loss: Loss, jitter: u64, seconds: u64) -> f64 {
    let mut testbed = Testbed::new(1, bottleneck);
    let flow = testbed.start(
        FlowPlan::new(Congestion::Auto, ms(rtt))
            .loss(loss.clone())
            .loss_back(loss),
    );
    testbed.change_links(flow, |link| link.jitter(ms(jitter)));
    testbed.run_for(secs(3));
    let mark = testbed.mark();
    testbed.run_for(secs(seconds));
    testbed.goodput(flow, &mark) / 1e6
}

#[test]
fn random_loss_barely_reduces_goodput() {
    let paths = [
        (10, 20, 2.0, 0.1),
        (100, 40, 1.0, 0.05),
        (100, 40, 1.0, 0.1),
        (50, 40, 0.25, 0.05),
        (20, 200, 1.0, 0.05),
    ];
    for (rate, rtt, bdps, loss) in cases(paths) {
        let got = goodput(
            drop_tail(mbit(rate), ms(rtt), bdps),
            rtt,
            Loss::random(loss),
            0,
            17,
        );
        assert!(
            got >= 0.9 * rate as f64 * (1.0 - loss),
            "{rate} Mbit/s, {rtt} ms, {loss}: {got}"
        );
    }
}

#[test]
fn burst_loss_with_jitter_is_not_treated_as_congestion() {
    let got = goodput(queue(50, 250_000), 20, Loss::bursts(0.02, 5.0), 10, 17);
    assert!(got >= 41.0, "{got}");
}

/// No ACKs are lost, and the RTT never returns to its minimum.
#[test]
fn jitter_does_not_hide_that_data_is_lost_at_an_empty_queue() {
    let goodput = |seed| {
        let mut testbed = Testbed::new(seed, queue(50, 250_000));
        let flow = testbed.start(FlowPlan::new(Congestion::Auto, ms(20)));
        testbed.change_links(flow, |link| link.jitter(ms(10)));
        // A burst could take all SYNs of the first seconds.
        while testbed.info(flow).srtt.is_none() {
            testbed.run_for(ms(1));
        }
        testbed.change_forward_link(flow, |link| link.loss(Loss::bursts(0.02, 5.0)));
        testbed.run_for(secs(3));
        let mark = testbed.mark();
        testbed.run_for(secs(4));
        testbed.goodput(flow, &mark) / 1e6
    };
    let all = Vec::from_iter((1..=tier(16, 256)).map(goodput));
    let mean = all.iter().sum::<f64>() / all.len() as f64;
    expect_speed(
        mean >= 47.0,
        format!("a mean of {mean:.1} Mbit/s: {all:.1?}"),
    );
}

/// Returns the goodput in Mbit/s while 10 Mbit/s lose this much of the data, and the round trips that
/// the flow needs to fill the link once the loss has ended.
fn goodput_and_recovery(seed: u64, loss: f64) -> (f64, usize) {
    let mut testbed = Testbed::new(seed, queue(10, 150_000));
    let flow = testbed.start(FlowPlan::new(Congestion::Auto, ms(80)));
    testbed.change_links(flow, |link| link.jitter(ms(3)));
    testbed.run_for(secs(5) + ms(seed % 16 * 130));
    let mut run = |loss, time| {
        testbed.change_forward_link(flow, |it| it.loss(Loss::random(loss)).lose_after_queue());
        let mark = testbed.mark();
        testbed.run_for(time);
        testbed.goodput(flow, &mark) / 1e6
    };
    run(loss, secs(20));
    let goodput = run(loss, secs(20));
    let slow = (0..200).take_while(|_| run(0.0, ms(160)) < 8.0);
    (goodput, 2 * slow.count())
}

#[test]
fn link_that_starts_to_lose_40_percent_stays_full() {
    let runs = Vec::from_iter(seeds(1, tier(5, 24)).map(|seed| goodput_and_recovery(seed, 0.4)));
    let full = runs.iter().filter(|it| it.0 > 5.0 && it.1 < 8).count();
    assert!(runs.iter().all(|it| it.0 > 0.04), "from seed 1: {runs:?}");
    expect_speed(
        10 * full >= 9 * runs.len(),
        format!("from seed 1: {runs:?}"),
    );
}

/// So much loss counts as a policer's, so the rate falls to a packet per second.
#[test]
fn link_fills_again_soon_after_70_percent_loss() {
    for seed in seeds(1, tier(4, 16)) {
        let (goodput, rounds) = goodput_and_recovery(seed, 0.7);
        assert!(
            goodput > 0.002 && rounds < 150,
            "seed {seed}: {goodput}, {rounds}"
        );
    }
}

/// Returns the goodput of these flows as a share of a policer's rate, and the share of their packets
/// that is lost.
fn through_narrow_policer(seed: u64, kilobits: u64, flows: usize) -> (f64, f64) {
    let mut testbed = Testbed::new(seed, queue(20, 250_000).policer(kilobits * 1_000, 30_000));
    let flows = Vec::from_iter((0..flows).map(|_| {
        let flow = testbed.start(FlowPlan::new(Congestion::Auto, ms(50)));
        testbed.run_for(ms(100));
        flow
    }));
    testbed.run_for(secs(10));
    let mark = testbed.mark();
    testbed.run_for(secs(60));
    let goodput: f64 = flows.iter().map(|it| testbed.goodput(*it, &mark)).sum();
    let counts = flows.iter().map(|it| testbed.info(*it));
    let (lost, sent) = counts.fold((0, 0), |sum, it| {
        (sum.0 + it.packets_lost, sum.1 + it.packets_sent)
    });
    (goodput / (kilobits as f64 * 1e3), lost as f64 / sent as f64)
}

#[test]
fn narrow_policer_does_not_stall_the_stream() {
    for seed in seeds(1, tier(16, 64)) {
        let (share, _) = through_narrow_policer(seed, 64, 1);
        assert!(share > 0.5, "seed {seed}: {share}");
    }
}

#[test]
fn flows_through_a_narrow_policer_back_off() {
    let runs = Vec::from_iter((1..=12).map(|seed| through_narrow_policer(seed, 128, 6)));
    let lost = runs.iter().map(|it| it.1).sum::<f64>() / runs.len() as f64;
    assert!(lost < 0.75, "from seed 1: {runs:.2?}");
}

#[test]
fn jitter_on_a_near_link_is_not_taken_for_a_competitor() {
    let got = goodput(queue(8, 15_000), 6, Loss::random(0.0), 10, 20);
    assert!(got >= 7.0, "{got}");
}

#[test]
fn default_controller_keeps_high_goodput_on_lossy_low_rtt_path() {
    let got = goodput(queue(200, 100_000), 1, Loss::random(0.02), 0, 1);
    assert!(got >= 180.0, "{got}");
}

/// Returns the mean percentage of packets that these flows lose. The RTT and the jitter are in ms.
fn lost(bottleneck: &Bottleneck, (rtt, jitter): (u64, u64), flows: usize) -> f64 {
    let plan = FlowPlan::new(Congestion::Auto, ms(rtt));
    let count = tier(1, 8);
    let all = (1..=count).map(|seed| lost_by(seed, &plan, bottleneck, jitter, flows));
    all.sum::<f64>() / count as f64
}

fn lost_by(seed: u64, plan: &FlowPlan, bottleneck: &Bottleneck, jitter: u64, flows: usize) -> f64 {
    let mut testbed = Testbed::new(seed, bottleneck.clone());
    for _ in 0..flows {
        let flow = testbed.start(plan.clone());
        testbed.change_links(flow, |link| link.jitter(ms(jitter)));
        testbed.run_for(ms(7));
    }
    testbed.run_for(plan.rtt * 750);
    let infos = || (0..flows).map(|flow| testbed.info(flow));
    let lost: u64 = infos().map(|it| it.packets_lost).sum();
    100.0 * lost as f64 / infos().map(|it| it.packets_sent).sum::<u64>() as f64
}

/// CUBIC takes all loss for congestion. From an RTT of 2 ms, the probes of BBR lose a little more.
#[test]
fn queue_overflow_and_policer_drops_count_as_congestion() {
    let paths = [
        (queue(100, 500_000).policer(mbit(20), 100_000), 40, 8),
        (queue(200, 20_000), 1, 8),
        (queue(200, 20_000), 1, 32),
        (queue(200, 10_000), 1, 4),
        (drop_tail(mbit(30), ms(40), 0.05), 40, 8),
        (drop_tail(mbit(30), ms(40), 0.25), 40, 16),
        (drop_tail(mbit(30), ms(40), 1.0), 40, 8),
    ];
    for (bottleneck, rtt, flows) in cases(paths) {
        let [cubic, auto] = [Congestion::Cubic, Congestion::Auto]
            .map(|it| lost_by(1, &FlowPlan::new(it, ms(rtt)), &bottleneck, 0, flows));
        println!("{flows} flows, {rtt} ms: {auto:.1} against {cubic:.1}");
        let margin = if rtt < 2 { 2.0 } else { 6.0 };
        assert!(auto <= cubic + margin, "{flows} flows, {bottleneck:?}");
    }
}

/// Jitter must not pass for a queue that drains, which would make every drop look random.
#[test]
fn jitter_does_not_excuse_congestion_loss() {
    let paths = [
        (queue(100, 500_000).policer(mbit(10), 20_000), 2),
        (queue(100, 500_000).policer(mbit(20), 100_000), 8),
        (drop_tail(mbit(20), ms(40), 0.1), 8),
        (drop_tail(mbit(30), ms(40), 0.25), 16),
    ];
    for (bottleneck, flows) in cases(paths) {
        let [without, with] = [0, 10].map(|jitter| lost(&bottleneck, (40, jitter), flows));
        println!("{flows} flows, {bottleneck:?}: {with:.1} against {without:.1}");
        assert!(with <= without + 4.0, "{flows} flows");
    }
}

/// The bucket fills between the responses, and each begins by building a queue behind it.
#[test]
fn policer_that_lets_a_queue_build_is_not_taken_for_heavier_random_loss() {
    let sent = Vec::from_iter(seeds(1, 4).map(|seed| {
        let policed = queue(20, 125_000).policer(mbit(2), 200_000);
        let link = Link::new().delay(ms(25)).mtu(1_472);
        let mut path = Path::new(seed, link.clone());
        let policed = link.through(path.sim.add_bottleneck(policed));
        path.sim.link_one_way(path.server, path.client, policed);
        (path.sim).listen(path.server, Config::new(), || Responder::new(1, 300_000));
        let sink = |io: &mut Io<'_>| while let Ok(1..) = io.read(&mut [0; 4_096]) {};
        let key = path.start(Config::new(), sink);
        for count in 1..=24 {
            path.sim.run_for(secs(1));
            path.sim.with(key, |io| io.write(&[0]));
            assert!((path.sim).run_until(secs(60), |it| it.report(key).read == count * 300_000));
        }
        path.sim.link_stats(path.server, path.client).entered_bytes as f64 / 7.2e6
    }));
    assert!(
        sent.iter().sum::<f64>() / 4.0 < 2.3,
        "from seed 1: {sent:?}"
    );
}

/// The ACKs are lost for another reason than the data, which a policer or a full queue drops.
#[test]
#[ignore = "runs in the full tier"]
fn lost_acks_do_not_excuse_congestion_loss() {
    let paths = [
        queue(100, 500_000).policer(mbit(10), 100_000),
        drop_tail(mbit(15), ms(40), 0.1),
    ];
    for bottleneck in paths {
        let [without, with] = [0.0, 0.1].map(|loss| {
            let plan = FlowPlan::new(Congestion::Auto, ms(40)).loss_back(Loss::random(loss));
            (0..40)
                .map(|seed| lost_by(seed, &plan, &bottleneck, 0, 4))
                .sum::<f64>()
                / 40.0
        });
        println!("{bottleneck:?}: {with:.1} against {without:.1}");
        assert!(with <= without + 6.0, "{bottleneck:?}");
    }
}
