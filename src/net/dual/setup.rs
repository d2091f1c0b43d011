//! Checks a configuration, and binds one port number for both protocols.

use std::io;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};

use aqueduct_proto::config::{Config, TcpMode};

use crate::binding::{PORT_TRIES, Start, try_each};
use crate::error::invalid;

/// Rejects the settings that cannot hold over plain TCP.
pub(super) fn check(config: &Config) -> io::Result<()> {
    let why = if config.is_secure() {
        "secure mode cannot be combined with plain TCP, because blocking UDP would remove the \
         encryption; use TLS above the stream"
    } else if config.tcp() != TcpMode::Off {
        "the TCP fallback cannot be combined with plain TCP, because both need the same port"
    } else {
        return config.validate().map_err(invalid);
    };
    Err(io::Error::new(io::ErrorKind::InvalidInput, why))
}

/// Binds the first address that works. The TCP listener is non-blocking.
pub(super) fn bind(
    addr: impl ToSocketAddrs,
    config: &Config,
    start: Start,
) -> io::Result<(crate::Listener, TcpListener)> {
    check(config)?;
    // TCP comes first, so that a bind that fails takes over no UDP socket from an earlier listener.
    let bind = |addr: SocketAddr| -> io::Result<_> {
        let tcp = mio::net::TcpListener::bind(addr)?;
        let aqueduct = crate::Listener::bind_with_driver(tcp.local_addr()?, config, start)?;
        Ok((aqueduct, tcp.into()))
    };
    try_each(addr, |addr| {
        let mut retries = 0..if addr.port() == 0 { PORT_TRIES } else { 0 };
        loop {
            match bind(addr) {
                Err(error)
                    if error.kind() == io::ErrorKind::AddrInUse && retries.next().is_some() => {}
                bound => return bound,
            }
        }
    })
}
