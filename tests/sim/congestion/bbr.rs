//! BBR's link utilization, queuing delay, tolerance of loss, and fairness.

use std::time::Duration;

use aqueduct::config::Config;
use aqueduct::protocol::congestion::Congestion;
use aqueduct::sim::{Bottleneck, Loss};
use aqueduct_testkit::statistics::jain;
use aqueduct_testkit::{cases, tier};

use crate::sim::congestion::harness::{
    BulkSender, FlowPlan, Testbed, config, drop_tail, mbit, ms, secs,
};
use crate::sim::congestion::reference::reference_cubic;

/// The results of one flow during the measurement period.
#[derive(Clone, Copy, Debug)]
struct Outcome {
    /// The rate at the reader, in Mbit/s.
    goodput: f64,
    /// The utilization of the bottleneck, from 0 to 1.
    used: f64,
    /// The mean queuing delay.
    wait: Duration,
    /// The fraction of sent packets that was lost.
    lost: f64,
}

/// Runs a single flow with `config`. `warm_up` is the time before the measurement, and `measured`
/// is the length of the measurement.
fn single_flow_with(
    testbed: &mut Testbed,
    plan: FlowPlan,
    config: Config,
    (warm_up, measured): (Duration, Duration),
) -> Outcome {
    let flow = testbed.start_with(plan, config, BulkSender);
    testbed.run_for(warm_up);
    let mark = testbed.mark();
    let before = testbed.info(flow);
    testbed.run_for(measured);
    let after = testbed.info(flow);
    let lost = (after.packets_lost - before.packets_lost) as f64;
    let sent = (after.packets_sent - before.packets_sent) as f64;
    let outcome = Outcome {
        goodput: testbed.goodput(flow, &mark) / 1e6,
        used: testbed.meter().utilisation(),
        wait: testbed.meter().mean_delay(),
        lost: lost / sent,
    };
    println!("{outcome:?}");
    outcome
}

/// Runs a single flow, and measures it for 30 s after a warm-up of 10 s.
fn single_flow(testbed: &mut Testbed, plan: FlowPlan) -> Outcome {
    let config = config(plan.congestion.clone());
    single_flow_with(testbed, plan, config, (secs(10), secs(30)))
}

/// Measures a single flow on a path with random loss.
fn with_loss(congestion: Congestion, (rate, rtt): (u64, u64), loss: f64) -> Outcome {
    let mut testbed = Testbed::new(32, drop_tail(mbit(rate), ms(rtt), 1.0));
    println!("{congestion:?}, {rate} Mbit/s, {rtt} ms, loss {loss}:");
    let plan = FlowPlan::new(congestion, ms(rtt)).loss(Loss::random(loss));
    single_flow(&mut testbed, plan)
}

/// Paths for a single flow: the rate in Mbit/s, the RTT in ms, and the queue size in BDPs.
const STEADY: [(u64, u64, f64); 6] = [
    (10, 10, 4.0),
    (100, 40, 1.0),
    (100, 40, 5.0),
    (20, 200, 1.0),
    (2, 100, 2.0),
    (500, 10, 1.0),
];

/// Runs a single flow on each `STEADY` path. Returns pairs of the outcome and half the path's RTT.
fn steady(congestion: &Congestion) -> Vec<(Outcome, Duration)> {
    let outcome = |(rate, rtt, bdps)| {
        let mut testbed = Testbed::new(31, drop_tail(mbit(rate), ms(rtt), bdps));
        println!("{congestion:?}, {rate} Mbit/s, {rtt} ms, {bdps} BDP:");
        let got = single_flow(&mut testbed, FlowPlan::new(congestion.clone(), ms(rtt)));
        (got, ms(rtt) / 2)
    };
    cases(STEADY).map(outcome).collect()
}

/// This crate's BBR measures the minimum RTT without idling the link. It leaves only the 1% pacing
/// margin unused, and its bandwidth probes fill part of that margin.
#[test]
fn bbr_saturates_bottleneck_while_keeping_queueing_delay_low() {
    for (got, half) in steady(&Congestion::Bbr) {
        assert!((0.96..=0.995).contains(&got.used), "{got:?}");
        assert!(got.wait <= half, "{got:?}");
    }
}

#[test]
#[ignore = "runs in the full tier"]
fn one_percent_loss_barely_reduces_goodput() {
    let mut shares = Vec::new();
    for path in cases([(20, 200), (100, 30), (100, 40), (100, 100)]) {
        let lossless = with_loss(Congestion::Bbr, path, 0.0).goodput;
        for loss in cases([0.01_f64, 0.005, 0.001]) {
            let share = with_loss(Congestion::Bbr, path, loss).goodput / lossless;
            assert!(share >= 0.93 * (1.0 - loss), "{path:?} {loss}: {share}");
            shares.push(share / (1.0 - loss));
        }
    }
    let mean = shares.iter().sum::<f64>() / shares.len() as f64;
    assert!(mean >= 0.97, "{shares:?}");
}

#[test]
fn bbr_keeps_at_least_half_of_link_rate_under_loss() {
    for (path, loss, least) in cases([
        ((20, 200), 0.01, 16.0),
        ((100, 40), 0.001, 90.0),
        ((100, 40), 0.01, 88.0),
        ((100, 40), 0.05, 50.0),
    ]) {
        let got = with_loss(Congestion::Bbr, path, loss);
        assert!(got.goodput >= least, "{path:?} {loss}: {got:?}");
    }
}

/// Measures from the first packet on, without a warm-up, and with loss in both directions.
#[test]
fn startup_reaches_high_rate_despite_loss() {
    for seed in cases(44..50) {
        let mut testbed = Testbed::new(seed, drop_tail(mbit(100), ms(40), 1.0));
        let plan = FlowPlan::new(Congestion::Bbr, ms(40))
            .loss(Loss::random(0.05))
            .loss_back(Loss::random(0.05));
        println!("seed {seed}:");
        let got = single_flow_with(
            &mut testbed,
            plan,
            config(Congestion::Bbr),
            (ms(0), secs(20)),
        );
        assert!(got.goodput >= 50.0, "{seed}: {got:?}");
    }
}

#[test]
#[ignore = "runs in the full tier"]
fn raised_loss_tolerance_preserves_goodput_at_5_percent_loss() {
    // Tolerances are in thousandths. 50 equals the path's loss rate. 150 is the maximum setting,
    // which the benchmarks use.
    for tolerance in cases([50, 150]) {
        let mut testbed = Testbed::new(33, drop_tail(mbit(100), ms(40), 1.0));
        let plan = FlowPlan::new(Congestion::Bbr, ms(40)).loss(Loss::random(0.05));
        let config = config(Congestion::Bbr).with_loss_tolerance(tolerance);
        let got = single_flow_with(&mut testbed, plan, config, (secs(3), secs(20)));
        assert!(got.goodput >= 80.0, "{tolerance}: {got:?}");
    }
}

/// Samples the RTT that a concurrent ping would see, from the first packet on.
#[test]
fn bbr_keeps_delay_low_in_deep_queue() {
    let mut testbed = Testbed::new(34, drop_tail(mbit(100), ms(40), 5.0));
    let flow = testbed.start(FlowPlan::new(Congestion::Bbr, ms(40)));
    let mark = testbed.mark();
    let samples = testbed.series(flow, ms(1), secs(20));
    let mut rtts: Vec<f64> = samples
        .iter()
        .map(|snapshot| 40.0 + snapshot.queued as f64 * 8.0 / 100e3)
        .collect();
    rtts.sort_by(f64::total_cmp);
    let (p50, p95) = (rtts[rtts.len() / 2], rtts[rtts.len() * 95 / 100]);
    let used = testbed.meter().utilisation();
    let goodput = testbed.goodput(flow, &mark) / 1e6;
    println!("p50 {p50:.1} ms, p95 {p95:.1} ms, used {used:.3}, {goodput:.1} Mbit/s");
    assert!(p50 <= 50.0 && p95 <= 65.0, "{p50} {p95}");
    assert!(used >= 0.93, "{used}");
}

#[test]
fn flows_with_equal_rtts_share_fairly() {
    for (n, per_flow) in cases([(2, 4), (2, 10), (4, 5), (16, 4)]) {
        let mut testbed = Testbed::new(35, drop_tail(mbit(n * per_flow), ms(40), 1.0));
        for _ in 0..n {
            testbed.start(FlowPlan::new(Congestion::Bbr, ms(40)));
            testbed.run_for(ms(137));
        }
        testbed.run_for(secs(60));
        let mark = testbed.mark();
        testbed.run_for(secs(60));
        let index = jain(&testbed.goodputs(&mark));
        let used = testbed.meter().utilisation();
        println!("{n} flows: Jain {index:.3}, used {used:.3}");
        assert!(index >= 0.9, "{n} flows: {index}");
        assert!(used >= 0.93, "{n} flows: {used}");
    }
}

#[test]
#[ignore = "runs in the full tier"]
fn flows_with_unequal_rtts_do_not_starve() {
    for seed in cases([36, 37]) {
        let mut testbed = Testbed::new(seed, drop_tail(mbit(tier(10, 40)), ms(40), 1.0));
        testbed.start(FlowPlan::new(Congestion::Bbr, ms(20)));
        testbed.start(FlowPlan::new(Congestion::Bbr, ms(80)));
        testbed.run_for(secs(60));
        let mark = testbed.mark();
        testbed.run_for(secs(60));
        let index = jain(&testbed.goodputs(&mark));
        println!("20 ms and 80 ms: Jain {index:.3}");
        assert!(index >= 0.6, "{index}");
    }
}

#[test]
#[ignore = "runs in the full tier"]
fn bbr_and_cubic_share_bottleneck() {
    for bdps in cases([0.5, 1.0, 2.0, 4.0]) {
        for (seed, is_first) in cases([(38, true), (39, false), (40, true), (41, false)]) {
            let mut testbed = Testbed::new(seed, drop_tail(mbit(tier(20, 50)), ms(40), bdps));
            let mut flows = [Congestion::Bbr, reference_cubic()];
            if !is_first {
                flows.reverse();
            }
            let [first, second] = flows.map(|congestion| {
                testbed.run_for(ms(211));
                testbed.start(FlowPlan::new(congestion, ms(40)))
            });
            let (ours, cubic) = if is_first {
                (first, second)
            } else {
                (second, first)
            };
            testbed.run_for(secs(30));
            let mark = testbed.mark();
            testbed.run_for(secs(90));
            let ratio = testbed.goodput(ours, &mark) / testbed.goodput(cubic, &mark);
            println!("{bdps} BDP, seed {seed}: BBR : CUBIC {ratio:.2}");
            assert!(
                (0.4..=2.5).contains(&ratio),
                "{bdps} BDP, seed {seed}: {ratio}"
            );
        }
    }
}

#[test]
#[ignore = "runs in the full tier"]
fn bbr_adapts_to_tenfold_rate_change() {
    let slow = tier(4, 10);
    for (from, to) in [(slow, 10 * slow), (10 * slow, slow)] {
        let mut testbed = Testbed::new(40, drop_tail(mbit(from), ms(40), 1.0));
        testbed.start(FlowPlan::new(Congestion::Bbr, ms(40)));
        testbed.run_for(secs(15));
        let queue = testbed.queue;
        let after = drop_tail(mbit(to), ms(40), 1.0);
        testbed.sim.change_bottleneck(queue, |_| after);
        testbed.run_for(secs(10));
        testbed.mark();
        testbed.run_for(secs(10));
        let used = testbed.meter().utilisation();
        println!("{from} to {to} Mbit/s: used {used:.3}");
        assert!(used >= 0.9, "{from} to {to}: {used}");
    }
}

/// The link rate drops tenfold, but the queue keeps its size in bytes, so it now holds at least 2 s
/// of data. A flow that does not notice the drop keeps that queue full.
#[test]
fn bbr_drains_deep_queue_after_rate_drop() {
    for (from, to, rtt) in cases([(100, 10, ms(40)), (50, 5, ms(100))]) {
        let mut testbed = Testbed::new(40, drop_tail(mbit(from), rtt, 5.0));
        testbed.start(FlowPlan::new(Congestion::Bbr, rtt));
        testbed.run_for(secs(15));
        let queue = testbed.queue;
        testbed
            .sim
            .change_bottleneck(queue, |path| path.rate_bits(mbit(to)));
        testbed.run_for(secs(25));
        testbed.mark();
        testbed.run_for(secs(15));
        let meter = testbed.meter();
        let (used, wait) = (meter.utilisation(), meter.mean_delay());
        println!("{from} to {to} Mbit/s, {rtt:?}: used {used:.3}, {wait:?} in the queue");
        assert!(
            used >= 0.9 && wait <= rtt,
            "{from} to {to}: {used}, {wait:?}"
        );
    }
}

#[test]
#[ignore = "runs in the full tier"]
fn bbr_fills_paths_with_extreme_rtts() {
    let micros = Duration::from_micros;
    for (rtt, rate, times) in cases([
        (secs(1), 20, (secs(30), secs(120))),
        (micros(50), 1_000, (ms(500), ms(500))),
        (micros(10), 1_000, (ms(500), ms(500))),
    ]) {
        let mut testbed = Testbed::new(41, drop_tail(mbit(rate), rtt.max(ms(1)), 1.0));
        println!("{rate} Mbit/s, {rtt:?}:");
        let plan = FlowPlan::new(Congestion::Bbr, rtt);
        let got = single_flow_with(&mut testbed, plan, config(Congestion::Bbr), times);
        assert!(got.used >= 0.9, "{rtt:?}: {got:?}");
    }
}

/// A policer has no queue, so loss is the only congestion signal.
#[test]
fn bbr_reaches_policer_rate_limit_with_little_loss() {
    for bucket in cases([50_000, 250_000]) {
        let bottleneck = Bottleneck::new()
            .rate_bits(mbit(100))
            .queue_bytes(500_000)
            .policer(mbit(20), bucket);
        let mut testbed = Testbed::new(42, bottleneck);
        println!("20 Mbit/s, bucket of {bucket}:");
        let got = single_flow(&mut testbed, FlowPlan::new(Congestion::Bbr, ms(40)));
        assert!(got.used * 100.0 / 20.0 >= 0.9, "{got:?}");
        assert!(got.lost <= 0.05, "{got:?}");
    }
}

#[test]
#[ignore = "runs in the full tier"]
fn bbr_fills_link_that_sends_in_bursts() {
    let mut testbed = Testbed::new(43, drop_tail(mbit(50), ms(40), 2.0).bursts_every(ms(10)));
    let got = single_flow(&mut testbed, FlowPlan::new(Congestion::Bbr, ms(40)));
    assert!(got.used >= 0.93, "{got:?}");
}

/// Packets are timestamped when they actually leave the host, so a blocked socket must not produce
/// RTT samples below the path's RTT.
#[test]
fn blocked_socket_does_not_lower_min_rtt() {
    let mut testbed = Testbed::new(45, drop_tail(mbit(50), ms(40), 1.0));
    let flow = testbed.start(FlowPlan::new(Congestion::Bbr, ms(40)));
    let sender = testbed.flows[flow].sender;
    for _ in 0..40 {
        testbed.run_for(ms(173));
        testbed.sim.refuse_sends(sender, ms(11));
        let min_rtt = testbed.info(flow).min_rtt;
        assert!(min_rtt.is_none_or(|rtt| rtt >= ms(40)), "{min_rtt:?}");
    }
    let mark = testbed.mark();
    testbed.run_for(secs(5));
    let goodput = testbed.goodput(flow, &mark);
    assert!(goodput > 0.9 * 50e6, "{goodput}");
}

/// BBR must not be slower than CUBIC at 30% loss (lsquic #233).
#[test]
fn bbr_is_no_slower_than_cubic_under_heavy_loss() {
    for loss in cases([0.2, 0.3]) {
        let [bbr, cubic] = [Congestion::Bbr, Congestion::Cubic]
            .map(|congestion| with_loss(congestion, (10, 100), loss).goodput);
        assert!(bbr >= cubic, "{loss}: {bbr} and {cubic} Mbit/s");
    }
}
