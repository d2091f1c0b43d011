//! Checks that the test harness in `harness` produces and measures the configured rates and delays.

use aqueduct::protocol::congestion::Congestion;
use aqueduct_testkit::statistics::jain;

use crate::sim::congestion::harness::{FlowPlan, Testbed, drop_tail, mbit, ms, secs};

#[test]
fn jain_index_matches_known_values() {
    assert_eq!(jain(&[5.0, 5.0, 5.0]), 1.0);
    assert_eq!(jain(&[7.0, 0.0, 0.0, 0.0]), 0.25);
    assert!((jain(&[1.0, 3.0]) - 0.8).abs() < 1e-9);
}

#[test]
fn testbed_measures_full_utilization_for_a_single_flow() {
    let mut testbed = Testbed::new(1, drop_tail(mbit(20), ms(40), 1.0));
    let flow = testbed.start(FlowPlan::new(Congestion::NewReno, ms(40)));
    testbed.run_for(secs(10));
    let mark = testbed.mark();
    testbed.run_for(secs(10));
    let (goodput, meter) = (testbed.goodput(flow, &mark), testbed.meter());
    println!(
        "{goodput:.0} bit/s, {:.3} used, {:?} mean",
        meter.utilisation(),
        meter.mean_delay()
    );
    assert!(goodput > 17e6 && goodput < 20e6, "{goodput}");
    assert!(meter.utilisation() > 0.9 && meter.utilisation() <= 1.0);
    // The link's throughput exceeds the goodput only by headers and a few retransmissions.
    assert!(meter.rate() * 8.0 / goodput < 1.08);
    assert!(
        meter.longest_delay() <= ms(40),
        "a queue of one BDP is drained in one round trip"
    );
    let rtts: Vec<_> = testbed
        .series_by_rtt(flow, secs(1))
        .iter()
        .map(|snapshot| snapshot.srtt)
        .collect();
    assert!(
        rtts.iter().all(|rtt| *rtt >= ms(40) && *rtt <= ms(90)),
        "{rtts:?}"
    );
}

#[test]
fn flows_with_different_rtts_share_one_queue() {
    let mut testbed = Testbed::new(2, drop_tail(mbit(10), ms(40), 1.0));
    let low_rtt_flow = testbed.start(FlowPlan::new(Congestion::NewReno, ms(10)));
    let high_rtt_flow = testbed.start(FlowPlan::new(Congestion::NewReno, ms(80)));
    testbed.run_for(secs(20));
    let mark = testbed.mark();
    testbed.run_for(secs(20));
    let [near_rtt, far_rtt] = [low_rtt_flow, high_rtt_flow].map(|flow| testbed.snapshot(flow).srtt);
    let difference = far_rtt.saturating_sub(near_rtt);
    assert!(
        difference > ms(40) && difference < ms(110),
        "{near_rtt:?} {far_rtt:?}"
    );
    let sum: f64 = testbed.goodputs(&mark).iter().sum();
    assert!(sum > 8.5e6 && sum < 10e6, "{sum}");
}
