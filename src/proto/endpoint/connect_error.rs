//! Why no connection could be begun.

use std::net::SocketAddr;

use crate::config::ConfigError;

/// Why no connection could be begun; nothing has changed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// Port 0, or an unspecified, broadcast or multicast address.
    #[error("{0} is no address to connect to")]
    BadAddress(SocketAddr),
    /// A port where services usually are that answer forged requests
    /// ([`EndpointConfig::with_allow_reflector_ports`](crate::config::EndpointConfig::with_allow_reflector_ports) allows it).
    #[error(
        "{0} has a port that attacks are reflected from; the endpoint's configuration forbids it"
    )]
    ReflectorPort(SocketAddr),
    /// A rendezvous token of 0, or one that another connection uses.
    #[error("the rendezvous token is 0 or in use")]
    BadToken,
    /// The configuration has a value that is out of range.
    #[error(transparent)]
    BadConfig(#[from] ConfigError),
}
