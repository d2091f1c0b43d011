//! Which listener a bind conflicts with, and which one a connect reaches, as in Linux.
//!
//! Each listener has an endpoint of the simulator. That of a loopback address has a private address there,
//! which only its own host is given.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use aqueduct_sim::HostId;

use super::network::Network;

/// The ports that a bind to port 0 chooses from.
const FREE_PORTS: std::ops::Range<u16> = 30_000..40_000;

/// Returns whether a listener that is bound to `bound` takes what is sent to `to`, an address of its host.
fn covers(bound: IpAddr, to: IpAddr) -> bool {
    bound == to || (bound.is_unspecified() && (bound.is_ipv6() || to.is_ipv4()))
}

/// Returns the source address of a connection to an address of the same host.
pub(super) fn source_for(to: IpAddr) -> IpAddr {
    match to {
        IpAddr::V4(_) if to.is_loopback() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V4(_) => to,
        IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
    }
}

impl Network {
    /// Returns the endpoint for a new listener, and the address that it is bound to.
    pub(super) fn reserve(
        &mut self,
        host: HostId,
        addr: SocketAddr,
    ) -> io::Result<(HostId, SocketAddr)> {
        let ip = addr.ip();
        if !ip.is_unspecified() && !self.is_own(host, ip) {
            let why = format!("{ip} is not the address of host {:?}", self.sim.name(host));
            return Err(io::Error::new(io::ErrorKind::AddrNotAvailable, why));
        }
        let mut free = |port| {
            let addr = SocketAddr::new(ip, port);
            let taken = self.find(host, port, |it| covers(it, ip) || covers(ip, it));
            taken
                .is_none()
                .then(|| self.endpoint(host, addr))?
                .zip(Some(addr))
        };
        let reserved = match addr.port() {
            0 => FREE_PORTS.into_iter().find_map(free),
            port => free(port),
        };
        Ok(reserved.ok_or(io::ErrorKind::AddrInUse)?)
    }

    /// Returns whether `to` is an address of `host` at which nothing listens.
    pub(super) fn is_closed_here(&self, host: HostId, to: SocketAddr) -> bool {
        self.is_own(host, to.ip())
            && self
                .find(host, to.port(), |it| covers(it, to.ip()))
                .is_none()
    }

    /// Returns the address in the simulator to which a connection from `host` sends.
    pub(super) fn route(&mut self, host: HostId, to: SocketAddr) -> io::Result<SocketAddr> {
        let refused = |why: String| Err(io::Error::new(io::ErrorKind::ConnectionRefused, why));
        let server = match self.is_own(host, to.ip()) {
            true => host,
            false => match self.sim.host_with_ip(to.ip()) {
                Some(server) => server,
                None => return Ok(to),
            },
        };
        if !self.sim.has_link(host, server) {
            let [from, to] = [host, server].map(|it| self.sim.name(it));
            let why = format!("host {from:?} has no link to {to:?}");
            return Err(io::Error::new(io::ErrorKind::HostUnreachable, why));
        }
        let is_reached =
            |it: IpAddr| covers(it, to.ip()) || !(it.is_loopback() || to.ip().is_loopback());
        let listener = self.find(server, to.port(), is_reached);
        if listener.is_none() && self.find(server, to.port(), |_| true).is_some() {
            return refused(format!(
                "the listener at port {} is bound to another address than {}; bind it to 0.0.0.0",
                to.port(),
                to.ip()
            ));
        }
        // Only an endpoint that exists can refuse a connection.
        let endpoint = listener
            .map(|it| it.0)
            .or_else(|| self.endpoint(server, to));
        Ok(endpoint.map_or(to, |it| self.sim.address(it)))
    }

    pub(super) fn is_own(&self, host: HostId, ip: IpAddr) -> bool {
        ip.is_loopback() || ip == self.sim.address(host).ip()
    }

    /// Returns the endpoint and the address of a host's listener at a port.
    fn find(
        &self,
        host: HostId,
        port: u16,
        matches: impl Fn(IpAddr) -> bool,
    ) -> Option<(HostId, SocketAddr)> {
        let waiting = self.waiting.borrow();
        let all = waiting.listeners.iter().filter(|it| it.1.host == host);
        all.map(|(endpoint, it)| (*endpoint, it.bound))
            .find(|(_, bound)| bound.port() == port && matches(bound.ip()))
    }

    /// Returns the endpoint at an address of a host, unless an outgoing connection has its port.
    fn endpoint(&mut self, host: HostId, addr: SocketAddr) -> Option<HostId> {
        if !addr.ip().is_loopback() {
            return self.sim.port(host, addr.port());
        }
        let known = self.loopback_ports.entry((host, addr));
        Some(*known.or_insert_with(|| self.sim.private_port(host, addr.port())))
    }
}
