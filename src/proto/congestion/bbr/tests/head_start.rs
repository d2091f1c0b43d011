//! Tests of the conditions under which each of BBR's first two flights triples the window.

use super::*;
use crate::congestion::{Algorithm, Congestion};

/// Returns the window after each of three flights, each covered by one ACK. `alter` modifies the
/// first ACK.
fn windows(mut controller: impl Controller, alter: fn(&mut AckSample)) -> [u64; 3] {
    let mut delivered = 0;
    [1, 2, 3].map(|round| {
        let (flight, now) = (controller.cwnd(), Time::from_millis(40 * round));
        let mut sample = ack(now, delivered, delivered + flight, flight * 25);
        (sample.newly_acked, sample.cwnd_limited) = (flight, true);
        if round == 1 {
            alter(&mut sample);
        }
        controller.on_ack(&sample);
        delivered += flight;
        controller.cwnd()
    })
}

fn named() -> Algorithm {
    Algorithm::new(&Congestion::Bbr, Setup::new(1_200))
}

const DOUBLING: [u64; 3] = [32_000, 64_000, 128_000];

#[test]
fn first_two_flights_triple_the_window() {
    assert_eq!(windows(named(), |_| ()), [48_000, 144_000, 288_000]);
}

#[test]
fn rtt_increase_or_loss_makes_window_double_not_triple() {
    assert_eq!(windows(named(), |it| it.rtt = Some(46 * MS)), DOUBLING);
    assert_eq!(windows(named(), |it| it.lost = MTU), DOUBLING);
}

#[test]
fn delayed_ack_of_small_flight_preserves_window_tripling() {
    let small_flight = |it: &mut AckSample| (it.cwnd_limited, it.rtt) = (false, Some(48 * MS));
    assert_eq!(windows(named(), small_flight)[..2], [32_000, 96_000]);
}

#[test]
fn burst_limit_disables_window_tripling() {
    let mut setup = Setup::new(1_200);
    setup.max_burst_segments = 8;
    assert_eq!(windows(Bbr::new(setup), |_| ()), DOUBLING);
}
