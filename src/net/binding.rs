//! The sockets and shards of one bound address, shared by an endpoint and its listener.

mod dropped;

use std::io;
use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use aqueduct_proto::config::{Config, EndpointConfig};
use aqueduct_proto::endpoint;

use crate::connect::no_address;
use crate::error::{check_process, invalid};
use crate::exit::drain_at_exit;
use crate::runtime::{self, Namespace, Shard, Socket, SocketOptions, Udp};

/// Starts a shard with a background thread or a tokio task.
pub(super) type Start = fn(endpoint::Endpoint) -> io::Result<Arc<Shard>>;

/// Keeps an endpoint open. It is shared by the endpoint's handles and its listener.
pub(super) struct Binding {
    /// The shards that serve the address. There is at least one.
    pub(super) shards: Vec<BoundShard>,
    /// Selects the shard of the next outgoing connection, round-robin.
    next: AtomicUsize,
    /// The capacity of the accept queue.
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
        let endpoint = prepare(endpoint, config)?;
        dropped::close_excess();
        try_each(addr, |bind| {
            let open = || open_shards(bind, &endpoint, start);
            // If a dropped binding still has connections at this address, take over its socket:
            // closing it would reset the peers of half-closed connections. Try to bind first,
            // because only the kernel knows for certain whether that socket is in this network
            // namespace.
            if dropped::has_connections(bind) {
                let in_use = || io::ErrorKind::AddrInUse.into();
                if let Ok(shards) = open().or_else(|_| reclaim_shards(bind, &endpoint, in_use())) {
                    return Ok(Binding::new(shards, &endpoint));
                }
            }
            let shards = retry_after_cleanup(Some(bind.port()), open)
                .or_else(|error| reclaim_shards(bind, &endpoint, error))
                // The conflicting socket may have closed between the two attempts.
                .or_else(|error| open().map_err(|_| error))?;
            Ok(Binding::new(shards, &endpoint))
        })
    }

    /// Validates both configurations and uses a socket that the application has bound.
    pub(super) fn from_socket(
        socket: UdpSocket,
        namespace: Namespace,
        endpoint: EndpointConfig,
        config: &Config,
        start: Start,
    ) -> io::Result<Arc<Self>> {
        let endpoint = prepare(endpoint, config)?;
        let Ok([core]) = <[_; 1]>::try_from(runtime::endpoints(&endpoint)?) else {
            let why = format!("one socket cannot serve {} shards", endpoint.shards());
            return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        };
        let options = SocketOptions {
            namespace,
            ..SocketOptions::at(socket.local_addr()?, endpoint.socket_buffer())
        };
        let socket = Socket::adopt(socket, &options)?;
        let shard = BoundShard::open(start(core)?, |shard| shard.add_socket(socket, &options))?;
        Ok(Binding::new(vec![shard], &endpoint))
    }

    fn new(shards: Vec<BoundShard>, endpoint: &EndpointConfig) -> Arc<Self> {
        Arc::new(Binding {
            shards,
            next: AtomicUsize::new(0),
            backlog: endpoint.backlog(),
        })
    }

    /// Fails if called in a child process that was forked after the address was bound.
    pub(super) fn check_process(&self) -> io::Result<()> {
        check_process(&self.shards[0].shard, self.local())
    }

    pub(super) fn local(&self) -> SocketAddr {
        self.shards[0].udp.local
    }

    pub(super) fn shards(&self) -> impl Iterator<Item = &Arc<Shard>> {
        self.shards.iter().map(|bound| &bound.shard)
    }

    /// Returns the shard for the next outgoing connection.
    pub(super) fn next(&self) -> &BoundShard {
        let next = self.next.fetch_add(1, Ordering::Relaxed);
        &self.shards[next % self.shards.len()]
    }
}

impl Drop for Binding {
    fn drop(&mut self) {
        if self.check_process().is_ok() {
            let parts = parts(&self.shards);
            self.shards.clear();
            dropped::remember(&parts);
        }
    }
}

fn prepare(endpoint: EndpointConfig, config: &Config) -> io::Result<Arc<EndpointConfig>> {
    endpoint.validate().map_err(invalid)?;
    config.validate().map_err(invalid)?;
    drain_at_exit();
    Ok(Arc::new(endpoint))
}

fn parts(shards: &[BoundShard]) -> dropped::Parts {
    let parts = shards.iter().map(|it| (it.shard.clone(), it.udp.clone()));
    parts.collect()
}

/// Closes the sockets that a dropped binding has left at `local`. Returns false, and closes
/// nothing, if they still have connections.
#[cfg(feature = "tokio")]
pub(super) fn vacate(local: SocketAddr) -> bool {
    let is_used = dropped::has_connections(local);
    if !is_used {
        dropped::close_at(local);
    }
    !is_used
}

/// Calls `open`. If that fails because the port is taken, or no port or descriptor is free, closes
/// the sockets left by dropped streams and listeners, and calls `open` again.
pub(super) fn retry_after_cleanup<T>(
    port: Option<u16>,
    open: impl Fn() -> io::Result<T>,
) -> io::Result<T> {
    match open() {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            port.into_iter().for_each(dropped::close_port);
        }
        Err(error) if is_exhaustion(&error) => dropped::close_all(),
        opened => return opened,
    }
    for shard in runtime::shards() {
        shard.limit_lingering(0);
    }
    open()
}

/// Whether the process or the system is out of descriptors or ephemeral ports.
fn is_exhaustion(error: &io::Error) -> bool {
    // ENFILE and EMFILE on every Unix, and WSAEMFILE.
    let codes = [23, 24, 10_024];
    error.kind() == io::ErrorKind::AddrNotAvailable
        || error.raw_os_error().is_some_and(|it| codes.contains(&it))
}

/// Opens one socket per shard on one address, and starts the shards.
fn open_shards(
    bind: SocketAddr,
    endpoint: &Arc<EndpointConfig>,
    start: Start,
) -> io::Result<Vec<BoundShard>> {
    let mut options = SocketOptions::at(bind, endpoint.socket_buffer());
    let mut sockets = vec![Socket::open(&options)?];
    if endpoint.shards() > 1 {
        (options.bind, options.reuse_port) = (sockets[0].local_addr()?, true);
        sockets[0].enable_reuse_port()?;
        match Socket::open(&options) {
            Ok(second) => sockets.push(second),
            // gVisor shares a port only among sockets that had `SO_REUSEPORT` when they were bound.
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => sockets.clear(),
            Err(error) => return Err(error),
        }
        while sockets.len() < endpoint.shards() {
            sockets.push(Socket::open(&options)?);
        }
        if let Err(error) = sockets[0].steer(sockets.len()) {
            tracing::warn!(%error, "the kernel cannot steer packets; shards will forward them");
        }
    }
    let mut shards = Vec::new();
    for (core, socket) in runtime::endpoints(endpoint)?.into_iter().zip(sockets) {
        let add = |shard: &Shard| shard.add_socket(socket, &options);
        shards.push(BoundShard::open(start(core)?, add)?);
    }
    if shards.len() > 1 {
        Shard::form_group(&parts(&shards));
    }
    Ok(shards)
}

/// Takes over the sockets of a dropped binding, if they caused the bind failure `error`.
fn reclaim_shards(
    bind: SocketAddr,
    endpoint: &Arc<EndpointConfig>,
    error: io::Error,
) -> io::Result<Vec<BoundShard>> {
    if error.kind() != io::ErrorKind::AddrInUse {
        return Err(error);
    }
    if let Some(parts) = dropped::reclaim(bind, endpoint) {
        let bound = |(shard, udp)| BoundShard { shard, udp };
        return Ok(parts.into_iter().map(bound).collect());
    }
    let Some(user) = dropped::user_of(bind.port()) else {
        return Err(error);
    };
    let why = format!(
        "cannot bind {bind}: streams of a dropped listener still use {user}; \
         bind that address with the same number of shards, or close them"
    );
    Err(io::Error::new(io::ErrorKind::AddrInUse, why))
}

/// A shard and its socket. Once this value is dropped, the shard ends when its last connection
/// closes.
pub(super) struct BoundShard {
    pub(super) shard: Arc<Shard>,
    pub(super) udp: Arc<Udp>,
}

impl BoundShard {
    fn open(
        shard: Arc<Shard>,
        add_socket: impl FnOnce(&Shard) -> io::Result<Arc<Udp>>,
    ) -> io::Result<Self> {
        match add_socket(&shard) {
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

/// Calls `act` with each address until it succeeds. If none does, returns the last error.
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
