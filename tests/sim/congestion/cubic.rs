//! CUBIC's response function, and its window curve after a loss (RFC 9438).

use std::time::Duration;

use aqueduct::protocol::congestion::Congestion;
use aqueduct::protocol::wire::Kind;
use aqueduct::sim::{Bottleneck, Fate, Loss};
use aqueduct_testkit::cases;
use aqueduct_testkit::tier;

use crate::sim::congestion::harness::{BulkSender, FlowPlan, Testbed, config, ms, secs};
use crate::sim::congestion::reference::reference_cubic;
use crate::sim::congestion::response_function::Trial;
use crate::sim::congestion::window_recorder::{Entry, Event, record_windows};

/// The allowed relative error between the mean window and the response function.
const TOLERANCE: f64 = 0.15;
/// The allowed distance between the window and the cubic curve, in datagrams.
const CURVE_TOLERANCE: f64 = 1.5;
/// The datagram size in bytes.
const DATAGRAM: f64 = 1_200.0;

/// Returns CUBIC's predicted mean window in packets at loss rate `p`. The result is never below
/// NewReno's window (RFC 9438 s5).
fn predicted_window(p: f64, rtt: Duration) -> f64 {
    let cubic = 1.0538 * (rtt.as_secs_f64() / p).powf(0.75);
    cubic.max((1.5 / p).sqrt())
}

fn check_mean_window(every: u64, rtt: Duration, expected: f64, packets: u64) {
    let predicted_window = predicted_window(1.0 / every as f64, rtt);
    assert!(
        (predicted_window / expected - 1.0).abs() < 0.01,
        "{predicted_window} is {expected}"
    );
    let trial = |congestion| Trial {
        congestion,
        // The RFC's model assumes a constant number of packets between losses.
        loss: Loss::EveryNth(every),
        rtt,
        first_loss: 2 * predicted_window as u64,
        warm_up: 5 * every,
        packets,
    };
    let ours = trial(Congestion::Cubic).run(5);
    println!(
        "one of {every}, {rtt:?}: window {:.1} ({:+.1} %), used {:.1}",
        ours.window,
        100.0 * (ours.window / predicted_window - 1.0),
        ours.used,
    );
    if tier(false, true) {
        println!("the reference: {:?}", trial(reference_cubic()).run(5));
    }
    assert!(
        (ours.window / predicted_window - 1.0).abs() <= TOLERANCE,
        "{ours:?}"
    );
}

#[test]
fn window_matches_new_reno_at_high_loss() {
    check_mean_window(1_000, ms(30), 38.7, tier(50_000, 200_000));
}

#[test]
#[ignore = "runs in the full tier"]
fn window_matches_response_function_at_medium_loss() {
    check_mean_window(10_000, ms(100), 187.0, tier(100_000, 1_000_000));
}

#[test]
#[ignore = "runs in the full tier"]
fn window_matches_response_function_at_low_loss() {
    check_mean_window(100_000, ms(100), 1_054.0, tier(200_000, 1_500_000));
}

/// Runs a flow that loses two packets, the second in congestion avoidance, and returns the history
/// of its window.
fn two_losses(rtt: Duration, first: u64, second: u64, time: Duration) -> Vec<Entry> {
    let (congestion, log) = record_windows(Congestion::Cubic);
    let mut testbed = Testbed::new(9, Bottleneck::new());
    let mut plan = FlowPlan::new(congestion.clone(), rtt);
    plan.is_shared = false;
    let config = config(congestion).with_udp_payload_max(1_200);
    let flow = testbed.start_with(plan, config, BulkSender);
    let hosts = testbed.flows[flow];
    let mut seen = 0;
    testbed
        .sim
        .filter(hosts.sender, hosts.receiver, move |passing| {
            let is_data = passing
                .packet()
                .is_some_and(|packet| packet.kind() == Kind::Data);
            seen += u64::from(is_data);
            if is_data && (seen == first || seen == second) {
                Fate::Drop
            } else {
                Fate::Pass
            }
        });
    testbed.run_for(time);
    log.lock().expect("the lock is not poisoned").clone()
}

#[test]
#[ignore = "runs in the full tier"]
fn window_follows_cubic_curve_after_loss() {
    for (rtt, first, second, time) in cases([
        (ms(100), 600, 100_000, secs(40)),
        (ms(100), 2_000, 400_000, secs(60)),
        (ms(50), 1_000, 400_000, secs(60)),
    ]) {
        let entries = two_losses(rtt, first, second, time);
        let reduced: Vec<_> = (0..entries.len())
            .filter(|&at| entries[at].event == Event::Congestion)
            .collect();
        assert_eq!(reduced.len(), 2, "two losses, two reductions");
        let at = reduced[1];
        let w_max = entries[at - 1].cwnd as f64 / DATAGRAM;
        let after = entries[at].cwnd as f64 / DATAGRAM;
        assert!((after / w_max - 0.7).abs() < 0.01, "{after} of {w_max}");
        // Congestion avoidance begins with the first ACK after recovery (RFC 9438 s4.2).
        let grows = |entry: &&Entry| matches!(entry.event, Event::Ack { growth } if growth > 0);
        let stage: Vec<_> = entries[at..].iter().filter(grows).collect();
        let began = stage[0].at;
        let k = (w_max * 0.3 / 0.4).cbrt();
        let (mut worst, mut next, mut samples) = (0.0_f64, began, 0);
        for entry in &stage {
            let t = (entry.at - began).as_secs_f64();
            if entry.at < next || t > 1.8 * k {
                continue;
            }
            next = entry.at + rtt;
            samples += 1;
            let curve = 0.4 * (t - k).powi(3) + w_max;
            let difference = entry.cwnd as f64 / DATAGRAM - curve;
            if difference.abs() > worst.abs() {
                worst = difference;
            }
        }
        println!(
            "{rtt:?}, W_max {w_max:.1}, K {k:.2} s: {samples} samples, worst {worst:+.2} datagrams"
        );
        assert!(f64::from(samples) > k / rtt.as_secs_f64());
        assert!(worst.abs() <= CURVE_TOLERANCE, "{worst}");
    }
}
