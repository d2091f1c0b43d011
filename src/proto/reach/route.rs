//! The addresses of a route, and the class of path that it takes.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::wire::{Ecn, Meta, Transmit, Transport};

/// A remote address, and the local address and transport to reach it with.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Route {
    /// The peer's address.
    #[serde(with = "address")]
    pub remote: SocketAddr,
    /// The local IP address, if the socket is bound to a wildcard address.
    pub local_ip: Option<IpAddr>,
    pub transport: Transport,
}

impl Route {
    /// Returns the route back to the source of a packet.
    pub(super) fn back_to(meta: &Meta, transport: Transport) -> Self {
        Route {
            remote: meta.from,
            local_ip: meta.to_ip,
            transport,
        }
    }

    /// Addresses a batch to this route.
    #[inline]
    pub(crate) fn transmit(self, ecn: Option<Ecn>) -> Transmit {
        Transmit {
            to: self.remote,
            from_ip: self.local_ip,
            ecn,
        }
    }

    /// Returns whether both routes lead to the same socket of the peer.
    pub(super) fn has_peer_of(&self, other: &Route) -> bool {
        (self.remote, self.transport) == (other.remote, other.transport)
    }

    /// Returns whether the routes differ at most in the peer's port.
    pub(super) fn has_path_of(&self, other: &Route) -> bool {
        (self.remote.ip(), self.transport) == (other.remote.ip(), other.transport)
    }
}

/// The kind of network that carries the packets for an address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PathClass {
    /// The packets stay on this host.
    Loopback,
    /// IPv4, also if a dual-stack socket shows the address as IPv6.
    Ipv4,
    /// IPv6.
    Ipv6,
}

impl PathClass {
    /// Classifies the path to or from `address`.
    #[inline]
    pub fn of(address: SocketAddr) -> Self {
        match address.ip().to_canonical() {
            ip if ip.is_loopback() => PathClass::Loopback,
            IpAddr::V4(_) => PathClass::Ipv4,
            IpAddr::V6(_) => PathClass::Ipv6,
        }
    }

    /// Returns whether this is [`PathClass::Loopback`].
    #[inline]
    pub fn is_loopback(self) -> bool {
        self == PathClass::Loopback
    }
}

/// Serializes a socket address including its IPv6 flow label and scope ID. Serde's own format omits
/// both, and a link-local address is unusable without its scope ID.
pub(crate) mod address {
    use std::net::SocketAddr;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(crate) fn serialize<S: Serializer>(address: &SocketAddr, to: S) -> Result<S::Ok, S::Error> {
        match address {
            SocketAddr::V4(_) => (address, 0, 0),
            SocketAddr::V6(v6) => (address, v6.flowinfo(), v6.scope_id()),
        }
        .serialize(to)
    }

    pub(crate) fn deserialize<'d, D: Deserializer<'d>>(from: D) -> Result<SocketAddr, D::Error> {
        let (mut address, flowinfo, scope_id) = Deserialize::deserialize(from)?;
        if let SocketAddr::V6(v6) = &mut address {
            v6.set_flowinfo(flowinfo);
            v6.set_scope_id(scope_id);
        }
        Ok(address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mapped_addresses_have_the_class_of_their_ipv4_address() {
        for (address, class) in [
            ("127.0.0.1:1", PathClass::Loopback),
            ("[::1]:1", PathClass::Loopback),
            ("[::ffff:127.0.0.1]:1", PathClass::Loopback),
            ("[::ffff:192.0.2.1]:1", PathClass::Ipv4),
            ("[2001:db8::1]:1", PathClass::Ipv6),
        ] {
            assert_eq!(PathClass::of(address.parse().unwrap()), class, "{address}");
        }
    }
}
