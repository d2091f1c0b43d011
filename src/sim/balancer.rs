//! A load balancer that assigns each flow to the next of its servers, and remembers that.

use std::collections::BTreeMap;
use std::net::SocketAddr;

#[derive(Debug)]
pub(super) struct Balancer {
    address: SocketAddr,
    servers: Vec<SocketAddr>,
    /// The server of each client address, by the port that it has sent to.
    flows: BTreeMap<(SocketAddr, u16), SocketAddr>,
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
        if to.ip() == self.address.ip() {
            let mut next = self.servers[self.flows.len() % self.servers.len()];
            if to.port() != self.address.port() {
                next.set_port(to.port());
            }
            *to = *self.flows.entry((*from, to.port())).or_insert(next);
        } else {
            let is_flow = |port: &u16| self.flows.get(&(*to, *port)) == Some(from);
            if let Some(port) = [self.address.port(), from.port()].into_iter().find(is_flow) {
                *from = SocketAddr::new(self.address.ip(), port);
            }
        }
    }
}
