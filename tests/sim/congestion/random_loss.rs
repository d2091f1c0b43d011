//! The default controller distinguishes random loss from congestion.

use aqueduct::congestion::Congestion;
use aqueduct::sim::{Bottleneck, Loss};
use aqueduct_testkit::{cases, expect_speed, tier};

use crate::sim::congestion::harness::{FlowPlan, Testbed, drop_tail, mbit, ms, secs};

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

#[test]
fn default_controller_keeps_high_goodput_on_lossy_low_rtt_path() {
    let got = goodput(queue(200, 100_000), 1, Loss::random(0.02), 0, 1);
    assert!(got >= 180.0, "{got}");
}

/// Returns the percentage of packets that these flows lose. The RTT and the jitter are in ms.
fn lost(
    congestion: &Congestion,
    bottleneck: &Bottleneck,
    (rtt, jitter): (u64, u64),
    flows: usize,
) -> f64 {
    let plan = FlowPlan::new(congestion.clone(), ms(rtt));
    lost_by(1, &plan, bottleneck, jitter, flows)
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
        let fixed = if rtt < 2 {
            Congestion::Cubic
        } else {
            Congestion::Bbr
        };
        let [fixed, auto] =
            [fixed, Congestion::Auto].map(|it| lost(&it, &bottleneck, (rtt, 0), flows));
        assert!(
            auto <= fixed + 2.0,
            "{flows} flows, {bottleneck:?}: {auto} against {fixed}"
        );
    }
}

/// Jitter must not pass for a queue that drains, which would make every drop look random. BBR
/// without the measurement keeps less in flight under jitter, so it loses a little less.
#[test]
fn jitter_does_not_excuse_congestion_loss() {
    let paths = [
        (queue(100, 500_000).policer(mbit(10), 20_000), 2),
        (queue(100, 500_000).policer(mbit(20), 100_000), 8),
        (drop_tail(mbit(20), ms(40), 0.1), 8),
        (drop_tail(mbit(30), ms(40), 0.25), 16),
    ];
    for (bottleneck, flows) in cases(paths) {
        let [fixed, auto] =
            [Congestion::Bbr, Congestion::Auto].map(|it| lost(&it, &bottleneck, (40, 10), flows));
        println!("{flows} flows, {bottleneck:?}: {auto:.1} against {fixed:.1}");
        assert!(auto <= fixed + 4.0, "{flows} flows");
    }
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
        let [fixed, auto] = [Congestion::Bbr, Congestion::Auto].map(|congestion| {
            let plan = FlowPlan::new(congestion, ms(40)).loss_back(Loss::random(0.1));
            (0..40)
                .map(|seed| lost_by(seed, &plan, &bottleneck, 0, 4))
                .sum::<f64>()
                / 40.0
        });
        println!("{bottleneck:?}: {auto:.1} against {fixed:.1}");
        assert!(auto <= fixed + 6.0, "{bottleneck:?}");
    }
}
