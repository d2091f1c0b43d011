//! Every controller fills a path without random loss within three seconds, if the queue holds at
//! least one bandwidth-delay product.

use aqueduct::congestion::Congestion;
use aqueduct_testkit::cases;

use crate::harness::{FlowPlan, Testbed, drop_tail, mbit, ms, secs};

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
                assert!(used >= 0.95, "{used}");
            }
        }
    }
}
