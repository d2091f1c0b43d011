//! The default controller, `Congestion::Auto`, on difficult paths: policers, aggregation, extreme
//! RTTs, rate changes and heavy loss. Throughput is measured after a warm-up of 10 s.

use std::time::Duration;

use aqueduct::protocol::congestion::Congestion;
use aqueduct::sim::{Bottleneck, Loss};
use aqueduct_testkit::{cases, tier};

use crate::sim::congestion::harness::{FlowPlan, Testbed, drop_tail, mbit, ms, secs};

/// Returns the fraction of `rate` that one flow uses during 10 s, after a warm-up of 10 s.
fn used(testbed: &mut Testbed, congestion: Congestion, rtt: Duration, rate: u64) -> f64 {
    let name = format!("{congestion:?}");
    testbed.start(FlowPlan::new(congestion, rtt));
    testbed.run_for(secs(10));
    testbed.mark();
    testbed.run_for(secs(10));
    let used = testbed.meter().rate() * 8.0 / rate as f64;
    println!("{name}, {rtt:?}, {rate} bit/s: used {used:.3}");
    used
}

#[test]
fn default_controller_reaches_policer_rate_limit() {
    for bucket in cases([50_000, 250_000]) {
        for seed in cases(71..75) {
            let bottleneck = Bottleneck::new()
                .rate_bits(mbit(100))
                .queue_bytes(500_000)
                .policer(mbit(20), bucket);
            let mut testbed = Testbed::new(seed, bottleneck);
            let used = used(&mut testbed, Congestion::Auto, ms(40), mbit(20));
            assert!(used >= 0.9, "seed {seed}, bucket {bucket}: {used}");
        }
    }
}

/// Bursts that a traffic shaper delays must not be declared lost (gVisor #7406, netbird #6808).
#[test]
fn shaper_bursts_cause_no_spurious_loss() {
    for congestion in [Congestion::NewReno, Congestion::Cubic] {
        for burst in cases([4, 10, 20]) {
            let link = drop_tail(mbit(50), ms(40), 2.0).bursts_every(ms(burst));
            let mut testbed = Testbed::new(76, link);
            let used = used(&mut testbed, congestion.clone(), ms(40), mbit(50));
            assert!(
                used >= 0.9,
                "{congestion:?}, bursts every {burst} ms: {used}"
            );
            assert_eq!(testbed.info(0).bytes_spurious, 0, "{congestion:?}");
        }
    }
}

#[test]
fn default_controller_saturates_link_that_delivers_in_bursts() {
    for burst in cases([4, 10, 20]) {
        let link = drop_tail(mbit(50), ms(40), 2.0).bursts_every(ms(burst));
        let used = used(
            &mut Testbed::new(75, link),
            Congestion::Auto,
            ms(40),
            mbit(50),
        );
        assert!(used >= 0.9, "bursts every {burst} ms: {used}");
    }
}

/// The warm-up leaves nine RTTs for slow start. That is enough for the window to grow from ten
/// packets to the 520 that fill 5 Mbit/s.
#[test]
fn default_controller_fills_one_second_rtt_path() {
    for seed in cases(76..79) {
        let link = drop_tail(mbit(5), secs(1), 1.0);
        let used = used(
            &mut Testbed::new(seed, link),
            Congestion::Auto,
            secs(1),
            mbit(5),
        );
        assert!(used >= 0.9, "seed {seed}: {used}");
    }
}

/// At this RTT, `Auto` selects CUBIC. The test also runs BBR, which must reach the same
/// utilization.
#[test]
#[ignore = "runs in the full tier"]
fn default_controller_fills_50_microsecond_rtt_path() {
    let rtt = Duration::from_micros(50);
    for congestion in cases([Congestion::Auto, Congestion::Bbr]) {
        let mut testbed = Testbed::new(79, drop_tail(mbit(200), ms(1), 1.0));
        let used = used(&mut testbed, congestion, rtt, mbit(200));
        assert!(used >= 0.9, "{used}");
    }
}

#[test]
fn default_controller_adapts_to_tenfold_rate_change() {
    let slow = tier(4, 10);
    for (from, to) in [(slow, 10 * slow), (10 * slow, slow)] {
        for seed in cases(80..84) {
            let mut testbed = Testbed::new(seed, drop_tail(mbit(from), ms(40), 1.0));
            testbed.start(FlowPlan::new(Congestion::Auto, ms(40)));
            // Each seed changes the rate at a different point of BBR's probing cycle.
            testbed.run_for(secs(15) + ms(700) * u32::try_from(seed % 4).expect("small"));
            let queue = testbed.queue;
            let after = drop_tail(mbit(to), ms(40), 1.0);
            testbed.sim.change_bottleneck(queue, |_| after);
            testbed.run_for(secs(10));
            testbed.mark();
            testbed.run_for(secs(10));
            let used = testbed.meter().utilisation();
            println!("seed {seed}, {from} to {to} Mbit/s: used {used:.3}");
            assert!(used >= 0.9, "seed {seed}, {from} to {to}: {used}");
        }
    }
}

#[test]
fn default_controller_queues_no_more_than_cubic() {
    for (rate, rtt, bdps) in cases([
        (20, 200, 1.0),
        (100, 40, 0.5),
        (100, 40, 1.0),
        (100, 40, 5.0),
        (10, 10, 4.0),
        (2, 100, 2.0),
    ]) {
        let p95 = |congestion: Congestion| {
            let mut testbed = Testbed::new(84, drop_tail(mbit(rate), ms(rtt), bdps));
            testbed.start(FlowPlan::new(congestion, ms(rtt)));
            testbed.mark();
            testbed.run_for(secs(30));
            testbed.meter().delay_percentile(0.95)
        };
        let (auto, cubic) = (p95(Congestion::Auto), p95(Congestion::Cubic));
        println!("{rate} Mbit/s, {rtt} ms, {bdps} BDP: p95 {auto:?}, CUBIC {cubic:?}");
        assert!(
            auto <= cubic,
            "{rate} Mbit/s, {rtt} ms, {bdps} BDP: {auto:?} {cubic:?}"
        );
    }
}

/// Compares the goodput with the model of BBR under loss that `bbr.rs` describes. The model does
/// not cover loss above the BBR draft's 2% threshold, where probes end early. The test therefore
/// only requires at least 90% of the modeled goodput.
#[test]
fn goodput_under_heavy_loss_reaches_rate_predicted_for_bbr() {
    for (rtt, rounds) in cases([(30, 62.0_f64), (100, 25.0), (200, 12.0)]) {
        for loss in cases([0.02_f64, 0.05]) {
            let mut testbed = Testbed::new(85, drop_tail(mbit(100), ms(rtt), 1.0));
            let flow =
                testbed.start(FlowPlan::new(Congestion::Auto, ms(rtt)).loss(Loss::random(loss)));
            testbed.run_for(secs(10));
            let mark = testbed.mark();
            testbed.run_for(secs(tier(10, 30)));
            let model = (1.0 - (1.0 - loss).powf(rounds)) / (rounds * loss);
            // After headers, the 100 Mbit/s link carries 96 Mbit/s of payload.
            let share = testbed.goodput(flow, &mark) / 96e6;
            println!("{rtt} ms, {loss}: share {share:.3}, model {model:.3}");
            assert!(share >= 0.9 * model, "{rtt} ms, {loss}: {share} {model}");
        }
    }
}
