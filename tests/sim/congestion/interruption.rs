//! Bounds on the stall that an outage, an MTU reduction or a NAT rebinding causes.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use aqueduct::protocol::congestion::Congestion;
use aqueduct::sim::Fate;
use aqueduct_testkit::cases;

use crate::sim::congestion::harness::{FlowPlan, Testbed, drop_tail, mbit, ms, secs};

const RTT: Duration = ms(40);

/// Returns every built-in congestion controller.
fn algorithms() -> [Congestion; 4] {
    [
        Congestion::NewReno,
        Congestion::Cubic,
        Congestion::Bbr,
        Congestion::Auto,
    ]
}

/// Runs one flow for `time` over a path of 20 Mbit/s and 40 ms RTT.
fn run_flow(seed: u64, congestion: Congestion, time: Duration) -> Testbed {
    let mut testbed = Testbed::new(seed, drop_tail(mbit(20), RTT, 1.0));
    testbed.start(FlowPlan::new(congestion, RTT));
    testbed.run_for(time);
    testbed
}

/// Whether an outage cuts the forward path and the return path.
const CUTS: [(bool, bool); 3] = [(true, false), (false, true), (true, true)];

#[test]
fn data_resumes_within_one_probe_interval_after_outage() {
    for congestion in algorithms() {
        for (forward, back) in CUTS {
            for offset in cases([0, 700, 2_900]) {
                let (gap, interval) = blackout(congestion.clone(), (forward, back), ms(offset));
                println!("{congestion:?}, forward {forward}, back {back}: {gap:?} of {interval:?}");
                assert!(gap <= interval, "{gap:?} after the end");
            }
        }
    }
}

/// Cuts the path for 5 s. Returns how long the reader waits for data after the path is restored,
/// and the sender's probe interval at the moment it is restored.
fn blackout(congestion: Congestion, cut: (bool, bool), offset: Duration) -> (Duration, Duration) {
    let mut testbed = run_flow(31, congestion, secs(5) + offset);
    let (sender, receiver) = (testbed.flows[0].sender, testbed.flows[0].receiver);
    if cut.0 {
        testbed.sim.partition_one_way(sender, receiver);
    }
    if cut.1 {
        testbed.sim.partition_one_way(receiver, sender);
    }
    testbed.run_for(secs(5));
    let end = testbed.sim.now();
    // The probe timeout doubles each time that it expires (RFC 9002 s6.2.1).
    let interval = testbed.probe_timeout(0) * (1 << testbed.info(0).pto_count);
    testbed.sim.heal(sender, receiver);
    let before = testbed.read(0);
    let is_back = (0..40_000).any(|_| {
        testbed.run_for(Duration::from_micros(250));
        testbed.read(0) > before
    });
    assert!(is_back, "no data arrived in ten seconds");
    (testbed.sim.now() - end, interval)
}

#[test]
fn mtu_drop_stalls_at_most_three_ptos() {
    for congestion in algorithms() {
        for offset in cases([333, 0, 1_710]) {
            let (stall, gap, timeout) = lower_mtu(congestion.clone(), ms(offset));
            println!("{congestion:?}: {stall:?}, {gap:?} at the reader, probe timeout {timeout:?}");
            assert!(stall <= 3 * timeout, "{stall:?}, probe timeout {timeout:?}");
            assert!(gap <= 3 * timeout, "{gap:?}, probe timeout {timeout:?}");
        }
    }
}

/// Lowers the MTU to 1,280 bytes, which leaves 1,232 bytes of UDP payload over IPv6. Returns:
///
/// 1. The time from the start of the sender's stall until the reader gets data again.
/// 2. The reader's longest stall.
/// 3. The probe timeout before the change.
fn lower_mtu(congestion: Congestion, offset: Duration) -> (Duration, Duration, Duration) {
    let mut testbed = run_flow(32, congestion, secs(5) + offset);
    assert!(testbed.info(0).path_mtu > 1_232, "{:?}", testbed.info(0));
    let (sender, receiver) = (testbed.flows[0].sender, testbed.flows[0].receiver);
    testbed
        .sim
        .change_link(sender, receiver, |link| link.mtu(1_232));
    let sent = Rc::new(RefCell::new(Vec::new()));
    let seen = Rc::clone(&sent);
    testbed.sim.filter(sender, receiver, move |passing| {
        seen.borrow_mut().push(passing.now);
        Fate::Pass
    });
    let timeout = testbed.probe_timeout(0);
    let (gap, ended) = testbed.longest_gap(0, secs(10));
    testbed.sim.unfilter(sender, receiver);
    let sent = sent.borrow();
    let silence = sent.windows(2).find(|pair| pair[1] - pair[0] > RTT / 2);
    let last = silence.map_or(ended - gap, |pair| pair[0]);
    let mark = testbed.mark();
    testbed.run_for(secs(5));
    let goodput = testbed.goodput(0, &mark);
    assert!(goodput > 0.8 * 20e6, "{goodput} bit/s afterwards");
    (ended - last, gap, timeout)
}

#[test]
fn nat_rebinding_stalls_at_most_two_rtts() {
    for congestion in algorithms() {
        for offset in cases([0, 333, 1_710]) {
            let mut testbed = run_flow(33, congestion.clone(), secs(5) + ms(offset));
            let sender = testbed.flows[0].sender;
            let rtt = testbed.info(0).srtt.expect("measured");
            testbed.sim.rebind(sender);
            let (gap, ended) = testbed.longest_gap(0, secs(5));
            println!("{congestion:?}: {gap:?} until {ended:?}, round trip {rtt:?}");
            assert!(gap <= 2 * rtt, "{gap:?}, round trip {rtt:?}");
            assert_eq!(testbed.sim.report(testbed.flows[0].key).failure, None);
            let mark = testbed.mark();
            testbed.run_for(secs(5));
            let goodput = testbed.goodput(0, &mark);
            assert!(goodput > 0.8 * 20e6, "{goodput} bit/s afterwards");
        }
    }
}
