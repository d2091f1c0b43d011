//! Forward error correction saves round trips on lossy paths, and costs nothing on others.

use std::cell::{OnceCell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use aqueduct::protocol::time::Time;
use aqueduct::sim::{App, Bottleneck, Io, Link, Loss, Sim, apps::Echo, content, seed, seeds};
use aqueduct::{Config, Info};
use aqueduct_secure::{PrivateKey, Security};
use aqueduct_testkit::{cases, tier};

use crate::secure::identities::Identities;
use crate::sim::congestion::harness::{drop_tail, mbit, ms, secs};

/// Writes a message at each interval, and records when each one that it reads is complete.
#[derive(Clone)]
struct Messages {
    size: usize,
    interval: Duration,
    count: u32,
    start: Rc<OnceCell<Time>>,
    written: usize,
    read: usize,
    latencies: Rc<RefCell<Vec<Duration>>>,
}

impl App for Messages {
    fn on_wake(&mut self, io: &mut Io<'_>) {
        if !io.is_open() {
            return;
        }
        let (now, mut buffer) = (io.now(), vec![0; self.size]);
        let start = *self.start.get_or_init(|| now);
        let due = |bytes: usize| start + self.interval * (bytes / self.size) as u32;
        while let Ok(len @ 1..) = io.read(&mut buffer[self.read % self.size..]) {
            let got = &buffer[self.read % self.size..][..len];
            assert_eq!(content::mismatch(1, self.read as u64, got), None);
            self.read += len;
            if self.read.is_multiple_of(self.size) {
                self.latencies.borrow_mut().push(now - due(self.read - 1));
            }
        }
        while self.written < self.size * self.count as usize {
            if due(self.written) > now {
                return io.wake_at(due(self.written));
            }
            let rest = &mut buffer[self.written % self.size..];
            content::fill(1, self.written as u64, rest);
            let Ok(len) = io.write(rest) else { return };
            self.written += len;
        }
    }
}

#[derive(Clone)]
struct Run {
    seed: u64,
    bottleneck: Bottleneck,
    rtt: Duration,
    /// The loss on the way to the server, and on the way back.
    loss: [Loss; 2],
    size: usize,
    interval: Duration,
    count: u32,
    configs: [Config; 2],
    /// Each has its own host and links. An outage affects only the first.
    clients: usize,
    /// Whether the server times the messages of the first client, instead of echoing them.
    is_one_way: bool,
    /// How long the path drops all packets, from the third second on.
    outage: Option<Duration>,
    /// How long the path drops all packets after every 1.26 s.
    dropouts: Option<Duration>,
    /// Adds further faults to both links.
    faults: fn(Link) -> Link,
}

#[derive(Debug)]
struct Outcome {
    median: Duration,
    p95: Duration,
    p99: Duration,
    /// The client's IP bytes per message.
    cost: u64,
    client: Info,
}

impl Run {
    fn new(size: usize, interval: u64, loss: f64) -> Self {
        Run {
            seed: seed(1),
            bottleneck: drop_tail(mbit(10), ms(80), 1.0),
            rtt: ms(80),
            loss: [loss; 2].map(Loss::random),
            size,
            interval: ms(interval),
            count: if size < 3_000 { 2_000 } else { 400 },
            configs: [Config::new(), Config::new()],
            clients: 1,
            is_one_way: false,
            outage: None,
            dropouts: None,
            faults: |link| link,
        }
    }

    fn without_fec(&self, side: usize) -> Self {
        let mut run = self.clone();
        run.configs[side] = run.configs[side].clone().with_fec(false);
        run
    }

    fn run(&self) -> Outcome {
        let mut sim = Sim::new(aqueduct::sim::seed(self.seed));
        sim.trace_mut().keep(0);
        let hosts =
            Vec::from_iter((0..self.clients).map(|it| sim.add_host(&format!("client{it}"))));
        let (client, server) = (hosts[0], sim.add_host("server"));
        for (from, to) in hosts.iter().flat_map(|&it| [(it, server), (server, it)]) {
            let queue = sim.add_bottleneck(self.bottleneck.clone());
            let link = (self.faults)(Link::new().delay(self.rtt / 2).mtu(1_472));
            let loss = self.loss[usize::from(from == server)].clone();
            sim.link_one_way(from, to, link.loss(loss).through(queue));
        }
        let latencies = Rc::<RefCell<Vec<Duration>>>::default();
        let messages = || Messages {
            size: self.size,
            interval: self.interval,
            count: self.count,
            start: Rc::default(),
            written: 0,
            read: 0,
            latencies: latencies.clone(),
        };
        let first = messages();
        let reader = Messages {
            count: 0,
            ..first.clone()
        };
        match self.is_one_way {
            true => sim.listen(server, self.configs[1].clone(), move || reader.clone()),
            false => sim.listen(server, self.configs[1].clone(), Echo::default),
        };
        let key = sim.connect(client, server, self.configs[0].clone(), first);
        for &host in &hosts[1..] {
            sim.connect(host, server, self.configs[0].clone(), messages());
        }
        if let Some(outage) = self.outage {
            sim.run_for(secs(3));
            sim.partition(client, server);
            sim.run_for(outage);
            sim.heal(client, server);
        }
        let end = Time::ZERO + self.interval * self.count;
        while let Some(dropout) = self.dropouts.filter(|_| sim.now() < end) {
            sim.run_for(ms(1_260));
            sim.partition(client, server);
            sim.run_for(dropout);
            sim.heal(client, server);
        }
        let count = self.count as usize * self.clients;
        assert!(sim.run_until(secs(3_600), |_| latencies.borrow().len() == count));
        let mut sorted = latencies.take();
        sorted.sort();
        let sent = sim.link_stats(client, server);
        Outcome {
            median: sorted[count / 2],
            p95: sorted[count * 95 / 100],
            p99: sorted[count * 99 / 100],
            cost: (sent.entered_bytes + 28 * sent.entered) / u64::from(self.count),
            client: sim.info(key).expect("it is open"),
        }
    }
}

impl Outcome {
    fn overhead(&self) -> f64 {
        self.client.repair_bytes_sent as f64 / self.client.bytes_sent as f64
    }

    fn retransmitted(&self) -> f64 {
        self.client.bytes_retransmitted as f64 / self.client.bytes_sent as f64
    }

    fn loss(&self) -> f64 {
        self.client.packets_lost as f64 / self.client.packets_sent as f64
    }
}

#[test]
fn fec_cuts_tail_latency_of_small_messages() {
    let run = Run::new(200, 20, 0.05);
    let [with, without] = [run.run(), run.without_fec(0).run()];
    assert!(with.p99 <= ms(140) && with.overhead() < 2.6, "{with:?}");
    assert!(without.p99 >= ms(200), "{without:?}");
}

#[test]
fn heavy_loss_is_repaired_only_if_it_is_known_to_be_random() {
    let run = Run {
        is_one_way: true,
        ..Run::new(200, 20, 0.25)
    };
    let [with, without] = [run.run(), run.without_fec(0).run()];
    assert!(2 * with.p95 < without.p95, "{with:?}, {without:?}");
    // Without lost ACKs, the same loss could be that of a policer.
    let loss = [0.25, 0.0].map(Loss::random);
    let unexplained = Run { loss, ..run }.run();
    assert!(unexplained.overhead() < 0.2, "{unexplained:?}");
}

#[test]
fn only_the_direction_that_loses_packets_gets_repair() {
    let [up, down] = [[0.05, 0.0], [0.0, 0.05]].map(|loss| {
        let mut run = Run::new(200, 20, 0.0);
        run.loss = loss.map(Loss::random);
        run.run()
    });
    assert!(up.p99 <= ms(120) && up.overhead() > 0.2, "{up:?}");
    assert!(down.p99 <= ms(120) && down.overhead() < 0.2, "{down:?}");
}

#[test]
fn frequent_messages_share_their_repair_in_every_mode() {
    let secure = [Identities::keys(), Identities::certificates(3_000, 3_000)];
    let secure = secure.map(|it| [it.client, it.server]);
    for configs in secure.into_iter().chain([[Config::new(), Config::new()]]) {
        let outcome = Run {
            configs,
            ..Run::new(200, 20, 0.05)
        }
        .run();
        assert!(outcome.cost <= 670 && outcome.p95 <= ms(100), "{outcome:?}");
    }
}

/// The receiver has nothing in flight, but must keep the data that a later repair packet refers to.
#[test]
fn one_way_stream_is_repaired_by_its_idle_receiver() {
    let run = Run {
        rtt: ms(300),
        is_one_way: true,
        count: 10_000,
        ..Run::new(200, 20, 0.05)
    };
    let [with, without] = [run.run(), run.without_fec(0).run()].map(|it| it.p95);
    assert!(
        with <= ms(180) && without >= ms(450),
        "{with:?}, {without:?}"
    );
}

#[test]
fn one_server_repairs_the_messages_of_many_hosts() {
    let Identities { client, server, .. } = Identities::certificates(3_000, 3_000);
    let run = Run {
        configs: [client, server],
        clients: tier(30, 1_000),
        count: 500,
        ..Run::new(200, 20, 0.05)
    };
    let [with, without] = [run.run(), run.without_fec(0).run()].map(|it| it.p95);
    assert!(
        with <= ms(110) && without >= ms(160),
        "{with:?}, {without:?}"
    );
}

/// A retransmission would add a whole RTT to a quarter of the messages.
#[test]
fn short_outages_are_repaired_by_later_messages() {
    let outcome = Run {
        rtt: ms(300),
        dropouts: Some(ms(45)),
        count: 4_000,
        ..Run::new(200, 20, 0.01)
    }
    .run();
    assert!(outcome.p95 <= ms(480) && outcome.cost <= 670, "{outcome:?}");
}

/// The client checks every byte of each echo.
#[test]
fn repair_restores_the_right_bytes_despite_reordering_and_duplicates() {
    let recovered = seeds(1, tier(8, 200)).map(|seed| {
        let run = Run {
            seed,
            count: 500,
            loss: [(); 2].map(|()| Loss::bursts(0.06, 2.0)),
            faults: |link| link.reordering_jitter(ms(12)).duplicate(0.1, 2),
            ..Run::new(1 + (seed % 600 * 83 % 600) as usize, 3 + seed % 20, 0.0)
        };
        run.run().client.losses_recovered
    });
    assert!(recovered.sum::<u64>() > 10);
}

#[test]
fn fec_recovers_large_messages_in_plaintext_and_secure_mode() {
    let keys = [(); 2].map(|()| PrivateKey::generate().expect("a key"));
    let secure = |own: usize| {
        Config::new().with_security(Security::new(&keys[own], [keys[1 - own].public_key()]))
    };
    for configs in cases([[secure(0), secure(1)], [Config::new(), Config::new()]]) {
        let run = Run {
            configs,
            // One stall delays several messages, and must not decide the 99th percentile alone.
            count: 800,
            ..Run::new(20_000, 100, 0.05)
        };
        let [with, without] = [run.run(), run.without_fec(0).run()];
        assert!(with.p99 < without.p99 * 7 / 10, "{with:?} {without:?}");
        assert!(with.median < ms(115) && with.overhead() < 0.45, "{with:?}");
        assert!(with.client.losses_recovered > 100, "{with:?}");
    }
}

#[test]
fn fec_protects_messages_after_idle_period() {
    let outcome = Run {
        count: 100,
        ..Run::new(20_000, 3_000, 0.05)
    }
    .run();
    assert!(
        outcome.median < ms(115) && outcome.client.losses_recovered > 30,
        "{outcome:?}"
    );
}

#[test]
fn sender_counts_packet_recovered_by_fec_as_lost() {
    let outcome = Run::new(200, 20, 0.05).run();
    assert!((0.04..0.06).contains(&outcome.loss()), "{outcome:?}");
}

#[test]
fn no_fec_packets_are_sent_when_unneeded_or_disabled() {
    let lossy = Run {
        count: 200,
        ..Run::new(5_000, 20, 0.05)
    };
    let lossless = Run {
        loss: [Loss::None, Loss::None],
        ..lossy.clone()
    };
    let short = Run {
        rtt: ms(1),
        ..lossy.clone()
    };
    for run in [lossless, short, lossy.without_fec(0), lossy.without_fec(1)] {
        let client = run.run().client;
        assert_eq!((client.repair_bytes_sent, client.losses_recovered), (0, 0));
    }
}

#[test]
fn fec_packets_do_not_overload_a_saturated_path() {
    let policer = drop_tail(mbit(10), ms(80), 1.0).policer(mbit(2), 15_000);
    let shallow = drop_tail(mbit(2), ms(80), 0.25);
    let loads = [
        (&shallow, 1_000, 8, 0.02),
        (&shallow, 20_000, 150, 0.025),
        (&policer, 20_000, 150, 0.04),
        (&policer, 20_000, 100, 0.04),
    ];
    for (bottleneck, size, interval, added_max) in cases(loads) {
        // Behind a policer, two runs differ by up to 0.09 even with hardly any repair packets.
        let runs = seeds(1, tier(4, 32)).map(|seed| Run {
            seed,
            bottleneck: bottleneck.clone(),
            ..Run::new(size, interval, 0.0)
        });
        let pairs = Vec::from_iter(runs.map(|run| [run.run(), run.without_fec(0).run()]));
        // `loss()` also counts lost repair packets.
        let [retransmitted, loss] = [Outcome::retransmitted, Outcome::loss].map(|share| {
            let added = pairs
                .iter()
                .map(|[with, without]| share(with) - share(without));
            added.sum::<f64>() / pairs.len() as f64
        });
        println!("{size} B every {interval} ms, from seed 1: {retransmitted:.4}, {loss:.4}");
        assert!(retransmitted <= added_max && loss <= 0.04);
    }
}

/// The load is the share of the link that the messages need with their headers.
#[test]
fn repair_does_not_slow_a_feed_that_nearly_fills_its_link() {
    let links = [(128_000, ms(200), 0.05), (256_000, ms(80), 0.02)];
    for (rate, rtt, loss) in cases(links) {
        for load in [0.6, 0.8, 0.9] {
            for seed in seeds(1, tier(1, 8)) {
                let run = Run {
                    seed,
                    rtt,
                    bottleneck: Bottleneck::new().rate_bits(rate).queue_bytes(64_000),
                    interval: Duration::from_secs_f64(274.0 * 8.0 / rate as f64 / load),
                    count: 4_000,
                    is_one_way: true,
                    ..Run::new(200, 0, loss)
                };
                let (with, without) = (run.run().p95, run.without_fec(0).run().p95);
                assert!(
                    with < without.mul_f64(1.3),
                    "seed {seed}, {load} of {rate}: {with:?}, {without:?}"
                );
            }
        }
    }
}

/// The link pauses for 300 ms in every 3 s, so its pauses set the tail latency.
#[test]
fn fec_rests_while_more_packets_are_late_than_lost() {
    let mut run = Run::new(200, 20, 0.01);
    let steady = run.run();
    run.bottleneck = run.bottleneck.recorded_capacity((300..3_000).map(ms));
    let pausing = run.run();
    assert!(
        pausing.overhead() < steady.overhead() / 2.0,
        "{pausing:?}, {steady:?}"
    );
}

#[test]
fn outage_starts_no_fec_but_random_loss_after_it_does() {
    for (interval, outage) in [(20, 1_500), (500, 2_500), (1_000, 6_600), (1_000, 30_000)] {
        let [clean, lossy] = [0.0, 0.05].map(|loss| {
            let run = Run {
                count: 1_000,
                outage: Some(ms(outage)),
                ..Run::new(200, interval, loss)
            };
            run.run()
        });
        println!(
            "every {interval} ms, outage of {outage} ms: {:.2}, with loss {:.2}",
            clean.overhead(),
            lossy.overhead()
        );
        assert!(clean.retransmitted() > 0.0, "{clean:?}");
        assert_eq!(clean.client.repair_bytes_sent, 0);
        assert!(lossy.overhead() > 0.5, "{lossy:?}");
    }
}
