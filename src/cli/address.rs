//! Parses address arguments.

use std::net::{SocketAddr, ToSocketAddrs};

/// Checks that `text` has the form `HOST:PORT`. The name is resolved later, for each connection, so
/// that DNS changes take effect.
pub(crate) fn host_and_port(text: &str) -> Result<String, &'static str> {
    match text
        .rsplit_once(':')
        .map(|(host, port)| (host, port.parse()))
    {
        Some((host, Ok(1..=u16::MAX))) if !host.is_empty() => Ok(text.to_owned()),
        _ => Err("expected HOST:PORT, such as 127.0.0.1:22"),
    }
}

pub(crate) fn listen_address(text: &str) -> Result<SocketAddr, &'static str> {
    let first = text.to_socket_addrs().ok().and_then(|mut all| all.next());
    first.ok_or("expected HOST:PORT, such as 127.0.0.1:4000, or 0.0.0.0:4000 for all interfaces")
}
