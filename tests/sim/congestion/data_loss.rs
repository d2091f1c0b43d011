//! The default controller on paths that lose data but no ACKs, so that only the delay shows whether
//! the loss is random.

use std::time::Duration;

use aqueduct::protocol::congestion::Congestion;
use aqueduct::sim::{Bottleneck, Loss, seeds};
use aqueduct_testkit::{cases, expect_speed, tier};

use crate::sim::congestion::harness::{FlowPlan, Testbed, mbit, ms, secs};
use crate::sim::congestion::timestamps::set_clock_rate;

/// A path with a deep queue, which loses data after that queue.
#[derive(Clone, Copy, Debug)]
struct Path {
    /// The rate in bit/s.
    rate: u64,
    rtt: Duration,
    jitter: Duration,
    bursts_every: Duration,
    loss: f64,
}

const NEAR: Path = Path {
    rate: mbit(20),
    rtt: ms(4),
    jitter: Duration::ZERO,
    bursts_every: Duration::ZERO,
    loss: 0.03,
};

impl Path {
    fn start(self, seed: u64) -> Testbed {
        let bytes = self.rate as f64 / 8.0 * self.rtt.max(ms(50)).as_secs_f64();
        let queue = Bottleneck::new()
            .rate_bits(self.rate)
            .queue_bytes(bytes as u64);
        let mut testbed = Testbed::new(seed, queue.bursts_every(self.bursts_every));
        testbed.start(FlowPlan::new(Congestion::Auto, self.rtt).loss(Loss::random(self.loss)));
        testbed.change_links(0, |it| it.jitter(self.jitter).lose_after_queue());
        testbed
    }

    /// Returns the goodput after a warm-up, as a share of what the link and its loss allow.
    fn share(self, testbed: &mut Testbed, [warm_up, measured]: [Duration; 2]) -> f64 {
        testbed.run_for(warm_up);
        let mark = testbed.mark();
        testbed.run_for(measured);
        testbed.goodput(0, &mark) / self.rate as f64 / (1.0 - self.loss)
    }
}

/// Requires progress of all runs, and most of the link of this fraction of them.
fn expect_full(shares: &[f64], fraction: f64) {
    assert!(shares.iter().all(|it| *it > 0.0), "from seed 1: {shares:?}");
    let full = shares.iter().filter(|it| **it > 0.85).count();
    expect_speed(
        full as f64 >= fraction * shares.len() as f64,
        format!("from seed 1: {shares:.2?}"),
    );
}

#[test]
fn loss_of_data_alone_does_not_slow_a_near_uneven_link() {
    for (jitter, bursts_every) in [(ms(5), ms(0)), (ms(0), ms(10))] {
        let path = Path {
            jitter,
            bursts_every,
            ..NEAR
        };
        let share = |seed| path.share(&mut path.start(seed), [secs(2), secs(4)]);
        expect_full(&Vec::from_iter(seeds(1, tier(4, 32)).map(share)), 0.9);
    }
}

#[test]
fn drift_of_the_peers_clock_is_no_standing_queue() {
    let path = Path {
        rate: mbit(5),
        jitter: ms(5),
        ..NEAR
    };
    for millionths in [999_500, 1_000_500, 0] {
        let share = |seed| {
            let mut testbed = path.start(seed);
            set_clock_rate(&mut testbed, 0, millionths);
            path.share(&mut testbed, [secs(20), secs(10)])
        };
        println!("the clock counts {millionths} µs per second");
        expect_full(&Vec::from_iter(seeds(1, tier(2, 12)).map(share)), 0.9);
    }
}

#[test]
fn jitter_on_a_slow_link_is_no_standing_queue() {
    for (rate, rtt, jitter) in cases([(900_000, 360, 45), (1_200_000, 180, 25)]) {
        let path = Path {
            rate,
            rtt: ms(rtt),
            jitter: ms(jitter),
            loss: 0.06,
            ..NEAR
        };
        let share = |seed| path.share(&mut path.start(seed), [path.rtt * 20, path.rtt * 100]);
        expect_full(&Vec::from_iter(seeds(1, tier(8, 32)).map(share)), 0.85);
    }
}

#[test]
fn longer_route_is_no_standing_queue() {
    let path = Path {
        rate: mbit(12),
        rtt: ms(80),
        jitter: ms(2),
        ..NEAR
    };
    let share = |seed| {
        let mut testbed = Path { loss: 0.0, ..path }.start(seed);
        testbed.run_for(secs(3));
        testbed.change_forward_link(0, |it| it.delay(ms(60)));
        testbed.run_for(secs(14));
        testbed.change_forward_link(0, |it| it.loss(Loss::random(path.loss)));
        path.share(&mut testbed, [secs(2), secs(8)])
    };
    expect_full(&Vec::from_iter(seeds(1, tier(4, 16)).map(share)), 0.75);
}

/// A Startup that ends before it has seen the queue takes the loss for a policer's.
#[test]
fn flow_that_starts_under_42_percent_loss_fills_the_link() {
    let path = Path {
        rtt: ms(30),
        loss: 0.42,
        ..NEAR
    };
    let share = |seed| path.share(&mut path.start(seed), [secs(10), secs(5)]);
    expect_full(&Vec::from_iter(seeds(1, tier(6, 48)).map(share)), 0.83);
}
