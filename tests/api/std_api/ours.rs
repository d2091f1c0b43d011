//! Runs the cases over aqueduct, by importing its types under the names of `std::net`.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use aqueduct::Endpoint;
use aqueduct::config::EndpointConfig;

pub(crate) use aqueduct::{Listener as TcpListener, Stream as TcpStream};

/// True if `TcpStream` and `TcpListener` are the types of `std::net`.
pub(crate) const KERNEL: bool = false;

/// Sets the linger time. `kernel.rs` has the same function for kernel TCP.
pub(crate) fn set_linger(stream: &TcpStream, linger: Option<Duration>) -> io::Result<()> {
    stream.set_linger(linger)
}

/// Returns the linger time. `kernel.rs` has the same function for kernel TCP.
pub(crate) fn linger(stream: &TcpStream) -> io::Result<Option<Duration>> {
    stream.linger()
}

/// Returns a listener that queues two connections. Like Linux, aqueduct queues one more than the
/// backlog.
pub(crate) fn listen_for_two(addr: SocketAddr) -> io::Result<TcpListener> {
    let config = EndpointConfig::default().with_backlog(1);
    Endpoint::builder()
        .endpoint_config(config)
        .bind(addr)?
        .listen()
}

/// An address that drops all SYNs for as long as this value lives.
#[derive(Debug)]
pub(crate) struct BlackHole(UdpSocket);

impl BlackHole {
    /// Binds a UDP socket that is never read.
    pub(crate) fn new(addr: SocketAddr) -> Self {
        BlackHole(UdpSocket::bind(addr).expect("a free port"))
    }

    pub(crate) fn addr(&self) -> SocketAddr {
        self.0.local_addr().expect("its address")
    }
}

mod datagrams;
mod extensions;
mod sockets;

#[path = "cases/mod.rs"]
mod cases;
