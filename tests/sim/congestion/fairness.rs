//! Equal flows get equal shares of a bottleneck.

use aqueduct::protocol::congestion::Congestion;
use aqueduct_testkit::statistics::jain;
use aqueduct_testkit::{cases, tier};

use crate::sim::congestion::harness::{FlowPlan, Testbed, drop_tail, mbit, ms, secs};

/// Starts `n` staggered flows through a queue of one bandwidth-delay product, and returns Jain's
/// index of their goodputs in the second minute.
fn index(seed: u64, congestion: &Congestion, n: u64, per_flow: u64) -> f64 {
    let mut testbed = Testbed::new(seed, drop_tail(mbit(n * per_flow), ms(40), 1.0));
    for _ in 0..n {
        testbed.start(FlowPlan::new(congestion.clone(), ms(40)));
        testbed.run_for(ms(137));
    }
    testbed.run_for(secs(60));
    let mark = testbed.mark();
    testbed.run_for(secs(60));
    let shares = testbed.goodputs(&mark);
    let index = jain(&shares);
    println!(
        "{congestion:?} x {n}: Jain {index:.3}, link used {:.3}, {:.1?} Mbit/s",
        testbed.meter().utilisation(),
        shares.iter().map(|share| share / 1e6).collect::<Vec<_>>()
    );
    index
}

#[test]
fn cubic_flows_are_fair() {
    for (n, per_flow) in cases([(2, 4), (2, 10), (4, 5), (16, 4)]) {
        let index = index(12, &Congestion::Cubic, n, per_flow);
        assert!(index >= 0.95, "{n} flows: {index}");
    }
}

/// The flow with a quarter of the RTT gets more bandwidth, but does not starve the other.
#[test]
#[ignore = "runs in the full tier"]
fn flow_with_fourfold_rtt_is_not_starved() {
    for congestion in [Congestion::NewReno, Congestion::Cubic] {
        let mut testbed = Testbed::new(13, drop_tail(mbit(tier(8, 20)), ms(80), 1.0));
        for rtt in [ms(20), ms(80)] {
            testbed.start(FlowPlan::new(congestion.clone(), rtt));
        }
        testbed.run_for(secs(60));
        let mark = testbed.mark();
        testbed.run_for(secs(60));
        let shares = testbed.goodputs(&mark);
        let index = jain(&shares);
        println!("{congestion:?}, 20 and 80 ms: Jain {index:.3}, {shares:.0?}");
        assert!(index >= 0.6, "{congestion:?}: {index}");
    }
}

#[test]
fn new_reno_flows_are_fair() {
    for (n, per_flow) in cases([(2, 4), (2, 10), (4, 5), (16, 4)]) {
        let index = index(11, &Congestion::NewReno, n, per_flow);
        assert!(index >= 0.95, "{n} flows: {index}");
    }
}
