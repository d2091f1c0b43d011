//! A load balancer that assigns each flow to one of its servers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};

use super::{HostId, Rng, Sim};

/// A client's address, and the port that it sends to.
type Flow = (SocketAddr, u16);

#[derive(Debug)]
pub(super) struct Balancer {
    address: SocketAddr,
    servers: Vec<SocketAddr>,
    choice: Choice,
    flows: BTreeMap<Flow, SocketAddr>,
    forgotten: BTreeSet<(Flow, SocketAddr)>,
}

#[derive(Debug)]
pub(super) enum Choice {
    /// The next server. This many flows have had one.
    InTurn(usize),
    /// Any server, as by a hash. Replies do not need the balancer's table.
    Hash(Rng),
}

impl Sim {
    /// Adds a load balancer, and returns its address. It assigns each new UDP flow or TCP
    /// connection to the next of `servers`. Clients need a link to each of them. Any other port of its
    /// address leads to the same port of a server.
    ///
    /// # Panics
    /// If `servers` is empty.
    pub fn add_balancer(&mut self, servers: &[HostId]) -> SocketAddr {
        let servers = self.pool(servers);
        self.network.add_balancer(servers, Choice::InTurn(0))
    }

    /// Like [`Sim::add_balancer`], but each flow gets a random server, as from a hash of its addresses
    /// and ports. A server's packets reach the client even if the flow now leads to another server.
    pub fn add_hashing_balancer(&mut self, servers: &[HostId]) -> SocketAddr {
        let (servers, rng) = (self.pool(servers), Rng::new(self.seed, "balancer"));
        self.network.add_balancer(servers, Choice::Hash(rng))
    }

    /// Makes the balancer at this address choose among `servers` for new flows. It keeps the flows that
    /// it has, as during a drain.
    ///
    /// # Panics
    /// If there is no such balancer, or `servers` is empty.
    pub fn set_balancer_pool(&mut self, address: SocketAddr, servers: &[HostId]) {
        self.balancer(address).servers = self.pool(servers);
    }

    /// Like [`Sim::set_balancer_pool`], but the balancer also forgets its flows.
    ///
    /// # Panics
    /// If there is no such balancer, or `servers` is empty.
    pub fn reset_balancer(&mut self, address: SocketAddr, servers: &[HostId]) {
        self.set_balancer_pool(address, servers);
        let balancer = self.balancer(address);
        (balancer.forgotten).extend(std::mem::take(&mut balancer.flows));
    }

    fn balancer(&mut self, address: SocketAddr) -> &mut Balancer {
        let mut all = self.network.balancers.iter_mut();
        all.find(|it| it.address == address).expect("a balancer")
    }

    fn pool(&self, servers: &[HostId]) -> Vec<SocketAddr> {
        assert!(!servers.is_empty(), "a balancer needs a server");
        servers.iter().map(|it| self.address(*it)).collect()
    }
}

impl Balancer {
    pub(super) fn new(address: SocketAddr, servers: Vec<SocketAddr>, choice: Choice) -> Self {
        Balancer {
            address,
            servers,
            choice,
            flows: BTreeMap::new(),
            forgotten: BTreeSet::new(),
        }
    }

    /// Rewrites the destination of a client's packet, or the source of a server's. A packet that it
    /// drops gets a destination that no host has.
    pub(super) fn translate(&mut self, from: &mut SocketAddr, to: &mut SocketAddr) {
        if to.ip() == self.address.ip() {
            *to = self.server_of((*from, to.port()));
            return;
        }
        let ports = [self.address.port(), from.port()].into_iter();
        let current = (ports.clone()).find(|it| self.flows.get(&(*to, *it)) == Some(from));
        let forgotten = || (ports.clone()).find(|it| self.forgotten.contains(&((*to, *it), *from)));
        match (current.or_else(forgotten), &self.choice) {
            (None, _) => {}
            (Some(_), Choice::InTurn(_)) if current.is_none() => {
                *to = (Ipv4Addr::UNSPECIFIED, 0).into()
            }
            (Some(port), _) => *from = SocketAddr::new(self.address.ip(), port),
        }
    }

    fn server_of(&mut self, flow: Flow) -> SocketAddr {
        *self.flows.entry(flow).or_insert_with(|| {
            let index = match &mut self.choice {
                Choice::InTurn(count) => std::mem::replace(count, *count + 1) % self.servers.len(),
                Choice::Hash(rng) => rng.index(self.servers.len()),
            };
            let mut server = self.servers[index];
            if flow.1 != self.address.port() {
                server.set_port(flow.1);
            }
            server
        })
    }
}
