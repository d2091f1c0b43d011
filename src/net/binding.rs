//! The sockets and shards of one bound address, shared by an endpoint and its listener.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use aqueduct_proto::config::{Config, EndpointConfig};
use aqueduct_proto::endpoint;

use crate::connect::no_address;
use crate::error::invalid;
use crate::exit::drain_at_exit;
use crate::runtime::{self, Shard, SocketOptions, Udp};

/// Starts a shard with a background thread or a tokio task.
pub(super) type Start = fn(endpoint::Endpoint) -> io::Result<Arc<Shard>>;

/// Keeps an endpoint open: its handles and its listener hold it.
pub(super) struct Binding {
    /// What serves it, at least one.
    pub(super) shards: Vec<BoundShard>,
    /// The berth of the next connection to others.
    next: AtomicUsize,
    /// Connections that may wait for `accept`.
    pub(super) backlog: usize,
}

impl Binding {
    /// Validates both configurations and binds the first address that works.
    pub(super) fn bind(
        addr: impl ToSocketAddrs,
        endpoint: EndpointConfig,
        config: &Config,
        start: Start,
    ) -> io::Result<Arc<Self>> {
        endpoint.validate().map_err(invalid)?;
        config.validate().map_err(invalid)?;
        drain_at_exit();
        let endpoint = Arc::new(endpoint);
        try_each(addr, |bind| {
            let mut options = SocketOptions::at(bind, endpoint.socket_buffer());
            let mut shards: Vec<BoundShard> = Vec::new();
            for core in runtime::endpoints(&endpoint)? {
                if let [first] = &shards[..] {
                    first.udp.let_in()?;
                    (options.bind, options.joins) = (first.udp.local, true);
                }
                shards.push(BoundShard::open(start(core)?, &options)?);
            }
            if let [first, _, ..] = &shards[..] {
                first.udp.steer(shards.len())?;
                let shards = shards.iter().map(|it| (it.shard.clone(), it.udp.clone()));
                Shard::form_group(&shards.collect::<Vec<_>>());
            }
            Ok(Arc::new(Binding {
                shards,
                next: AtomicUsize::new(0),
                backlog: endpoint.backlog(),
            }))
        })
    }

    /// Its address.
    pub(super) fn local(&self) -> SocketAddr {
        self.shards[0].udp.local
    }

    /// The shards, one after the other.
    pub(super) fn shards(&self) -> impl Iterator<Item = &Arc<Shard>> {
        self.shards.iter().map(|bound| &bound.shard)
    }

    /// Where the next connection to others begins.
    pub(super) fn next(&self) -> &BoundShard {
        let next = self.next.fetch_add(1, Ordering::Relaxed);
        &self.shards[next % self.shards.len()]
    }
}

/// A shard with its socket; it ends once nobody needs it.
pub(super) struct BoundShard {
    pub(super) shard: Arc<Shard>,
    pub(super) udp: Arc<Udp>,
}

impl BoundShard {
    fn open(shard: Arc<Shard>, options: &SocketOptions) -> io::Result<Self> {
        match shard.open_socket(options) {
            Ok(udp) => Ok(BoundShard { shard, udp }),
            Err(error) => {
                shard.disown();
                Err(error)
            }
        }
    }
}

impl Drop for BoundShard {
    fn drop(&mut self) {
        if !self.shard.is_inherited() {
            self.shard.disown();
            self.shard.close_unused();
        }
    }
}

/// Tries addresses until one answers; the error of the last one.
fn try_each<A: ToSocketAddrs, T>(
    addr: A,
    mut act: impl FnMut(SocketAddr) -> io::Result<T>,
) -> io::Result<T> {
    let mut last = None;
    for addr in addr.to_socket_addrs()? {
        match act(addr) {
            Ok(done) => return Ok(done),
            Err(error) => last = Some(error),
        }
    }
    Err(last.unwrap_or_else(no_address))
}
