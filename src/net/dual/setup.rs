//! Checks a configuration, and binds one port number for both protocols.

use std::io;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs, UdpSocket};
use std::sync::Arc;

use aqueduct_proto::config::{Config, EndpointConfig, TcpMode};
use socket2::{Domain, SockRef, Socket, Type};

use crate::binding::{Binding, PORT_TRIES, Start, try_each};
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

/// Binds the address of the application's listener for UDP, and makes that listener non-blocking.
pub(super) fn bind_beside(
    tcp: &TcpListener,
    config: &Config,
    start: Start,
) -> io::Result<crate::Listener> {
    check(config)?;
    let aqueduct = match bind_with_scope_of(tcp)? {
        Some(udp) => crate::Listener::new(
            Binding::from_foreign_socket(udp, EndpointConfig::default(), config, start)?,
            Arc::new(config.clone()),
        ),
        None => crate::Listener::bind_with_driver(tcp.local_addr()?, config, start),
    }?;
    tcp.set_nonblocking(true)?;
    Ok(aqueduct)
}

/// Binds a UDP socket to the same device and address families as `tcp`. Returns `None` if those are
/// the defaults, because only an ordinary bind can take over the port from an earlier listener.
fn bind_with_scope_of(tcp: &TcpListener) -> io::Result<Option<UdpSocket>> {
    let (addr, tcp) = (tcp.local_addr()?, SockRef::from(tcp));
    let udp = Socket::new(Domain::for_address(addr), Type::DGRAM, None)?;
    let mut is_default = true;
    if addr.is_ipv6() && addr.ip().is_unspecified() && tcp.only_v6()? != udp.only_v6()? {
        udp.set_only_v6(tcp.only_v6()?)?;
        is_default = false;
    }
    #[cfg(any(target_os = "linux", target_os = "android"))]
    if let Ok(Some(device)) = tcp.device() {
        udp.bind_device(Some(&device))?;
        is_default = false;
    }
    if is_default {
        return Ok(None);
    }
    udp.bind(&addr.into())?;
    Ok(Some(udp.into()))
}
