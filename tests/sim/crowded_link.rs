//! Many connections share a slow link with a deep queue. Every probe or copy that they send is in the
//! way of their data.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use aqueduct::protocol::time::Time;
use aqueduct::sim::apps::{Echo, Transfer};
use aqueduct::sim::{App, Bottleneck, Io, Link, Loss, Rng, seeds};
use aqueduct::{Config, Congestion, TcpMode};
use aqueduct_testkit::tier;

use crate::sim::never_worse::secure;
use crate::sim::{Pair, ms, secs};

const CONNECTIONS: usize = 100;

#[derive(Clone, Copy, Debug)]
struct Load {
    rate_bits: u64,
    loss: f64,
    mtu: usize,
    message_bytes: usize,
    /// The time from an echo to the next message.
    pause: Duration,
}

type EchoTimes = Rc<RefCell<Vec<Duration>>>;

/// Sends one message at a time, and records how long its echo took.
struct Caller {
    load: Load,
    echo_times: EchoTimes,
    sends_at: Time,
    missing: usize,
}

impl App for Caller {
    fn on_wake(&mut self, io: &mut Io<'_>) {
        while let Ok(read @ 1..) = io.read(&mut [0; 1_000]) {
            self.missing -= read;
            if self.missing == 0 {
                self.echo_times.borrow_mut().push(io.now() - self.sends_at);
                self.sends_at = io.now() + self.load.pause;
            }
        }
        if io.now() < self.sends_at {
            io.wake_at(self.sends_at);
        } else if self.missing == 0 && io.is_open() {
            let message = vec![7; self.load.message_bytes];
            self.missing = io.write(&message).expect("an empty send buffer");
        }
    }
}

/// Opens the connections within about 8 s, and runs them for as long again.
fn start(seed: u64, config: &Config, load: Load) -> (Pair, EchoTimes) {
    let link = Link::new().delay(ms(20)).loss(Loss::random(load.loss));
    let link = link.rate_bits(load.rate_bits).queue_bytes(2_000_000);
    let mut pair = Pair::new(seed, link.mtu(load.mtu));
    let (sim, mut rng) = (&mut pair.sim, Rng::new(seed, "connects"));
    sim.listen(pair.server, config.clone(), Echo::default);
    let echo_times = EchoTimes::default();
    for _ in 0..CONNECTIONS {
        let caller = Caller {
            load,
            echo_times: Rc::clone(&echo_times),
            sends_at: sim.now(),
            missing: 0,
        };
        sim.connect(pair.client, pair.server, config.clone(), caller);
        sim.run_for(ms(60) + rng.duration(ms(40)));
    }
    sim.run_for(secs(8));
    (pair, echo_times)
}

/// Makes one direction hold its packets for up to 8 s, and checks the echoes from `limit` after that.
fn assert_drains_within(limit: Duration, load: Load) {
    for seed in seeds(1, tier(2, 6)) {
        let mut rng = Rng::new(seed, "held link");
        let config = match rng.chance(0.5) {
            true => secure().with_tcp(TcpMode::Fallback),
            false => Config::new(),
        };
        let (
            Pair {
                mut sim,
                client,
                server,
            },
            echo_times,
        ) = start(seed, &config, load);
        let (from, to) = rng.pick(&[(client, server), (server, client)]);
        let hold = secs(1) + rng.duration(secs(7));
        sim.hold(from, to, hold);
        sim.run_for(hold + limit);
        echo_times.take();
        sim.run_for(load.pause * 4);

        let times = echo_times.take();
        assert!(times.len() >= 2 * CONNECTIONS, "{hold:?}: {times:?}");
        assert!(times.iter().all(|it| *it < ms(400)), "{hold:?}: {times:?}");
        // The answer to a trial can leave the queue just when a later packet times out. Both ends
        // may count such a move.
        let moves = sim
            .connections()
            .map(|key| sim.info(key).expect("it is open").failovers);
        assert!(moves.filter(|it| *it > 0).count() <= 4, "{hold:?}");
    }
}

/// The messages and their ACKs take over half of the link's rate.
#[test]
fn queue_drains_after_a_hold_and_no_connection_moves() {
    let load = Load {
        rate_bits: 1_000_000,
        loss: 0.0,
        mtu: 1_472,
        message_bytes: 200,
        pause: ms(500),
    };
    assert_drains_within(secs(5), load);
}

/// One copy of every message occupies the link for 0.9 s.
#[test]
fn large_messages_are_rarely_retransmitted_into_a_paused_link() {
    let load = Load {
        rate_bits: 1_000_000,
        loss: 0.0,
        mtu: 1_472,
        message_bytes: 1_000,
        pause: secs(3),
    };
    assert_drains_within(secs(8), load);
}

#[test]
fn handshakes_on_a_lossy_link_do_not_fill_its_queue() {
    let load = Load {
        rate_bits: 400_000,
        loss: 0.01,
        mtu: 1_472,
        message_bytes: 32,
        pause: secs(1),
    };
    for seed in seeds(1, tier(2, 6)) {
        let (_pair, echo_times) = start(seed, &secure(), load);
        let times = echo_times.take();
        assert!(times.len() >= 8 * CONNECTIONS, "{times:?}");
        let slow = Vec::from_iter(times.iter().filter(|it| **it >= secs(2)));
        // A handshake that loses two packets in a row takes 3 s without any queue.
        assert!(slow.len() <= 2, "{slow:?}");
    }
}

/// With many connections, timeouts send small probes, which pass. So only the loss of data reveals
/// the MTU. The pauses also make connections leave ProbeRTT while they send.
#[test]
fn all_connections_find_a_small_mtu() {
    let load = Load {
        rate_bits: 20_000_000,
        loss: 0.0,
        mtu: 548,
        message_bytes: 20_000,
        pause: secs(3),
    };
    for seed in seeds(1, tier(1, 2)) {
        let (mut pair, echo_times) = start(seed, &Config::new(), load);
        pair.sim.run_for(secs(20));
        echo_times.take();
        pair.sim.run_for(load.pause * 3);
        let times = echo_times.take();
        assert!(times.len() >= 2 * CONNECTIONS, "{times:?}");
        for key in pair.sim.connections() {
            assert_eq!(pair.sim.info(key).map(|it| it.path_mtu), Some(548));
        }
    }
}

/// Returns the mean share of a half-duplex link that uploads deliver in their first two minutes.
/// The queue holds 2 s, and fills only after the connections have measured the path.
fn share_of_uploads(config: &Config, rate_bits: u64, count: usize) -> f64 {
    const TIME: Duration = Duration::from_secs(120);
    let share = |seed| {
        let mut pair = Pair::new(seed, Link::new());
        let (sim, client, server) = (&mut pair.sim, pair.client, pair.server);
        let medium = Bottleneck::new().rate_bits(rate_bits);
        let medium = sim.add_bottleneck(medium.queue_bytes(rate_bits / 4));
        sim.link(client, server, Link::new().delay(ms(20)).through(medium));
        sim.listen(server, config.clone(), Transfer::sink);
        let mut keys = Vec::new();
        for _ in 0..count {
            let key = sim.connect(client, server, config.clone(), |_: &mut Io<'_>| {});
            sim.run_for(ms(300));
            assert!(sim.run_until(secs(10), |sim| sim.report(key).opened_at.is_some()));
            keys.push(key);
        }
        sim.run_for(secs(2));
        for key in keys {
            sim.with(key, |io| io.write(&[7; 200_000]).expect("an open stream"));
        }
        sim.run_for(TIME);
        let share = sim.bytes_delivered() as f64 * 8.0 / TIME.as_secs_f64() / rate_bits as f64;
        println!("seed {seed}: {share:.3}");
        share
    };
    let shares = Vec::from_iter(seeds(1, 8).map(share));
    shares.iter().sum::<f64>() / shares.len() as f64
}

/// The queue's first RTT samples look like a pause, but the RTT never falls again.
#[test]
fn probes_after_a_pause_do_not_keep_a_slow_link_full() {
    let config = Config::new().with_congestion(Congestion::Cubic);
    let share = share_of_uploads(&config, 128_000, 100);
    assert!(share > 0.48, "{share}");
}

/// Three timeouts in a row are common here, and show no burst of random loss.
#[test]
fn probes_for_a_burst_of_loss_do_not_keep_a_slow_link_full() {
    let [plain, secure] = [Config::new(), secure()].map(|it| share_of_uploads(&it, 64_000, 30));
    assert!(plain.midpoint(secure) > 0.37, "{plain}, {secure}");
}
