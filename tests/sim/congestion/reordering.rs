//! Reordering and delay spikes are not mistaken for loss, so a flow keeps its rate.

use std::time::Duration;

use aqueduct::protocol::congestion::Congestion;
use aqueduct_testkit::cases;

use crate::sim::congestion::harness::{FlowPlan, Testbed, drop_tail, mbit, ms, secs};

/// Returns the bottleneck utilization of one flow, measured after a warm-up of `start`.
fn used(congestion: Congestion, path: Path, reordering: Duration, start: Duration) -> f64 {
    let (rate, rtt) = path;
    let mut testbed = Testbed::new(81, drop_tail(rate, rtt, 1.0));
    let flow = testbed.start(FlowPlan::new(congestion.clone(), rtt).reordering(reordering));
    testbed.run_for(start);
    testbed.mark();
    testbed.run_for(secs(10));
    let (used, info) = (testbed.meter().utilisation(), testbed.info(flow));
    let lost = 1_000 * info.packets_lost / info.packets_sent;
    println!(
        "{congestion:?}, {path:?}, {reordering:?}: used {used:.3}, {lost} per mille declared lost"
    );
    used
}

/// The rate in bit/s, and the RTT.
type Path = (u64, Duration);

/// Includes a data center path, where the reordering spans many packets and much of the RTT.
#[test]
fn reordering_does_not_reduce_throughput() {
    for (path, reordering) in cases([
        ((mbit(100), ms(1)), Duration::from_micros(300)),
        ((mbit(50), ms(40)), ms(4)),
        ((mbit(50), ms(40)), ms(10)),
    ]) {
        for congestion in cases([Congestion::Cubic, Congestion::NewReno, Congestion::Bbr]) {
            let used = used(congestion, path, reordering, secs(5));
            assert!(used >= 0.9, "{used}");
        }
    }
}

/// Models a satellite link followed by a radio link with jitter.
#[test]
fn flow_saturates_high_rtt_path_despite_jitter() {
    for congestion in [Congestion::Cubic, Congestion::Bbr] {
        let used = used(congestion, (mbit(10), ms(600)), ms(60), secs(20));
        assert!(used >= 0.85, "{used}");
    }
}

/// For 100 ms in every 2 s, packets are delayed by more than an RTT, so later ones arrive first.
#[test]
fn delay_spikes_barely_reduce_throughput() {
    let rtt = ms(40);
    for congestion in [Congestion::NewReno, Congestion::Cubic, Congestion::Bbr] {
        let mut testbed = Testbed::new(82, drop_tail(mbit(50), rtt, 1.0));
        let flow = testbed.start(FlowPlan::new(congestion.clone(), rtt));
        testbed.run_for(secs(5));
        let (from, to) = (testbed.flows[flow].sender, testbed.flows[flow].receiver);
        let mark = testbed.mark();
        for _ in 0..5 {
            testbed.sim.change_link(from, to, |link| link.delay(ms(80)));
            testbed.run_for(ms(100));
            testbed
                .sim
                .change_link(from, to, |link| link.delay(rtt / 2));
            testbed.run_for(ms(1_900));
        }
        let used = testbed.goodput(flow, &mark) / 50e6;
        println!(
            "{congestion:?}: used {used:.3}, {:?}",
            testbed.info(flow).bytes_spurious
        );
        assert!(used >= 0.85, "{congestion:?}: {used}");
    }
}
