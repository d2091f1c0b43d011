//! The default controller on randomly drawn paths, with default buffers. Goodput is measured
//! against each path's capacity, which is its rate without headers and random loss.

use std::time::Duration;

use aqueduct::config::Config;
use aqueduct::protocol::congestion::Congestion;
use aqueduct::sim::{Loss, Rng, seed};
use aqueduct_testkit::{cases, tier};

use crate::sim::congestion::harness::{
    BulkSender, FlowPlan, Testbed, bdp, drop_tail, mbit, ms, secs,
};

/// The size of a full datagram in bytes, and the fraction of it that is stream data.
const DATAGRAM: f64 = 1_472.0;
const PAYLOAD: f64 = 0.98;

/// A path with the same loss and jitter in both directions.
#[derive(Clone, Copy, Debug)]
struct Path {
    seed: u64,
    rate_bits: u64,
    rtt: Duration,
    loss: f64,
    /// The mean number of packets in a loss burst, or 1 for independent loss.
    burst: f64,
    /// The largest random delay in each direction.
    jitter: Duration,
    /// The queue size in BDPs.
    queue: f64,
}

impl Path {
    fn draw(seed: u64) -> Self {
        let mut rng = Rng::new(seed, "path");
        let mut log_uniform = |low: f64, high: f64| low * (high / low).powf(rng.unit());
        let rate_bits = log_uniform(64e3, 300e6) as u64;
        let rtt = Duration::from_secs_f64(log_uniform(0.002, 0.6));
        let (queue, burst) = (log_uniform(0.1, 10.0), log_uniform(1.0, 15.0));
        Path {
            seed,
            rate_bits,
            rtt,
            loss: if rng.chance(0.15) {
                0.0
            } else {
                0.25 * rng.unit().powf(1.5)
            },
            burst: if rng.chance(0.25) { 1.0 } else { burst.round() },
            jitter: if rng.chance(0.25) {
                Duration::ZERO
            } else {
                rng.duration(rtt)
            },
            queue,
        }
    }

    /// Returns the BDP in datagrams.
    fn datagrams(&self) -> f64 {
        bdp(self.rate_bits, self.rtt) as f64 / DATAGRAM
    }

    /// Returns whether the path holds three bursts and its queue six datagrams. On a smaller path,
    /// one burst can take the whole window, and a queue does not show in the RTT.
    fn is_roomy(&self) -> bool {
        let datagrams = self.datagrams();
        datagrams >= (3.0 * self.burst).max(10.0) && datagrams * self.queue >= 6.0
    }

    /// Connects over the unimpaired path, and then adds the loss and the jitter.
    fn start(&self) -> Testbed {
        let mut testbed = Testbed::new(self.seed, drop_tail(self.rate_bits, self.rtt, self.queue));
        let loss = match self.burst > 1.0 {
            true => Loss::bursts(self.loss, self.burst),
            false => Loss::random(self.loss),
        };
        let config = Config::default().with_user_timeout(None);
        testbed.receiver_config = config.clone();
        let plan = FlowPlan::new(Congestion::Auto, self.rtt);
        let flow = testbed.start_with(plan, config, BulkSender);
        while testbed.info(flow).srtt.is_none() {
            testbed.run_for(ms(1));
        }
        testbed.change_links(flow, |link| {
            link.jitter(self.jitter)
                .loss(loss.clone())
                .lose_after_queue()
        });
        testbed
    }

    /// Returns the goodput as a fraction of the capacity. The warm-up lasts for at least 3 s and 20
    /// round trips, and the measurement for at least 8 s, 40 round trips and 500 datagrams.
    fn share(&self) -> f64 {
        let mut testbed = self.start();
        let (round, rate) = (self.rtt + self.jitter, self.rate_bits as f64);
        testbed.run_for(secs(3).max(round * 20));
        let mark = testbed.mark();
        let datagrams = Duration::from_secs_f64(500.0 * 8.0 * DATAGRAM / rate);
        testbed.run_for(secs(8).max(round * 40).max(datagrams));
        let share = testbed.goodput(0, &mark) / (PAYLOAD * rate * (1.0 - self.loss));
        println!("{share:.3} on {self:?}");
        share
    }
}

/// Returns the tenth percentile and the mean of the paths' shares.
fn summary(paths: &[Path]) -> (f64, f64) {
    let mut shares: Vec<f64> = paths.iter().map(Path::share).collect();
    shares.sort_by(f64::total_cmp);
    let mean = shares.iter().sum::<f64>() / shares.len() as f64;
    let (worst, tenth) = (shares[0], shares[shares.len() / 10]);
    println!("worst {worst:.3}, tenth percentile {tenth:.3}, mean {mean:.3}");
    (tenth, mean)
}

/// Single paths still fall short; src/proto/congestion/bbr/path_model.rs gives the causes.
#[test]
fn drawn_paths_reach_most_of_their_capacity() {
    let (roomy, small): (Vec<_>, Vec<_>) = (0..tier(300, 600))
        .map(Path::draw)
        // Few slow paths are roomy, and their percentile needs more than a few.
        .filter(|path| path.is_roomy() || path.seed < tier(180, 600))
        .filter(|path| path.rate_bits <= tier(mbit(10), u64::MAX))
        .partition(Path::is_roomy);
    let (tenth, mean) = summary(&roomy);
    assert!(tenth >= 0.75 && mean >= 0.88, "roomy: {tenth}, {mean}");
    let (_, mean) = summary(&small);
    assert!(mean >= 0.88, "small: {mean}");
}

/// Asserts that the drawn paths of one class reach the fraction `least` of their capacity on average.
fn assert_reached(is_in_class: fn(&Path) -> bool, least: f64) {
    let paths: Vec<_> = (seed(10_000)..)
        .map(Path::draw)
        .filter(|path| path.rate_bits <= tier(mbit(10), mbit(100)) && is_in_class(path))
        .take(tier(80, 160))
        .collect();
    let (_, mean) = summary(&paths);
    assert!(mean >= least, "{mean}");
}

/// On these paths no queue shows that the loss is random.
#[test]
fn lost_acks_show_that_loss_is_random() {
    assert_reached(
        |it| it.loss > 0.1 && it.queue < 0.3 && it.datagrams() > 10.0,
        0.75,
    );
}

#[test]
fn pacing_does_not_overflow_two_packet_queue() {
    assert_reached(|it| it.datagrams() * it.queue < 3.0 && it.burst == 1.0, 0.9);
}

#[test]
#[ignore = "runs in the full tier"]
fn clumps_of_acks_do_not_overflow_short_queue() {
    assert_reached(|it| it.jitter > it.rtt / 2 && it.queue < 0.3, 0.85);
}

#[test]
fn bursts_longer_than_the_window_cause_no_stall() {
    assert_reached(
        |it| it.loss > 0.02 && it.burst > it.datagrams().max(4.0),
        0.8,
    );
}

fn jitter_and_bursts(seed: u64) -> Path {
    Path {
        seed,
        rate_bits: mbit(50),
        rtt: ms(20),
        loss: 0.02,
        burst: 5.0,
        jitter: ms(10),
        queue: 2.0,
    }
}

#[test]
fn jitter_and_bursts_keep_goodput_on_every_seed() {
    for path in cases(1_001..1_011).map(jitter_and_bursts) {
        assert!(path.share() >= 0.9, "{path:?}");
    }
}

/// Each probe overflows this queue. The random losses after it must not lower the rate until the next.
#[test]
#[ignore = "runs in the full tier"]
fn overflow_of_a_probe_does_not_slow_its_whole_cycle() {
    let seeds = 3_001..3_001 + 60;
    let (_, mean) = summary(&Vec::from_iter(seeds.map(jitter_and_bursts)));
    assert!(mean >= 0.96, "{mean}");
}

/// These paths lose 8 to 18% in bursts, which can pass for short fades.
#[test]
fn the_end_of_a_long_burst_keeps_the_evidence_of_random_loss() {
    let (_, mean) = summary(&[48, 379, 511, 10_029, 11_279, 11_413].map(Path::draw));
    assert!(mean >= 0.7, "{mean}");
}

#[test]
fn goodput_holds_up_to_25_percent_loss() {
    for loss in cases([0.25, 0.2, 0.16]) {
        for seed in cases(1_015..1_019) {
            let path = Path {
                seed,
                rate_bits: mbit(20),
                rtt: ms(40),
                loss,
                burst: 1.0,
                jitter: Duration::ZERO,
                queue: 1.0,
            };
            assert!(path.share() >= 0.9, "{path:?}");
        }
    }
}
