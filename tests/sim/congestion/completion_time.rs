//! Transfer completion times, from connecting until the receiver has the last byte. This is the
//! delay that users notice, and it exposes a slow startup.

use std::time::Duration;

use aqueduct::config::Config;
use aqueduct::protocol::congestion::Congestion;
use aqueduct::sim::apps::{Ending, Transfer};
use aqueduct::sim::{Link, Loss, Sim, seeds};
use aqueduct_testkit::statistics::percentile;
use aqueduct_testkit::{cases, tier};

use crate::sim::congestion::harness::{drop_tail, mbit, ms, secs};

/// Transfers over 100 Mbit/s and 40 ms, with a queue of one bandwidth-delay product.
#[derive(Clone, Debug)]
struct Transfers {
    congestion: Congestion,
    bytes: u64,
    /// The loss rate in each direction.
    loss: f64,
    /// The maximum lateness of timers on both hosts.
    late: Duration,
}

impl Transfers {
    /// Returns the median time of `count` independent transfers.
    fn median(&self, count: u64) -> Duration {
        let mut times: Vec<_> = seeds(61, count).map(|seed| self.time(seed)).collect();
        times.sort();
        let at = |percent| percentile(&times, percent);
        println!("{self:?}: median {:?}, p95 {:?}", at(50), at(95));
        at(50)
    }

    fn time(&self, seed: u64) -> Duration {
        let mut sim = Sim::new(aqueduct::sim::seed(seed));
        sim.trace_mut().keep(0);
        let [client, server] = ["client", "server"].map(|name| sim.add_host(name));
        let queue = sim.add_bottleneck(drop_tail(mbit(100), ms(40), 1.0));
        let link = Link::new().delay(ms(20)).loss(Loss::random(self.loss));
        sim.link_one_way(client, server, link.clone().through(queue));
        sim.link_one_way(server, client, link);
        for host in [client, server] {
            sim.set_timer_lateness(host, self.late);
        }
        sim.listen(server, Config::default(), Transfer::sink);
        let config = Config::default().with_congestion(self.congestion.clone());
        let app = Transfer::send(self.bytes).ending(Ending::Stay);
        let key = sim.connect(client, server, config, app);
        let begun = sim.now();
        let read = |sim: &Sim| sim.peer(key).map_or(0, |peer| sim.report(peer).read);
        let is_read = sim.run_until(secs(120), |sim| read(sim) == self.bytes);
        assert!(is_read, "seed {seed}: not all arrived");
        sim.now() - begun
    }
}

/// The time limits cover only the upload. With 20 ms added for a response, they correspond to 0.25,
/// 0.45 and 2.3 s for the three transfer sizes.
#[test]
fn one_percent_loss_adds_little_transfer_time() {
    for (bytes, count, most) in [
        (100_000, 40, 230),
        (1_000_000, 40, 430),
        (20_000_000, 10, 2_280),
    ]
    .into_iter()
    .take(tier(2, 3))
    {
        let transfers = Transfers {
            congestion: Congestion::Auto,
            bytes,
            loss: 0.01,
            late: Duration::ZERO,
        };
        assert!(transfers.median(count) <= ms(most));
    }
}

/// Timers fire late on a busy machine, or with a clock resolution of 15.6 ms. BBR must not take the
/// resulting lower rate for the path's bandwidth, or it paces ever more slowly: the transfer then
/// takes 5 times as long at 10 ms of lateness, and 25 times as long at 20 ms.
#[test]
fn late_timers_barely_slow_transfers() {
    for congestion in [Congestion::Auto, Congestion::Cubic] {
        let transfers = |late| Transfers {
            congestion: congestion.clone(),
            bytes: 20_000_000,
            loss: 0.0,
            late,
        };
        let in_time = transfers(ms(0)).median(3);
        for late in cases([5, 10, 20]) {
            let took = transfers(ms(late)).median(3);
            assert!(
                took <= in_time * 6 / 5,
                "{late} ms late: {took:?} {in_time:?}"
            );
        }
    }
}

/// The default controller (`Auto`) selects BBR here, and has tighter time limits than CUBIC because
/// BBR starts faster. For comparison, unpaced kernel TCP with an initial window of ten segments
/// takes 0.17, 0.33 and 1.9 s for 100 kB, 1 MB and 20 MB, including a response.
#[test]
fn lossless_transfers_meet_time_limits() {
    for (congestion, most) in [
        (Congestion::Auto, [150, 280, 1_860]),
        (Congestion::Cubic, [150, 310, 1_880]),
    ] {
        for (bytes, most) in [100_000, 1_000_000, 20_000_000].into_iter().zip(most) {
            let transfers = Transfers {
                congestion: congestion.clone(),
                bytes,
                loss: 0.0,
                late: Duration::ZERO,
            };
            assert!(transfers.median(3) <= ms(most));
        }
    }
}
