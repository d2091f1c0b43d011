//! An object-safe interface to the transports that the benchmarks compare.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use super::transport::Transport;
use super::works::{self, Bulk};

/// The workloads that a transport can run. An unsupported workload returns `None`.
pub trait Carrier {
    /// Returns the transport's name in tables.
    fn name(&self) -> &'static str;
    /// Runs the server forever.
    fn serve(&self) -> io::Result<()>;
    /// Measures a bulk transfer. See [`works::bulk`].
    fn bulk(&self, server: SocketAddr, number: u64, write: usize, total: u64) -> io::Result<Bulk>;
    /// Measures round-trip times. See [`works::ping_pong`].
    fn ping_pong(&self, server: SocketAddr, size: usize, count: u64) -> io::Result<Vec<u64>>;
    /// Times `count` consecutive connections. See [`works::connects`].
    fn connects(&self, server: SocketAddr, count: u64) -> io::Result<Option<Duration>>;
}

impl<T: Transport> Carrier for T {
    fn name(&self) -> &'static str {
        Transport::name(self)
    }

    fn serve(&self) -> io::Result<()> {
        works::serve(self)
    }

    fn bulk(&self, server: SocketAddr, number: u64, write: usize, total: u64) -> io::Result<Bulk> {
        works::bulk(self, server, number, write, total)
    }

    fn ping_pong(&self, server: SocketAddr, size: usize, count: u64) -> io::Result<Vec<u64>> {
        works::ping_pong(self, server, size, count)
    }

    fn connects(&self, server: SocketAddr, count: u64) -> io::Result<Option<Duration>> {
        works::connects(self, server, count).map(Some)
    }
}
