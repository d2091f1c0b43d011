//! The bound on the flow's own queue, with one ACK per round trip.

use std::time::Duration;

use super::{Model, QueueBound};
use crate::congestion::bbr::Rs;
use crate::time::Time;

const MIN_RTT: Duration = Duration::from_millis(30);
const FLIGHT: u64 = 50_000;
const MODEL: Model = Model {
    min_rtt: MIN_RTT,
    base_rtt: MIN_RTT,
    reverse_delay: Duration::ZERO,
    max_bw: 500_000,
    mtu: 1_200,
    min_cwnd: 4_800,
};

fn sample(rtt: Duration) -> Rs {
    Rs {
        now: Time::ZERO,
        newly_acked: MODEL.mtu,
        inflight_before: FLIGHT,
        inflight: FLIGHT - MODEL.mtu,
        total: FLIGHT,
        rtt: Some(rtt),
        srtt: rtt,
        cwnd_limited: true,
        prior_delivered: 0,
        delivered: FLIGHT,
        rate: None,
        tx_in_flight: FLIGHT,
        lost: 0,
        app_limited: false,
        is_idle: false,
        lowest_rtt: MIN_RTT,
    }
}

#[test]
fn queue_that_outlasts_a_drain_lifts_the_bound_until_it_is_gone() {
    let mut bound = QueueBound::default();
    let mut bounded_rounds = |rtt| {
        let rounds = (0..30).filter(|_| {
            bound.on_round();
            bound.on_ack(&sample(rtt), MODEL);
            bound.limit() < FLIGHT
        });
        Vec::from_iter(rounds)
    };
    for _ in 0..2 {
        assert_eq!(bounded_rounds(MIN_RTT * 7), [0, 1, 2, 3, 4]);
        assert!(bounded_rounds(MIN_RTT).is_empty());
    }
}
