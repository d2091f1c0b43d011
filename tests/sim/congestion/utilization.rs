//! Every controller fills a path without random loss within three seconds, if the queue holds at
//! least one bandwidth-delay product.

use aqueduct::Config;
use aqueduct::protocol::congestion::Congestion;
use aqueduct::sim::apps::Transfer;
use aqueduct_testkit::cases;

use crate::sim::congestion::harness::{FlowPlan, Testbed, drop_tail, mbit, ms, secs};

#[test]
fn flow_saturates_lossless_path_within_three_seconds() {
    for congestion in [Congestion::NewReno, Congestion::Cubic, Congestion::Bbr] {
        for (rate, rtt) in cases([(10, 10), (10, 40), (10, 200), (100, 10), (100, 40)]) {
            for bdps in cases([1.0, 5.0]) {
                let mut testbed = Testbed::new(35, drop_tail(mbit(rate), ms(rtt), bdps));
                testbed.start(FlowPlan::new(congestion.clone(), ms(rtt)));
                testbed.run_for(secs(3));
                testbed.mark();
                testbed.run_for(secs(10));
                let used = testbed.meter().utilisation();
                println!("{congestion:?}, {rate} Mbit/s, {rtt} ms, {bdps} BDP: {used:.3}");
                // BBR also leaves its pacing margin and the time of ProbeRTT unused.
                let least = if matches!(congestion, Congestion::Bbr) {
                    0.94
                } else {
                    0.95
                };
                assert!(used >= least, "{used}");
            }
        }
    }
}

/// The buffer holds too few packets for the usual requests of an ACK.
#[test]
fn small_send_buffer_does_not_wait_for_the_ack_timer() {
    let mut testbed = Testbed::new(1, drop_tail(mbit(1), ms(40), 5.0));
    let plan = FlowPlan::new(Congestion::Auto, ms(40));
    testbed.start_with(
        plan,
        Config::new().with_send_buffer(4_096),
        Transfer::send(1 << 30),
    );
    testbed.run_for(secs(2));
    let mark = testbed.mark();
    testbed.run_for(secs(8));
    let buffers_per_rtt = testbed.goodput(0, &mark) / 8.0 * 0.04 / 4_096.0;
    assert!(buffers_per_rtt > 0.65, "{buffers_per_rtt}");
}
