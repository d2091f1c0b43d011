//! Failover and the TCP fallback never do worse than waiting for the original route.
//!
//! Each scenario has one fault, after which that route works again. It runs twice: as shipped, and
//! with a client that can only probe that route. A stream has *resumed* when it has delivered a set amount
//! beyond what it had delivered when the fault began.

use std::time::Duration;

use aqueduct::sim::apps::{Echo, Ending, Requests, Responder, Transfer};
use aqueduct::sim::{ConnectionKey, Fate, HostId, Link, Loss, Rejecter, Rng, Sim, TcpFault, seeds};
use aqueduct::{Config, TcpMode};
use aqueduct_secure::{PrivateKey, Security};
use aqueduct_testkit::{expect_speed, tier};

use crate::sim::crowd::{Clients, Crowd, Shape};
use crate::sim::random::scenario_count;
use crate::sim::{Pair, ms, secs};

const ENDLESS: u64 = 1 << 40;
/// Longer than any backoff.
const RESUME_MAX: Duration = secs(200);
/// Rare scenarios that fail if trials or stall reports shift the timers of the route in use, or if
/// the probe that ends an outage gets only an ACK.
const TIMER_SEEDS: [u64; 9] = [
    2_000, 3_652, 4_346, 4_828, 5_898, 11_708, 25_631, 40_213, 46_757,
];
/// Rare scenarios in which an ICMP error starts the outage before the first timeout.
const EARLY_OUTAGE_SEEDS: [u64; 6] = [
    4_294_968_034,
    330_712_488_299,
    330_712_514_048,
    330_712_519_684,
    330_712_521_211,
    6_102_366_714_719_109_194,
];
/// Rare scenarios in which the probe that ends an outage closely follows another.
const CLOSE_PROBE_SEEDS: [u64; 3] = [4_294_967_814, 330_712_499_257, 330_712_506_073];

#[derive(Clone, Copy, PartialEq, Debug)]
enum Traffic {
    /// One request at a time.
    Requests,
    /// Small writes at a steady rate, which the server echoes.
    Typing,
    /// Small writes by the server.
    Feed,
    Upload,
    Download,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Fault {
    /// The link holds its packets, and then delivers them.
    Hold,
    /// The link drops its packets.
    Cut,
    /// The process that sends on the link is paused.
    Pause,
    /// A firewall rejects the datagrams on the link.
    Reject(Rejecter),
}

impl Fault {
    /// Starts the fault on one link. A cut lasts until the caller heals it.
    fn begin(self, sim: &mut Sim, (from, to): (HostId, HostId), time: Duration) {
        match self {
            Fault::Hold => sim.hold(from, to, time),
            Fault::Cut => sim.partition_one_way(from, to),
            Fault::Pause => sim.pause(from, time),
            Fault::Reject(by) => sim.reject(to, by, time),
        }
    }
}

#[derive(Clone, Debug)]
struct Scenario {
    seed: u64,
    rtt: Duration,
    rate_bits: u64,
    queue_bytes: u64,
    loss: f64,
    traffic: Traffic,
    fault: Fault,
    /// Whether the fault affects the uplink, and the downlink.
    directions: [bool; 2],
    begins: Duration,
    lasts: Duration,
    tcp: TcpMode,
    /// UDP never works, so the original route is a TCP connection.
    is_udp_blocked: bool,
    /// Every other new flow reaches a second server.
    has_balancer: bool,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Client {
    Shipped,
    Waiting,
}

impl Scenario {
    fn random(seed: u64) -> Self {
        use {Fault::*, Traffic::*};
        let mut rng = Rng::new(seed, "never worse");
        let rejecter = rng.pick(&[Rejecter::Host, Rejecter::Router]);
        let fault = rng.pick(&[Hold, Hold, Hold, Cut, Cut, Pause, Reject(rejecter)]);
        let longest = match fault {
            // A longer rejection by the host rightly ends the connection.
            Reject(Rejecter::Host) => ms(4_900),
            _ => rng.pick(&[secs(3), secs(10), secs(40)]),
        };
        let tcp = rng.pick(&[TcpMode::Off, TcpMode::Fallback]);
        Scenario {
            seed,
            rtt: ms(rng.pick(&[4, 20, 40, 80, 200, 600])),
            rate_bits: rng.pick(&[500_000, 2_000_000]),
            queue_bytes: rng.pick(&[30_000, 750_000]),
            loss: 0.0,
            traffic: rng.pick(&[Requests, Typing, Feed, Upload, Download]),
            fault,
            directions: rng.pick(&[[true, false], [false, true], [true, true]]),
            begins: ms(200) + rng.duration(secs(2)),
            lasts: rng.duration(longest),
            tcp,
            is_udp_blocked: tcp == TcpMode::Fallback && rng.chance(0.3),
            has_balancer: rng.chance(0.25),
        }
    }

    /// Returns how much later than a waiting client the shipped one may resume.
    fn allowance(&self) -> Duration {
        self.rtt * 3 + ms(300)
    }

    /// Returns the time from the end of the fault until the stream has resumed.
    fn run(&self, config: &Config, client: Client) -> Duration {
        let (mut pair, other, key) = self.connect(config, client);
        pair.sim.run_for(self.begins);
        // The amount exceeds what can be in flight, so the sender must be making progress again.
        let wanted = match self.traffic {
            Traffic::Requests => 5 * 400,
            Traffic::Typing | Traffic::Feed => {
                let ends = 1 + u64::from(self.traffic == Traffic::Typing);
                (self.lasts + self.rtt * 2 + ms(300)).as_millis() as u64 * ends
            }
            Traffic::Upload | Traffic::Download => {
                let flight = |it| pair.sim.info(it).map_or(0, |it| it.bytes_in_flight);
                flight(key) + flight(pair.peer(key)) + 10_000
            }
        };
        let goal = pair.sim.bytes_delivered() + wanted;
        self.disturb(&mut pair, other);
        let (ended, sim) = (pair.sim.now(), &mut pair.sim);
        sim.run_until(RESUME_MAX, |sim| {
            sim.bytes_delivered() >= goal || sim.is_closed(key)
        });
        let took = sim.now() - ended;
        if sim.bytes_delivered() < goal || sim.is_closed(key) {
            sim.fail(&format!("{client:?} did not resume: {self:?}"));
        }
        took
    }

    fn connect(&self, config: &Config, client: Client) -> (Pair, HostId, ConnectionKey) {
        let link = Link::new()
            .delay(self.rtt / 2)
            .loss(Loss::random(self.loss));
        let link = link.rate_bits(self.rate_bits).queue_bytes(self.queue_bytes);
        let mut pair = Pair::new(self.seed, link.clone());
        let (sim, host) = (&mut pair.sim, pair.client);
        let other = sim.add_host("other server");
        sim.link(host, other, link);
        let config = config.clone().with_tcp(match client {
            Client::Waiting if !self.is_udp_blocked => TcpMode::Off,
            _ => self.tcp,
        });
        let mut servers = [pair.server, other];
        for server in servers {
            self.listen(sim, server, config.clone().with_pool(self.has_balancer));
            if self.is_udp_blocked {
                sim.filter(host, server, |_| Fate::Drop);
            }
        }
        // If UDP is blocked, the second flow is the one that connects.
        servers.rotate_left(usize::from(self.is_udp_blocked));
        let to = match self.has_balancer {
            true => sim.add_balancer(&servers),
            false => sim.address(pair.server),
        };
        let key = match self.traffic {
            Traffic::Requests => {
                sim.connect_to(host, to, config, Requests::new(u32::MAX, 200, 200))
            }
            Traffic::Typing => sim.connect_to(host, to, config, trickle()),
            Traffic::Upload => sim.connect_to(host, to, config, Transfer::send(ENDLESS)),
            Traffic::Feed | Traffic::Download => sim.connect_to(host, to, config, sink()),
        };
        let key = key.expect("a valid address");
        assert!(sim.run_until(secs(30), |sim| {
            sim.connection(key).is_some_and(|it| it.is_confirmed())
        }));
        if client == Client::Waiting {
            sim.enable_outage_probes(key);
            sim.set_tcp_fault(host, TcpFault::StallNew);
        }
        (pair, other, key)
    }

    fn listen(&self, sim: &mut Sim, host: HostId, config: Config) {
        match self.traffic {
            Traffic::Requests => sim.listen(host, config, || Responder::new(200, 200)),
            Traffic::Typing => sim.listen(host, config, Echo::default),
            Traffic::Feed => sim.listen(host, config, trickle),
            Traffic::Upload => sim.listen(host, config, sink),
            Traffic::Download => sim.listen(host, config, || Transfer::send(ENDLESS)),
        }
    }

    /// A server of a pool that alone is silent for 8 s counts as dead, so a long fault hits the `other` too.
    fn disturb(&self, pair: &mut Pair, other: HostId) {
        let (sim, client) = (&mut pair.sim, pair.client);
        let hits_both = self.has_balancer && self.lasts > secs(6);
        let servers = &[pair.server, other][..1 + usize::from(hits_both)];
        for &server in servers {
            let links = [(client, server), (server, client)];
            for (link, _) in links.into_iter().zip(self.directions).filter(|it| it.1) {
                self.fault.begin(sim, link, self.lasts);
            }
        }
        sim.run_for(self.lasts);
        servers.iter().for_each(|it| sim.heal(client, *it));
    }
}

/// Writes one byte per millisecond.
fn trickle() -> Transfer {
    Transfer::send(ENDLESS).writes_of(100).writes_every(ms(100))
}

fn sink() -> Transfer {
    Transfer::sink().ending(Ending::Stay)
}

pub(crate) fn secure() -> Config {
    let key = PrivateKey::generate().expect("randomness");
    Config::new().with_security(Security::new(&key, [key.public_key()]))
}

fn compare_pairs(config: &Config) {
    let mut late = Vec::new();
    // These replay exact runs, which another set of seeds would change.
    let replays = EARLY_OUTAGE_SEEDS.into_iter().chain(CLOSE_PROBE_SEEDS);
    let replays = replays.filter(|it| aqueduct::sim::seed(*it) == *it);
    for seed in seeds(1, scenario_count()).chain(TIMER_SEEDS).chain(replays) {
        let scenario = Scenario::random(seed);
        let [shipped, waiting] =
            [Client::Shipped, Client::Waiting].map(|it| scenario.run(config, it));
        if shipped > waiting + scenario.allowance() {
            println!("{shipped:.2?} instead of {waiting:.2?}: {scenario:?}");
            late.push(seed);
        }
    }
    expect_speed(
        late.is_empty(),
        format!("these seeds resumed late: {late:?}"),
    );
}

#[test]
fn plaintext_stream_resumes_no_later_than_by_waiting() {
    compare_pairs(&Config::new());
}

#[test]
#[ignore = "runs in the full tier"]
fn secure_stream_resumes_no_later_than_by_waiting() {
    compare_pairs(&secure());
}

/// The two runs of a scenario lose different packets, so only their distributions are comparable.
#[test]
fn lossy_streams_resume_no_later_than_by_waiting() {
    let configs = [Config::new(), secure()];
    let (mut shipped, mut waiting) = (Vec::new(), Vec::new());
    // With fewer scenarios, two unlucky ones would decide the 99th percentile.
    for seed in seeds(1, scenario_count().max(600)) {
        let scenario = Scenario {
            loss: Rng::new(seed, "loss").pick(&[0.01, 0.05]),
            ..Scenario::random(seed)
        };
        let config = &configs[usize::from(seed % 2 == 0)];
        shipped.push(scenario.run(config, Client::Shipped));
        waiting.push(scenario.run(config, Client::Waiting) + scenario.allowance());
    }
    shipped.sort();
    waiting.sort();
    for percent in [10, 25, 50, 75, 90, 99] {
        let [shipped, limit] = [&shipped, &waiting].map(|it| it[it.len() * percent / 100]);
        println!("percentile {percent}: {shipped:.2?}, limit {limit:.2?}");
        assert!(shipped <= limit);
    }
}

/// The replacement link reaches the other server, which answers with UNKNOWN.
#[test]
fn paused_server_behind_a_balancer_keeps_its_tcp_streams() {
    for seed in seeds(1, 10) {
        let scenario = Scenario {
            traffic: Traffic::Requests,
            fault: Fault::Pause,
            directions: [false, true],
            lasts: secs(15) * (1 + seed as u32 % 3),
            tcp: TcpMode::Fallback,
            is_udp_blocked: true,
            has_balancer: true,
            ..Scenario::random(seed)
        };
        let took = scenario.run(&Config::new(), Client::Shipped);
        assert!(took < scenario.rtt * 5 + ms(300), "{took:?}: {scenario:?}");
    }
}

/// Linux retransmits after 200 ms plus the RTT, and then doubles that wait.
#[test]
fn requests_resume_sooner_than_with_the_backoff_of_tcp() {
    let (mut ours, mut tcp) = (Duration::ZERO, Duration::ZERO);
    for seed in seeds(1, 200) {
        let scenario = Scenario {
            traffic: Traffic::Requests,
            fault: Fault::Cut,
            lasts: Rng::new(seed, "cut").duration(secs(8)),
            tcp: TcpMode::Off,
            is_udp_blocked: false,
            ..Scenario::random(seed)
        };
        ours += scenario.run(&Config::new(), Client::Shipped);
        let mut retransmissions = (1..).map(|it| (scenario.rtt + ms(200)) * ((1 << it) - 1));
        let first_to_pass = retransmissions
            .find(|at| *at >= scenario.lasts)
            .expect("a time");
        tcp += first_to_pass - scenario.lasts + scenario.rtt * 5;
    }
    println!(
        "mean of seeds from 1: {:.2?}, TCP {:.2?}",
        ours / 200,
        tcp / 200
    );
    assert!(ours < tcp);
}

#[test]
fn crowd_resumes_no_later_than_without_trials() {
    let mut worse = 0;
    for seed in seeds(1, scenario_count() / tier(30, 10)) {
        let mut rng = Rng::new(seed, "crowd");
        let (clients, count) = (rng.pick(&Clients::ALL), rng.pick(&[100, 300]));
        let (rtt, rate_bits) = (
            ms(rng.pick(&[4, 40, 200])),
            u64::from(count) * rng.pick(&[10_000, 1_000_000]),
        );
        let config = if rng.chance(0.2) {
            secure()
        } else {
            Config::new()
        };
        let (fault, lasts) = (
            rng.pick(&[Fault::Hold, Fault::Cut, Fault::Pause]),
            rng.duration(secs(8)),
        );
        let is_uplink = rng.chance(0.5);
        let [shipped, control] = [true, false].map(|has_failover| {
            let mut crowd = Crowd::connect(
                seed,
                &config,
                Shape {
                    clients,
                    count,
                    rtt,
                    rate_bits,
                    has_failover,
                },
            );
            crowd.start(secs(1), secs(1), lasts + secs(5));
            let (sim, server) = (&mut crowd.sim, crowd.server);
            sim.run_for(secs(1));
            for host in crowd.hosts.iter().copied() {
                let (from, to) = if is_uplink {
                    (host, server)
                } else {
                    (server, host)
                };
                fault.begin(sim, (from, to), lasts);
                sim.after(lasts, move |sim| sim.heal(from, to));
            }
            crowd.finish()
        });
        println!(
            "seed {seed}: {count} of {clients:?}, {rtt:?}, {rate_bits} bit/s, {fault:?} {is_uplink} for {lasts:.1?}: {shipped:.1?}, control {control:.1?}"
        );
        let is_late = shipped.slowest > control.slowest + rtt * 3 + ms(300);
        // Separate processes cannot leave their trials to each other.
        let factor = if clients == Clients::Separate {
            1.5
        } else {
            1.25
        };
        let is_wasteful = shipped.packets_per_request > control.packets_per_request * factor;
        worse += u32::from(is_late || is_wasteful);
    }
    assert_eq!(worse, 0, "replay one with AQUEDUCT_SEED");
}
