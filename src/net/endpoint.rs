//! [`Endpoint`]: many connections over one UDP socket.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use aqueduct_proto::config::{Config, EndpointConfig, TcpMode};
use aqueduct_proto::endpoint::DropReason;
use aqueduct_proto::error::ResetCode;
use aqueduct_proto::time::Time;

use super::binding::{Binding, BoundShard, Start};
use super::connect::{connect_first, no_address};
use super::stream::{application_code, connect_error, loopback_if_unspecified, normalize_addr};
use super::{Listener, Stream};
use crate::monitor::{Direction, Monitor};
use crate::runtime::{self, ConnectionRef, OwnedConnection};

/// A UDP socket that carries any number of incoming and outgoing connections.
///
/// ```
/// # use aqueduct_net as aqueduct;
/// use aqueduct::Endpoint;
/// use std::io::{Read, Write};
///
/// let one = Endpoint::bind("127.0.0.1:0")?;
/// let two = Endpoint::bind("127.0.0.1:0")?;
/// let listener = two.listen()?;
/// let mut out = one.connect(two.local_addr()?)?;
/// let mut back = one.connect(two.local_addr()?)?;
/// assert_eq!(out.local_addr()?, back.local_addr()?);
/// out.write_all(b"x")?;
/// let (mut stream, _) = listener.accept()?;
/// stream.read_exact(&mut [0])?;
/// # Ok::<(), std::io::Error>(())
/// ```
///
/// Use an endpoint for a server that needs the settings of [`Endpoint::builder`], for a peer that listens
/// and connects on one port, or for a client with more connections than the host has ports.
///
/// Other clients should use [`Stream::connect`]. The streams of an endpoint cannot move to another socket,
/// so they stall while a middlebox drops their flow, and a balancer sends them all to one server.
///
/// Clones refer to the same endpoint. Its connections share one memory budget and outlive it, and the
/// socket closes after the last of them.
#[derive(Clone)]
pub struct Endpoint {
    binding: Arc<Binding>,
    config: Arc<Config>,
}

/// The result of [`Endpoint::close`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Report {
    /// Connections that closed or failed before the timeout.
    pub finished: usize,
    /// Connections that were reset at the timeout.
    pub aborted: usize,
}

impl Endpoint {
    /// Binds to the given address. Port 0 selects a free port.
    ///
    /// # Errors
    /// `AddrInUse` if the port is taken.
    pub fn bind<A: ToSocketAddrs>(addr: A) -> io::Result<Endpoint> {
        EndpointBuilder::new().bind(addr)
    }

    /// Uses a socket that is already bound, such as one from socket activation, one with
    /// `SO_BINDTODEVICE`, or one that has punched a hole in a NAT.
    ///
    /// The socket becomes non-blocking, and gets larger buffers and the options for ECN, offload
    /// and path MTU discovery. Its other options are kept. Nothing else may receive from it
    /// afterwards. A connected socket stays connected, so it serves only that peer.
    ///
    /// ```
    /// # use aqueduct_net as aqueduct;
    /// let socket = std::net::UdpSocket::bind("127.0.0.1:0")?;
    /// let address = socket.local_addr()?;
    /// let endpoint = aqueduct::Endpoint::from_socket(socket)?;
    /// assert_eq!(endpoint.local_addr()?, address);
    /// # Ok::<(), std::io::Error>(())
    /// ```
    ///
    /// # Errors
    /// `InvalidInput` if the socket is not a bound UDP socket.
    pub fn from_socket(socket: UdpSocket) -> io::Result<Endpoint> {
        EndpointBuilder::new().build(socket)
    }

    /// Returns a builder for an endpoint with custom settings.
    pub fn builder() -> EndpointBuilder {
        EndpointBuilder::new()
    }

    /// Opens a stream to the first address that accepts the connection.
    ///
    /// # Errors
    /// As [`Stream::connect`].
    pub fn connect<A: ToSocketAddrs>(&self, addr: A) -> io::Result<Stream> {
        let owner = connect_first(addr, |addr| self.begin(addr))?;
        Ok(Stream::from_owner(owner, &self.config))
    }

    /// Starts a connection on the endpoint's socket, without waiting for the handshake.
    pub(super) fn begin(&self, addr: SocketAddr) -> io::Result<OwnedConnection> {
        self.binding.check_process()?;
        let BoundShard { shard, udp } = self.binding.next();
        let addr = normalize_addr(loopback_if_unspecified(addr));
        let addr = to_socket_family(udp.local, addr)?;
        shard
            .connect(udp, |endpoint, now| {
                endpoint.connect(now, addr, self.config.clone())
            })
            .map_err(connect_error)
    }

    /// Returns the configuration of the endpoint's connections.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Performs a simultaneous open with a peer that calls this method with the same nonzero
    /// `token`.
    ///
    /// Neither side needs a listener, and one stream results. Only the first address in `addr` that
    /// has this socket's address family is tried.
    ///
    /// # Errors
    /// As [`Stream::connect`], or `InvalidInput` if the token is zero or in use.
    pub fn connect_rendezvous<A: ToSocketAddrs>(&self, addr: A, token: u64) -> io::Result<Stream> {
        Stream::opened(self.begin_rendezvous(addr, token)?, &self.config)
    }

    /// Starts a simultaneous open.
    pub(super) fn begin_rendezvous(
        &self,
        addr: impl ToSocketAddrs,
        token: u64,
    ) -> io::Result<OwnedConnection> {
        self.binding.check_process()?;
        if self.config.tcp() == TcpMode::Only {
            let why = "a simultaneous open needs UDP, but the configuration allows only TCP";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        }
        // The token's last byte selects the shard that gets the peer's packets
        // (`wire::steering_byte`).
        let [.., last] = token.to_be_bytes();
        let shards = &self.binding.shards;
        let BoundShard { shard, udp } = &shards[usize::from(last) % shards.len()];
        let is_same_family = |addr: &SocketAddr| addr.is_ipv4() == udp.local.is_ipv4();
        let all: Vec<_> = addr.to_socket_addrs()?.collect();
        let addr = all.iter().copied().find(is_same_family);
        let addr = addr.or(all.first().copied()).ok_or_else(no_address)?;
        let addr = to_socket_family(udp.local, normalize_addr(addr))?;
        shard
            .connect(udp, |endpoint, now| {
                endpoint.connect_rendezvous(now, addr, token, self.config.clone())
            })
            .map_err(connect_error)
    }

    /// Starts accepting incoming connections.
    ///
    /// On Linux, dropping the listener lets another process of the same user bind the address. This
    /// endpoint keeps its connections, and can still open new ones.
    ///
    /// # Errors
    /// `AddrInUse` if the endpoint already has a listener, or another has taken over its address.
    pub fn listen(&self) -> io::Result<Listener> {
        Listener::new(self.binding.clone(), self.config.clone())
    }

    /// Returns a monitor of this endpoint's incoming and outgoing connections.
    pub fn monitor(&self) -> Monitor {
        Monitor::new(self.binding.shards(), Direction::BOTH)
    }

    /// Returns the local address.
    ///
    /// # Errors
    /// Never fails.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.binding.local())
    }

    /// Returns how many received datagrams were dropped for `reason`.
    ///
    /// [`Info::socket_drops`](aqueduct_proto::Info::socket_drops) counts those that the kernel
    /// dropped.
    ///
    /// ```
    /// # mod aqueduct { pub use aqueduct_proto as protocol; pub use {aqueduct_net::*, aqueduct_proto::*}; }
    /// use aqueduct::Endpoint;
    /// use aqueduct::protocol::endpoint::DropReason;
    ///
    /// let endpoint = Endpoint::bind("127.0.0.1:0")?;
    /// for reason in DropReason::ALL {
    ///     assert_eq!(endpoint.dropped(reason), 0);
    /// }
    /// # Ok::<(), std::io::Error>(())
    /// ```
    pub fn dropped(&self, reason: DropReason) -> u64 {
        let shards = self.binding.shards();
        shards
            .map(|shard| shard.lock().endpoint.dropped(reason))
            .sum()
    }

    /// Waits until the endpoint has no connections. Returns false on timeout.
    pub fn wait_idle(&self, timeout: Duration) -> bool {
        self.wait_until_idle(runtime::now() + timeout)
    }

    fn wait_until_idle(&self, until: Time) -> bool {
        // During the wait for one shard, a shard that was already checked may have gained a
        // connection.
        let are_idle = |until| {
            self.binding
                .shards()
                .all(|shard| shard.wait_idle(Some(until)))
        };
        while are_idle(until) {
            if are_idle(runtime::now()) {
                return true;
            }
        }
        false
    }

    /// Waits up to `timeout` for all connections to close, then resets the rest.
    pub fn close(self, timeout: Duration) -> Report {
        let before = self.connections().len();
        self.wait_until_idle(runtime::now() + timeout);
        self.abort_remaining(before)
    }

    /// Resets each connection whose [peer key](Stream::peer_key) satisfies `is_revoked`, and
    /// returns their number. `code` is as in [`Stream::abort`].
    pub fn abort_peers(
        &self,
        code: u16,
        mut is_revoked: impl FnMut(&aqueduct_proto::crypto::PeerKey) -> bool,
    ) -> usize {
        let code = application_code(code);
        let mut revoked = self.connections();
        revoked.retain(|conn| {
            let key = conn.inspect(|state| state.connection().peer_key().cloned());
            key.is_some_and(|key| is_revoked(&key))
        });
        for conn in &revoked {
            conn.with(|state, _| state.connection().abort(code));
            conn.wake_all();
        }
        revoked.len()
    }

    #[cfg(feature = "tokio")]
    pub(super) fn shards(&self) -> impl Iterator<Item = &Arc<runtime::Shard>> {
        self.binding.shards()
    }

    pub(super) fn connections(&self) -> Vec<ConnectionRef> {
        let shards = self.binding.shards().filter(|it| !it.is_inherited());
        shards.flat_map(|shard| shard.connections()).collect()
    }

    /// Resets all remaining connections. `before` is the number of connections when the close
    /// began.
    pub(super) fn abort_remaining(&self, before: usize) -> Report {
        let left = self.connections();
        for conn in &left {
            conn.with(|state, _| state.connection().abort(ResetCode::ABORTED));
            conn.wake_all();
        }
        Report {
            finished: before.saturating_sub(left.len()),
            aborted: left.len(),
        }
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Endpoint")
            .field("local", &self.binding.local())
            .finish_non_exhaustive()
    }
}

/// Settings for an [`Endpoint`].
#[derive(Clone, Debug, Default)]
#[must_use = "call `bind` or `build` to create the endpoint"]
pub struct EndpointBuilder {
    endpoint: EndpointConfig,
    config: Config,
    shards: Option<usize>,
}

impl EndpointBuilder {
    /// Returns the default settings.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the configuration of the socket and its shared resources.
    pub fn endpoint_config(mut self, config: EndpointConfig) -> Self {
        self.endpoint = config;
        self
    }

    /// Sets the configuration of each connection.
    pub fn config(mut self, config: Config) -> Self {
        self.config = config;
        self
    }

    /// Sets the number of event loops, in place of that of the [`EndpointConfig`]. See
    /// [`EndpointConfig::with_shards`].
    ///
    /// ```
    /// # use aqueduct_net as aqueduct;
    /// use aqueduct::{Endpoint, Stream};
    ///
    /// # #[cfg(target_os = "linux")] {
    /// let endpoint = Endpoint::builder().shards(4).bind("127.0.0.1:0")?;
    /// let listener = endpoint.listen()?;
    /// let clients: Vec<_> = (0..8)
    ///     .map(|_| Stream::connect(listener.local_addr()?))
    ///     .collect::<Result<_, _>>()?;
    /// for _ in &clients {
    ///     listener.accept()?;
    /// }
    /// # }
    /// # Ok::<(), std::io::Error>(())
    /// ```
    pub fn shards(mut self, count: usize) -> Self {
        self.shards = Some(count);
        self
    }

    /// Binds the endpoint and starts its background threads.
    ///
    /// # Errors
    /// `InvalidInput` with a [`ConfigError`](aqueduct_proto::config::ConfigError) for an invalid
    /// configuration, or the system's error, such as `AddrInUse`.
    pub fn bind<A: ToSocketAddrs>(self, addr: A) -> io::Result<Endpoint> {
        self.bind_with_driver(addr, runtime::start)
    }

    /// Builds the endpoint on a socket that is already bound. See [`Endpoint::from_socket`].
    ///
    /// # Errors
    /// `InvalidInput` for an invalid configuration, more than one shard, or a socket that is not a
    /// bound UDP socket.
    pub fn build(self, socket: UdpSocket) -> io::Result<Endpoint> {
        self.build_with_driver(socket, runtime::start)
    }

    fn endpoint(&self) -> EndpointConfig {
        let shards = self.shards.unwrap_or(self.endpoint.shards());
        self.endpoint.clone().with_shards(shards)
    }

    pub(super) fn build_with_driver(self, socket: UdpSocket, start: Start) -> io::Result<Endpoint> {
        Ok(Endpoint {
            binding: Binding::from_foreign_socket(socket, self.endpoint(), &self.config, start)?,
            config: Arc::new(self.config),
        })
    }

    /// Binds an endpoint whose shards are started by `start`.
    pub(super) fn bind_with_driver<A: ToSocketAddrs>(
        self,
        addr: A,
        start: Start,
    ) -> io::Result<Endpoint> {
        Ok(Endpoint {
            binding: Binding::bind(addr, self.endpoint(), &self.config, start)?,
            config: Arc::new(self.config),
        })
    }
}

/// Converts `addr` to the address family of a socket bound to `local`. An IPv6 socket sends to and
/// receives from IPv4 peers by their IPv4-mapped addresses.
fn to_socket_family(local: SocketAddr, mut addr: SocketAddr) -> io::Result<SocketAddr> {
    match (local.is_ipv4(), addr.ip().to_canonical()) {
        (true, IpAddr::V6(_)) => {
            let why = format!("cannot reach IPv6 address {addr} from IPv4 socket {local}");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        }
        (true, ip) => addr.set_ip(ip),
        (false, IpAddr::V4(ip)) => addr.set_ip(ip.to_ipv6_mapped().into()),
        (false, _) => {}
    }
    Ok(addr)
}
