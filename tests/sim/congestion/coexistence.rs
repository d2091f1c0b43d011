//! This crate's controllers share a bottleneck fairly with the reference implementations.

use std::time::Duration;

use aqueduct::protocol::congestion::{Bbr, Congestion};
use aqueduct::sim::seeds;
use aqueduct_testkit::{cases, tier};

use crate::sim::congestion::harness::{FlowPlan, Testbed, drop_tail, mbit, ms, secs};
use crate::sim::congestion::reference::{reference_cubic, reference_reno};

/// Runs `n` flows of each controller, and returns the goodput of `ours` divided by that of
/// `reference`. Measures for two minutes after a one-minute warm-up.
fn share(
    seed: u64,
    ours: &Congestion,
    reference: &Congestion,
    n: usize,
    (rate, rtt, bdps): Path,
) -> f64 {
    let mut testbed = Testbed::new(seed, drop_tail(mbit(rate), rtt, bdps));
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
#[ignore = "runs in the full tier"]
fn new_reno_shares_bandwidth_equally_with_reference_implementation() {
    for (n, path) in cases([(1, (tier(10, 20), ms(40), 1.0)), (4, (40, ms(40), 1.0))]) {
        let share = share(21, &Congestion::NewReno, &reference_reno(), n, path);
        assert!((0.8..=1.25).contains(&share), "{share}");
    }
}

#[test]
#[ignore = "runs in the full tier"]
fn cubic_shares_bandwidth_equally_with_reference_implementation() {
    for (n, path) in cases([(1, (tier(10, 20), ms(40), 1.0)), (4, (40, ms(40), 1.0))]) {
        // The ratio of two single flows varies by a tenth between runs, even if both are the reference.
        let seeds = seeds(21, if n == 1 { 12 } else { 1 });
        let shares = Vec::from_iter(
            seeds.map(|it| share(it, &Congestion::Cubic, &reference_cubic(), n, path)),
        );
        let mean = shares.iter().sum::<f64>() / shares.len() as f64;
        assert!((0.8..=1.25).contains(&mean), "from seed 21: {shares:?}");
    }
}

/// Returns the shares of `ours` beside one CUBIC flow, for `count` seeds. A link that delivers in
/// bursts inflates BBR's allowance for ACK aggregation, as busy hosts do.
fn shares_beside_cubic(ours: &Congestion, (bdps, burst): (f64, u64), count: u64) -> Vec<f64> {
    let shares = Vec::from_iter(seeds(22, count).map(|seed| {
        let link = drop_tail(mbit(30), ms(40), bdps).bursts_every(ms(burst));
        let mut testbed = Testbed::new(seed, link);
        for congestion in [ours.clone(), reference_cubic()] {
            let flow = testbed.start(FlowPlan::new(congestion, ms(40)));
            testbed.change_links(flow, |link| link.jitter(ms(2)));
            testbed.run_for(secs(1));
        }
        testbed.run_for(secs(8));
        let mark = testbed.mark();
        testbed.run_for(secs(40));
        testbed.goodput(0, &mark) / testbed.goodputs(&mark).iter().sum::<f64>()
    }));
    println!("{ours:?}, {bdps} BDP, bursts every {burst} ms, from seed 22: {shares:.2?}");
    shares
}

/// One run's share has a standard deviation of up to 0.1, so the claim is about the mean, four runs
/// in five, and the worst case.
fn is_fair(shares: &[f64]) -> bool {
    let mean = shares.iter().sum::<f64>() / shares.len() as f64;
    let outside = |least, most| {
        shares
            .iter()
            .filter(|it| !(least..=most).contains(*it))
            .count()
    };
    (0.37..=0.55).contains(&mean)
        && outside(0.25, 0.65) <= shares.len() / 5
        && outside(0.15, 0.85) == 0
}

/// Two runs are too few to judge the mean, but on this path each stays in the usual range.
#[test]
fn default_controller_leaves_cubic_its_share() {
    let shares = shares_beside_cubic(&Congestion::Auto, (1.0, 10), 2);
    assert!(shares.iter().all(|it| (0.25..=0.65).contains(it)));
}

#[test]
#[ignore = "runs in the full tier"]
fn default_controller_takes_about_half_beside_cubic() {
    for path in cases([(1.0, 10), (1.0, 1), (4.0, 10)]) {
        assert!(is_fair(&shares_beside_cubic(&Congestion::Auto, path, 32)));
    }
}

#[test]
#[ignore = "runs in the full tier"]
fn controller_that_ignores_loss_takes_more_than_its_share() {
    let greedy = Congestion::custom(|mut setup| {
        setup.loss_tolerance = 200;
        Box::new(Bbr::new(setup))
    });
    let shares = shares_beside_cubic(&greedy, (1.0, 10), tier(1, 8));
    assert!(!is_fair(&shares) && shares.iter().all(|it| *it > 0.5));
}
