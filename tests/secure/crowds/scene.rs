//! Secure clients on separate hosts, which each make one request to a server.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use aqueduct::Config;
use aqueduct::protocol::connection::ReadError;
use aqueduct::protocol::wire::{self, Kind};
use aqueduct::sim::apps::Echo;
use aqueduct::sim::{Bottleneck, ConnectionKey, Fate, HostId, Io, Link, Loss, Sim};

use crate::secure::identities::Identities;
use crate::secure::path::LIMIT;

const REQUEST: [u8; 100] = [7; 100];
/// Linux doubles the usual `net.core.rmem_max` of 212,992 bytes.
const USUAL_BUFFER: usize = 425_984;

/// The path that all clients share, and the server's speed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Conditions {
    pub(super) rtt: Duration,
    pub(super) up_bits: u64,
    pub(super) down_bits: u64,
    pub(super) queue_bytes: u64,
    pub(super) loss: f64,
    pub(super) handshake_cost: Duration,
}

impl Conditions {
    pub(super) const AMPLE: Self = Conditions {
        rtt: Duration::from_millis(40),
        up_bits: 1_000_000_000,
        down_bits: 1_000_000_000,
        queue_bytes: 5_000_000,
        loss: 0.0,
        handshake_cost: Duration::ZERO,
    };
}

pub(super) struct Scene {
    pub(super) sim: Sim,
    pub(super) server: HostId,
    identities: Identities,
    links: [Link; 2],
    nat_port: u16,
    honest: Vec<ConnectionKey>,
    refused: Vec<ConnectionKey>,
    times: Rc<RefCell<Vec<Duration>>>,
}

/// What happened to the honest clients.
#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) failed: usize,
    pub(super) failed_after_connect: usize,
    pub(super) mean: Duration,
    pub(super) slowest: Duration,
}

impl Scene {
    pub(super) fn new(seed: u64, identities: &Identities, conditions: Conditions) -> Self {
        let mut sim = Sim::new(seed);
        let server = sim.add_host("server");
        sim.listen(server, identities.server.clone(), Echo::default);
        sim.set_socket_buffer(server, USUAL_BUFFER);
        sim.set_packet_cost(server, Duration::from_micros(5));
        sim.set_handshake_cost(server, conditions.handshake_cost);
        let links = [conditions.up_bits, conditions.down_bits].map(|rate| {
            let shared = Bottleneck::new()
                .rate_bits(rate)
                .queue_bytes(conditions.queue_bytes);
            Link::new()
                .delay(conditions.rtt / 2)
                .loss(Loss::Random(conditions.loss))
                .through(sim.add_bottleneck(shared))
        });
        Scene {
            sim,
            server,
            identities: identities.clone(),
            links,
            nat_port: 20_000,
            honest: Vec::new(),
            refused: Vec::new(),
            times: Rc::default(),
        }
    }

    pub(super) fn add_host(&mut self) -> HostId {
        let (host, [up, down]) = (self.sim.add_host("client"), self.links.clone());
        self.sim.link_one_way(host, self.server, up);
        self.sim.link_one_way(self.server, host, down);
        host
    }

    /// Adds a host that shares one IP address with the others of its kind.
    pub(super) fn add_host_behind_nat(&mut self) -> HostId {
        let host = self.add_host();
        self.nat_port += 1;
        self.sim
            .rebind_to(host, SocketAddr::from(([192, 0, 2, 1], self.nat_port)));
        host
    }

    pub(super) fn start_honest(&mut self, host: HostId) {
        let key = self.request(host, self.identities.client.clone());
        self.honest.push(key);
    }

    pub(super) fn start_crowd(&mut self, count: u64) {
        for _ in 0..count {
            let host = self.add_host();
            self.start_honest(host);
        }
    }

    pub(super) fn start_refused(&mut self, host: HostId) {
        let key = self.request(host, self.identities.refused.clone());
        self.refused.push(key);
    }

    /// Starts a client that validates its address, sends its ClientHello, and falls silent.
    pub(super) fn start_silent(&mut self, host: HostId) {
        let mut is_silent = false;
        self.sim.filter(host, self.server, move |passing| {
            let fate = if is_silent { Fate::Drop } else { Fate::Pass };
            is_silent |= wire::peek(passing.bytes).unwrap().kind == Kind::Dgram;
            fate
        });
        self.sim.filter(self.server, host, |passing| {
            match wire::peek(passing.bytes).unwrap().kind {
                Kind::SynAck => Fate::Pass,
                _ => Fate::Drop,
            }
        });
        let config = self.identities.client.clone().with_fast_handshake(false);
        self.request(host, config.with_connect_timeout(Duration::from_secs(1)));
    }

    fn request(&mut self, host: HostId, config: Config) -> ConnectionKey {
        let (begin, times) = (self.sim.now(), Rc::clone(&self.times));
        let (mut has_sent, mut echo) = (false, [0; REQUEST.len()]);
        self.sim
            .connect(host, self.server, config, move |io: &mut Io<'_>| {
                has_sent = has_sent || (io.is_open() && io.write(&REQUEST).is_ok());
                match io.read(&mut echo) {
                    Err(ReadError::Blocked) => return,
                    Err(_) => {}
                    Ok(_) => {
                        assert_eq!(echo, REQUEST);
                        times.borrow_mut().push(io.now() - begin);
                    }
                }
                io.close();
            })
    }

    /// Returns how many clients have their response.
    pub(super) fn served(&self) -> usize {
        self.times.borrow().len()
    }

    /// Waits for every result, and checks that each refused client has learned of its refusal.
    pub(super) fn finish(&mut self) -> Outcome {
        for key in self.honest.iter().chain(&self.refused) {
            assert!(self.sim.run_until(LIMIT, |sim| sim.has_left(*key)));
        }
        let reports = self.honest.iter().map(|key| self.sim.report(*key));
        let (failed, times) = (reports.filter(|it| it.read == 0), self.times.borrow());
        let outcome = Outcome {
            failed: failed.clone().count(),
            failed_after_connect: failed.filter(|it| it.opened_at.is_some()).count(),
            mean: times.iter().sum::<Duration>() / times.len().max(1) as u32,
            slowest: times.iter().copied().max().unwrap_or(Duration::MAX),
        };
        println!(
            "seed {}, {} clients: {outcome:.2?}",
            self.sim.seed(),
            self.honest.len()
        );
        for key in &self.refused {
            let error = self.sim.report(*key).failure.clone().unwrap();
            assert_eq!(
                error.kind(),
                std::io::ErrorKind::PermissionDenied,
                "{error}"
            );
        }
        outcome
    }
}
