//! The names and addresses of simulated hosts.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6};

use aqueduct_sim::Sim;

use super::network::Network;

/// Like `tokio::net::ToSocketAddrs`, whose names only tokio can resolve. The same types implement it.
pub trait ToSocketAddrs {
    #[doc(hidden)]
    fn resolve(&self, sim: &Sim) -> io::Result<Vec<SocketAddr>>;
}

/// Resolves an address, in which a name is that of a simulated host.
///
/// # Errors
/// If the address is malformed, or no host has that name.
///
/// # Cancel safety
/// It never waits.
pub async fn lookup_host<A: ToSocketAddrs>(
    host: A,
) -> io::Result<impl Iterator<Item = SocketAddr>> {
    Network::current(|network, _| host.resolve(&network.sim)).map(Vec::into_iter)
}

macro_rules! literals {
    ($($type:ty),*) => {$(
        impl ToSocketAddrs for $type {
            fn resolve(&self, _: &Sim) -> io::Result<Vec<SocketAddr>> {
                Ok(vec![(*self).into()])
            }
        }
    )*};
}

literals!(
    SocketAddr,
    SocketAddrV4,
    SocketAddrV6,
    (IpAddr, u16),
    (Ipv4Addr, u16),
    (Ipv6Addr, u16)
);

impl ToSocketAddrs for [SocketAddr] {
    fn resolve(&self, _: &Sim) -> io::Result<Vec<SocketAddr>> {
        Ok(self.to_vec())
    }
}

impl ToSocketAddrs for (&str, u16) {
    fn resolve(&self, sim: &Sim) -> io::Result<Vec<SocketAddr>> {
        let (name, port) = *self;
        let loopback = (name == "localhost").then_some(Ipv4Addr::LOCALHOST.into());
        let named = || Some(sim.address(sim.host_named(name)?).ip());
        match name.parse().ok().or(loopback).or_else(named) {
            Some(ip) => Ok(vec![SocketAddr::new(ip, port)]),
            None => Err(io::Error::other(format!(
                "no simulated host is named {name:?}"
            ))),
        }
    }
}

impl ToSocketAddrs for (String, u16) {
    fn resolve(&self, sim: &Sim) -> io::Result<Vec<SocketAddr>> {
        (self.0.as_str(), self.1).resolve(sim)
    }
}

impl ToSocketAddrs for str {
    fn resolve(&self, sim: &Sim) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = self.parse() {
            return Ok(vec![address]);
        }
        let parts = self.rsplit_once(':');
        let parts = parts.and_then(|(name, port)| Some((name, port.parse::<u16>().ok()?)));
        let why = || format!("{self:?} is not HOST:PORT");
        parts
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, why()))?
            .resolve(sim)
    }
}

impl ToSocketAddrs for String {
    fn resolve(&self, sim: &Sim) -> io::Result<Vec<SocketAddr>> {
        self.as_str().resolve(sim)
    }
}

impl<T: ToSocketAddrs + ?Sized> ToSocketAddrs for &T {
    fn resolve(&self, sim: &Sim) -> io::Result<Vec<SocketAddr>> {
        T::resolve(self, sim)
    }
}
