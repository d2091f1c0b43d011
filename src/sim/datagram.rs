//! A datagram in transit.

use aqueduct_proto::wire::Ecn;

/// A datagram with its addresses and ECN field.
#[derive(Clone, Debug)]
pub(super) struct Datagram {
    pub(super) from: std::net::SocketAddr,
    pub(super) to: std::net::SocketAddr,
    pub(super) bytes: Vec<u8>,
    pub(super) ecn: Option<Ecn>,
}
