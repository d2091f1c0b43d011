//! NewReno's response function: W = sqrt(3 / 2p) packets (Mathis et al., 1997).

use aqueduct::protocol::congestion::Congestion;
use aqueduct::sim::Loss;
use aqueduct_testkit::cases;
use aqueduct_testkit::tier;

use crate::sim::congestion::harness::ms;
use crate::sim::congestion::reference::reference_reno;
use crate::sim::congestion::response_function::Trial;

/// The allowed relative error between the mean window and the response function.
const TOLERANCE: f64 = 0.10;
/// The minimum fraction of the window that is acknowledged per RTT. It is below 1 because only
/// whole datagrams are sent, and delayed ACKs lengthen the RTT.
const USED: f64 = 0.92;

fn predicted_window(p: f64) -> f64 {
    (1.5 / p).sqrt()
}

/// Checks the mean window when one in `every` packets is lost, periodically or at random.
fn check_mean_window(every: u64, packets: u64) {
    for rtt in cases([10, 50, 200]) {
        for loss in cases([Loss::EveryNth(every), Loss::random(1.0 / every as f64)]) {
            let trial = |congestion| Trial {
                congestion,
                loss: loss.clone(),
                rtt: ms(rtt),
                first_loss: 2 * predicted_window(1.0 / every as f64) as u64,
                warm_up: 5 * every,
                packets,
            };
            let ours = trial(Congestion::NewReno).run(3);
            // Use the measured loss rate, so that sampling noise does not affect the result.
            let expected = predicted_window(ours.loss);
            println!(
                "{loss:?}, {rtt} ms: window {:.2} ({:+.1} %), used {:.2}",
                ours.window,
                100.0 * (ours.window / expected - 1.0),
                ours.used,
            );
            if tier(false, true) {
                println!("the reference: {:?}", trial(reference_reno()).run(3));
            }
            let difference = (ours.window / expected - 1.0).abs();
            assert!(difference <= TOLERANCE, "{ours:?}, expected {expected}");
            assert!(ours.used >= USED * ours.window, "{rtt} ms: {ours:?}");
        }
    }
}

#[test]
fn window_matches_mathis_formula_at_high_loss() {
    check_mean_window(100, 100_000);
}

#[test]
#[ignore = "runs in the full tier"]
fn window_matches_mathis_formula_at_medium_loss() {
    check_mean_window(1_000, tier(150_000, 500_000));
}

#[test]
#[ignore = "runs in the full tier"]
fn window_matches_mathis_formula_at_low_loss() {
    check_mean_window(10_000, tier(400_000, 1_000_000));
}
