//! Feeds a controller and its reference model the same events from a simulated connection, and
//! compares their windows once per RTT.

use aqueduct::protocol::congestion::Congestion;
use aqueduct::sim::Loss;
use aqueduct_testkit::{cases, tier};

use crate::sim::congestion::harness::{FlowPlan, Testbed, drop_tail, mbit, ms, secs};
use crate::sim::congestion::reference::{WindowPair, with_reference};

/// The allowed difference from the reference window: the larger of an absolute limit (`segments`)
/// and a fraction of the reference window (`share`).
struct Tolerance {
    segments: f64,
    share: f64,
}

/// Runs one flow for a minute with each loss pattern, and compares the windows of every RTT.
fn compare(choice: &Congestion, tolerance: &Tolerance) {
    let patterns = [
        ("full queues", Loss::None),
        ("0.1 %", Loss::random(0.001)),
        ("1 %", Loss::random(0.01)),
        ("bursts of 8", Loss::bursts(0.002, 8.0)),
        ("every 500th", Loss::EveryNth(500)),
    ];
    for (name, loss) in patterns.into_iter().take(tier(2, usize::MAX)) {
        for (rate, rtt) in cases([(20, 20), (50, 100)]) {
            let (congestion, log) = with_reference(choice.clone());
            let mut testbed = Testbed::new(7, drop_tail(mbit(rate), ms(rtt), 1.0));
            testbed.start(FlowPlan::new(congestion, ms(rtt)).loss(loss.clone()));
            testbed.run_for(secs(60));
            let pairs = log.lock().expect("the lock is not poisoned");
            let worst = worst(&pairs);
            println!(
                "{choice:?}, {name}, {rate} Mbit/s, {rtt} ms: {} rounds, {} reductions, worst {:.2} of {:.1} segments at {:?}",
                pairs.len(),
                pairs.last().map_or(0, |pair| pair.reductions),
                (worst.ours - worst.reference) / worst.mss,
                worst.reference / worst.mss,
                worst.at
            );
            assert!(pairs.len() > 200, "{} rounds", pairs.len());
            for pair in pairs.iter() {
                let difference = (pair.ours - pair.reference).abs();
                let most = (tolerance.segments * pair.mss).max(tolerance.share * pair.reference);
                assert!(difference <= most, "{name}: {pair:?}");
            }
        }
    }
}

fn worst(pairs: &[WindowPair]) -> WindowPair {
    let difference = |pair: &WindowPair| (pair.ours - pair.reference).abs();
    let worst = pairs
        .iter()
        .max_by(|a, b| difference(a).total_cmp(&difference(b)));
    *worst.expect("a round")
}

#[test]
fn new_reno_window_matches_reference_every_rtt() {
    let tolerance = Tolerance {
        segments: 0.5,
        share: 0.0,
    };
    compare(&Congestion::NewReno, &tolerance);
}

#[test]
fn cubic_window_matches_reference_every_rtt() {
    let tolerance = Tolerance {
        segments: 1.0,
        share: 0.01,
    };
    compare(&Congestion::Cubic, &tolerance);
}
