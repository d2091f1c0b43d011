//! The error for a connection attempt that cannot start.

use std::net::SocketAddr;

use crate::config::ConfigError;

/// The reason why a connection attempt could not start. The endpoint is unchanged.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// Port 0, or an unspecified, broadcast or multicast address.
    #[error("cannot connect to {0}: a unicast address and a nonzero port are required")]
    BadAddress(SocketAddr),
    /// A port used in reflection attacks, on an endpoint that has disabled
    /// [`with_allow_reflector_ports`](crate::EndpointConfig::with_allow_reflector_ports).
    #[error(
        "cannot connect to {0}: the port is used in reflection attacks; see `EndpointConfig::with_allow_reflector_ports`"
    )]
    ReflectorPort(SocketAddr),
    /// The token for a simultaneous open is 0, or another connection is using it.
    #[error("the rendezvous token is 0 or in use")]
    BadToken,
    /// The configuration has a value that is out of range.
    #[error(transparent)]
    BadConfig(#[from] ConfigError),
}
