//! This crate's controllers share a bottleneck fairly with the reference implementations.

use std::time::Duration;

use aqueduct::congestion::Congestion;
use aqueduct_testkit::{cases, tier};

use crate::harness::{FlowPlan, Testbed, drop_tail, mbit, ms, secs};
use crate::reference::{reference_cubic, reference_reno};

/// Runs `n` flows of each controller, and returns the goodput of `ours` divided by that of
/// `reference`. Measures for two minutes after a one-minute warm-up.
fn share(ours: &Congestion, reference: &Congestion, n: usize, (rate, rtt, bdps): Path) -> f64 {
    let mut testbed = Testbed::new(21, drop_tail(mbit(rate), rtt, bdps));
    for number in 0..2 * n {
        let congestion = if number % 2 == 0 { ours } else { reference };
        testbed.start(FlowPlan::new(congestion.clone(), rtt));
        testbed.run_for(ms(211));
    }
    testbed.run_for(secs(60));
    let mark = testbed.mark();
    testbed.run_for(secs(120));
    let goodputs = testbed.goodputs(&mark);
    let sum = |first: usize| goodputs.iter().skip(first).step_by(2).sum::<f64>();
    let share = sum(0) / sum(1);
    println!(
        "{ours:?} : reference, {n} each, {rate} Mbit/s, {rtt:?}, {bdps} BDP: {share:.3}, link used {:.3}",
        testbed.meter().utilisation()
    );
    share
}

/// The rate in Mbit/s, the RTT, and the queue size in bandwidth-delay products.
type Path = (u64, Duration, f64);

#[test]
fn new_reno_shares_bandwidth_equally_with_reference_implementation() {
    for (n, path) in cases([(1, (tier(10, 20), ms(40), 1.0)), (4, (40, ms(40), 1.0))]) {
        let share = share(&Congestion::NewReno, &reference_reno(), n, path);
        assert!((0.8..=1.25).contains(&share), "{share}");
    }
}

#[test]
fn cubic_shares_bandwidth_equally_with_reference_implementation() {
    for (n, path) in cases([(1, (tier(10, 20), ms(40), 1.0)), (4, (40, ms(40), 1.0))]) {
        let share = share(&Congestion::Cubic, &reference_cubic(), n, path);
        assert!((0.8..=1.25).contains(&share), "{share}");
    }
}

/// A link that delivers in bursts inflates BBR's allowance for ACK aggregation, as busy hosts do.
#[test]
fn default_controller_leaves_cubic_its_share() {
    let paths = cases([(1.0, 10), (1.0, 1), (4.0, 10)]);
    for ((bdps, burst), seed) in paths.flat_map(|path| (22..tier(23, 26)).map(move |it| (path, it)))
    {
        let link = drop_tail(mbit(30), ms(40), bdps).bursts_every(ms(burst));
        let mut testbed = Testbed::new(seed, link);
        for congestion in [Congestion::Auto, reference_cubic()] {
            let flow = testbed.start(FlowPlan::new(congestion, ms(40)));
            testbed.change_links(flow, |link| link.jitter(ms(2)));
            testbed.run_for(secs(1));
        }
        testbed.run_for(secs(8));
        let mark = testbed.mark();
        testbed.run_for(secs(40));
        let share = testbed.goodput(0, &mark) / testbed.goodputs(&mark).iter().sum::<f64>();
        println!("{bdps} BDP, bursts every {burst} ms: {share:.3}");
        assert!((0.35..=0.65).contains(&share), "{bdps} BDP: {share}");
    }
}
