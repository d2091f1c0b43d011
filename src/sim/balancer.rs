//! A load balancer that assigns each flow to the next of its servers, and remembers that.

use std::collections::BTreeMap;
use std::net::SocketAddr;

#[derive(Debug)]
pub(super) struct Balancer {
    address: SocketAddr,
    servers: Vec<SocketAddr>,
    /// The server of each client address.
    flows: BTreeMap<SocketAddr, SocketAddr>,
}

impl Balancer {
    pub(super) fn new(address: SocketAddr, servers: Vec<SocketAddr>) -> Self {
        assert!(!servers.is_empty(), "a balancer needs a server");
        Balancer {
            address,
            servers,
            flows: BTreeMap::new(),
        }
    }

    /// Rewrites the destination of a client's packet, or the source of a server's.
    pub(super) fn translate(&mut self, from: &mut SocketAddr, to: &mut SocketAddr) {
        if *to == self.address {
            let next = self.servers[self.flows.len() % self.servers.len()];
            *to = *self.flows.entry(*from).or_insert(next);
        } else if self.flows.get(to) == Some(from) {
            *from = self.address;
        }
    }
}
