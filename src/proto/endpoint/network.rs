//! Groups source addresses, because one host can have many.

use std::net::{IpAddr, Ipv6Addr};

/// An IPv4 /24 or an IPv6 /56.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Network(Ipv6Addr);

impl Network {
    pub(super) fn of(ip: IpAddr) -> Self {
        let (ip, mask) = match ip.to_canonical() {
            IpAddr::V4(ip) => (ip.to_ipv6_mapped(), u128::MAX << 8),
            IpAddr::V6(ip) => (ip, u128::MAX << 72),
        };
        Network(ip & Ipv6Addr::from_bits(mask))
    }

    pub(super) fn octets(self) -> [u8; 16] {
        self.0.octets()
    }
}
