//! A crowd of clients that call one echo server.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use aqueduct::Config;
use aqueduct::protocol::time::Time;
use aqueduct::sim::apps::Echo;
use aqueduct::sim::{App, Bottleneck, ConnectionKey, HostId, Io, Link, Sim};

use crate::sim::secs;

const MESSAGE: [u8; 200] = [7; 200];

/// Where the clients run.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Clients {
    OneProcess,
    /// Four hosts share one IP address.
    BehindNat,
    /// Each connection has its own host.
    Separate,
}

impl Clients {
    pub(crate) const ALL: [Clients; 3] =
        [Clients::OneProcess, Clients::BehindNat, Clients::Separate];
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape {
    pub(crate) clients: Clients,
    pub(crate) count: u32,
    pub(crate) rtt: Duration,
    /// The rate that all clients share, in each direction.
    pub(crate) rate_bits: u64,
    /// Without this, a client sends no trials.
    pub(crate) has_failover: bool,
}

impl Shape {
    /// Returns false if each connection has to probe the server by itself.
    pub(crate) fn shares_probes(self) -> bool {
        self.clients != Clients::Separate
    }
}

pub(crate) struct Crowd {
    pub(crate) sim: Sim,
    pub(crate) server: HostId,
    pub(crate) hosts: Vec<HostId>,
    pub(crate) keys: Vec<ConnectionKey>,
    calls: Rc<RefCell<Calls>>,
    packets_before: u64,
}

/// The plan and the results that all callers share.
#[derive(Default)]
struct Calls {
    /// The time from an echo to the next request.
    pause: Duration,
    end: Time,
    open: usize,
    times: Vec<Duration>,
}

#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) slowest: Duration,
    pub(crate) packets_per_request: f64,
    pub(crate) failovers: u32,
}

impl Crowd {
    /// Opens the connections, and lets each make a few requests.
    pub(crate) fn connect(seed: u64, config: &Config, shape: Shape) -> Self {
        let mut sim = Sim::new(aqueduct::sim::seed(seed));
        let server = sim.add_host("server");
        sim.listen(server, config.clone(), Echo::default);
        let hosts = add_hosts(&mut sim, server, shape);
        let calls = Rc::<RefCell<Calls>>::default();
        let connect = |(_, host): (u32, &HostId)| {
            let caller = Caller {
                calls: Rc::clone(&calls),
                sends_at: Time::ZERO,
                missing: 0,
            };
            sim.run_for(secs(10) / shape.count);
            let key = sim.connect(*host, server, config.clone(), caller);
            if !shape.has_failover {
                sim.enable_outage_probes(key);
            }
            key
        };
        let keys = (0..shape.count)
            .zip(hosts.iter().cycle())
            .map(connect)
            .collect();
        sim.run_for(secs(2));
        let mut crowd = Crowd {
            sim,
            server,
            hosts,
            keys,
            calls,
            packets_before: 0,
        };
        crowd.start(secs(1), secs(1), secs(2));
        crowd.finish();
        crowd
    }

    /// Makes each client begin within `spread`, and keep calling for `time` with these pauses.
    pub(crate) fn start(&mut self, spread: Duration, pause: Duration, time: Duration) {
        let (now, count) = (self.sim.now(), self.keys.len() as u32);
        self.calls.replace(Calls {
            pause,
            end: now + time,
            ..Calls::default()
        });
        self.packets_before = self.packets();
        for (key, index) in self.keys.iter().zip(0..) {
            self.sim
                .with(*key, |io| io.wake_at(now + spread * index / count));
        }
    }

    /// Waits for all responses, and checks that no connection has failed.
    pub(crate) fn finish(&mut self) -> Outcome {
        let (end, pause) = (self.calls.borrow().end, self.calls.borrow().pause);
        self.sim.run_for(end - self.sim.now());
        let is_done = self
            .sim
            .run_until(secs(100), |_| self.calls.borrow().open == 0);
        self.sim.run_for(pause);
        for key in self.sim.connections() {
            assert_eq!(self.sim.report(key).failure, None);
        }
        assert!(is_done, "a request has starved");
        let times = &self.calls.borrow().times;
        assert!(times.len() >= self.keys.len());
        let infos = self.keys.iter().filter_map(|key| self.sim.info(*key));
        Outcome {
            slowest: times.iter().copied().max().expect("a request"),
            packets_per_request: (self.packets() - self.packets_before) as f64 / times.len() as f64,
            failovers: infos.map(|it| it.failovers).sum(),
        }
    }

    fn packets(&self) -> u64 {
        let links = self
            .hosts
            .iter()
            .flat_map(|it| [(*it, self.server), (self.server, *it)]);
        links
            .map(|(from, to)| self.sim.link_stats(from, to).entered)
            .sum()
    }
}

fn add_hosts(sim: &mut Sim, server: HostId, shape: Shape) -> Vec<HostId> {
    let bottleneck = Bottleneck::new()
        .rate_bits(shape.rate_bits)
        .queue_bytes(2_000_000);
    let [up, down] = [(); 2].map(|()| sim.add_bottleneck(bottleneck.clone()));
    let link = Link::new()
        .delay(shape.rtt / 2)
        .rate_bits(10_000_000_000)
        .queue_bytes(2_000_000);
    let count = match shape.clients {
        Clients::OneProcess => 1,
        Clients::BehindNat => 4,
        Clients::Separate => shape.count as u16,
    };
    let add = |index| {
        let host = sim.add_host("client");
        if shape.clients == Clients::BehindNat {
            sim.rebind_to(host, SocketAddr::from(([192, 0, 2, 1], 4_000 + index)));
        }

        sim.link_one_way(host, server, link.clone().through(up));
        sim.link_one_way(server, host, link.clone().through(down));
        host
    };
    (0..count).map(add).collect()
}

/// Sends one message at a time, and records how long its echo took.
struct Caller {
    calls: Rc<RefCell<Calls>>,
    sends_at: Time,
    missing: usize,
}

impl App for Caller {
    fn on_wake(&mut self, io: &mut Io<'_>) {
        let mut calls = self.calls.borrow_mut();
        while let Ok(read @ 1..) = io.read(&mut [0; MESSAGE.len()]) {
            self.missing -= read;
            if self.missing == 0 {
                calls.open -= 1;
                calls.times.push(io.now() - self.sends_at);
                self.sends_at = io.now() + calls.pause;
            }
        }
        if io.now() < self.sends_at {
            io.wake_at(self.sends_at);
        } else if self.missing == 0 && io.now() < calls.end {
            self.missing = io.write(&MESSAGE).expect("an open stream");
            self.sends_at = io.now();
            calls.open += 1;
        }
    }
}
