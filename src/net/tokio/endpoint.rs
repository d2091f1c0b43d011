//! [`Endpoint`]: many async connections, incoming and outgoing, over one UDP socket.

use std::fmt;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use aqueduct_proto::config::{Config, EndpointConfig};
use aqueduct_proto::endpoint::DropReason;
use tokio::net::ToSocketAddrs;

use super::connect::connect_first;
use super::lookup::lookup_host;
use super::{Listener, Stream};
use crate::connect::handshake_result;
use crate::error::{blocked_error, failed};
use crate::monitor::Monitor;
use crate::runtime::{self, Side};
use crate::{Endpoint as Blocking, Report};

/// A UDP socket that carries many connections. This is the async form of [`crate::Endpoint`].
///
/// ```
/// # use aqueduct_net as aqueduct;
/// use aqueduct::tokio::Endpoint;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> std::io::Result<()> {
/// let here = Endpoint::bind("127.0.0.1:0").await?;
/// let there = Endpoint::bind("127.0.0.1:0").await?;
/// let listener = there.listen()?;
/// for _ in 0..3 {
///     let stream = here.connect(there.local_addr()?).await?;
///     assert_eq!(stream.local_addr()?, here.local_addr()?);
///     listener.accept().await?;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Endpoint {
    inner: Blocking,
}

impl Endpoint {
    /// Binds to the given address. Port 0 selects a free port.
    ///
    /// # Errors
    /// `AddrInUse` if the port is taken.
    ///
    /// # Panics
    /// If the runtime was built without `enable_io` or `enable_all`.
    ///
    /// # Cancel safety
    /// Cancelling leaves no socket bound.
    pub async fn bind<A: ToSocketAddrs>(addr: A) -> io::Result<Endpoint> {
        Endpoint::bind_with(addr, EndpointBuilder::new()).await
    }

    /// Like [`Endpoint::bind`], with the settings of a builder.
    ///
    /// # Errors
    /// As [`Endpoint::bind`], or `InvalidInput` if a configuration value is out of range.
    ///
    /// # Panics
    /// As [`Endpoint::bind`].
    ///
    /// # Cancel safety
    /// As [`Endpoint::bind`].
    pub async fn bind_with<A: ToSocketAddrs>(
        addr: A,
        builder: EndpointBuilder,
    ) -> io::Result<Endpoint> {
        let addrs: Vec<SocketAddr> = lookup_host(addr).await?.collect();
        let inner = builder
            .0
            .bind_with_driver(&addrs[..], runtime::tokio::start)?;
        Ok(Endpoint { inner })
    }

    /// Returns a builder for an endpoint with custom settings.
    pub fn builder() -> EndpointBuilder {
        EndpointBuilder::new()
    }

    /// Uses a socket that is already bound. See [`crate::Endpoint::from_socket`].
    ///
    /// # Errors
    /// `InvalidInput` if the socket is not a bound UDP socket.
    ///
    /// # Panics
    /// As [`Endpoint::bind`].
    pub fn from_socket(socket: UdpSocket) -> io::Result<Endpoint> {
        Endpoint::from_socket_with(socket, EndpointBuilder::new())
    }

    /// Like [`Endpoint::from_socket`], with the settings of a builder.
    ///
    /// # Errors
    /// As [`crate::EndpointBuilder::build`].
    ///
    /// # Panics
    /// As [`Endpoint::bind`].
    pub fn from_socket_with(socket: UdpSocket, builder: EndpointBuilder) -> io::Result<Endpoint> {
        let inner = builder.0.build_with_driver(socket, runtime::tokio::start)?;
        Ok(Endpoint { inner })
    }

    /// Converts from a blocking endpoint. Its driver and other handles are unaffected.
    pub fn from_std(endpoint: Blocking) -> Endpoint {
        Endpoint { inner: endpoint }
    }

    /// Opens a stream to the first address that accepts the connection.
    ///
    /// # Errors
    /// As [`Stream::connect`].
    ///
    /// # Cancel safety
    /// As [`Stream::connect`].
    pub async fn connect<A: ToSocketAddrs>(&self, addr: A) -> io::Result<Stream> {
        let inner = connect_first(addr, self.inner.config(), |addr| self.inner.begin(addr)).await?;
        Ok(Stream::new(inner, false))
    }

    /// Performs a simultaneous open. See [`crate::Endpoint::connect_rendezvous`].
    ///
    /// # Errors
    /// As [`Stream::connect`], or `InvalidInput` if the token is zero or in use.
    ///
    /// # Cancel safety
    /// Cancelling aborts the attempt and frees the token.
    pub async fn connect_rendezvous<A: ToSocketAddrs>(
        &self,
        addr: A,
        token: u64,
    ) -> io::Result<Stream> {
        let addrs: Vec<SocketAddr> = lookup_host(addr).await?.collect();
        let owner = self.inner.begin_rendezvous(&addrs[..], token)?;
        let (conn, peer) = (&owner.0, owner.0.peer);
        conn.wait_on([Side::Write], handshake_result)
            .await
            .map_err(|blocked| blocked_error(peer, blocked))?
            .map_err(|reason| failed(conn, reason))?;
        let inner = crate::Stream::from_owner(owner, self.inner.config());
        Ok(Stream::new(inner, false))
    }

    /// Waits until the endpoint has no connections. Returns false on timeout.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn wait_idle(&self, timeout: Duration) -> bool {
        let deadline = runtime::now() + timeout;
        loop {
            for shard in self.inner.shards() {
                if !shard.until_idle(deadline).await {
                    return false;
                }
            }
            // During the wait, a shard that was already checked may have gained a connection.
            if self.inner.wait_idle(Duration::ZERO) {
                return true;
            }
        }
    }

    /// Waits up to `timeout` for all connections to close, then resets the rest.
    ///
    /// # Cancel safety
    /// Cancelling drops this handle and resets nothing.
    pub async fn close(self, timeout: Duration) -> Report {
        let before = self.inner.connections().len();
        self.wait_idle(timeout).await;
        self.inner.abort_remaining(before)
    }

    /// Resets each connection whose [peer key](Stream::peer_key) satisfies `is_revoked`, and
    /// returns their number. `code` is as in [`Stream::abort`].
    pub fn abort_peers(
        &self,
        code: u16,
        is_revoked: impl FnMut(&aqueduct_proto::crypto::PeerKey) -> bool,
    ) -> usize {
        self.inner.abort_peers(code, is_revoked)
    }

    /// Starts accepting incoming connections.
    ///
    /// # Errors
    /// `AddrInUse` if the endpoint already has a listener.
    pub fn listen(&self) -> io::Result<Listener> {
        Listener::from_std(self.inner.listen()?)
    }

    /// Returns the configuration of the endpoint's connections.
    pub fn config(&self) -> &Config {
        self.inner.config()
    }

    /// Returns a monitor of this endpoint's incoming and outgoing connections.
    pub fn monitor(&self) -> Monitor {
        self.inner.monitor()
    }

    /// Returns the local address.
    ///
    /// # Errors
    /// Never fails.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }

    /// Returns how many received datagrams were dropped for `reason`.
    ///
    /// [`Info::socket_drops`](aqueduct_proto::Info::socket_drops) counts those that the kernel
    /// dropped.
    pub fn dropped(&self, reason: DropReason) -> u64 {
        self.inner.dropped(reason)
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

/// Settings for an async [`Endpoint`].
///
/// ```
/// # mod aqueduct { pub use {aqueduct_net::*, aqueduct_proto::*}; }
/// use aqueduct::Config;
/// use aqueduct::tokio::Endpoint;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> std::io::Result<()> {
/// let config = Config::new().with_nodelay(true);
/// let endpoint: Endpoint = Endpoint::builder().config(config).bind("127.0.0.1:0").await?;
/// assert!(endpoint.config().nodelay());
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default)]
#[must_use = "call `bind` or `build` to create the endpoint"]
pub struct EndpointBuilder(crate::EndpointBuilder);

impl EndpointBuilder {
    /// Returns the default settings.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the configuration of the socket and its shared resources.
    pub fn endpoint_config(self, config: EndpointConfig) -> Self {
        Self(self.0.endpoint_config(config))
    }

    /// Sets the configuration of each connection.
    pub fn config(self, config: Config) -> Self {
        Self(self.0.config(config))
    }

    /// Sets the number of event loops. See [`crate::EndpointBuilder::shards`].
    pub fn shards(self, count: usize) -> Self {
        Self(self.0.shards(count))
    }

    /// Binds the endpoint.
    ///
    /// # Errors
    /// As [`Endpoint::bind_with`].
    ///
    /// # Panics
    /// As [`Endpoint::bind`].
    ///
    /// # Cancel safety
    /// As [`Endpoint::bind`].
    pub async fn bind<A: ToSocketAddrs>(self, addr: A) -> io::Result<Endpoint> {
        Endpoint::bind_with(addr, self).await
    }

    /// Builds the endpoint on a socket that is already bound.
    ///
    /// # Errors
    /// As [`Endpoint::from_socket_with`].
    ///
    /// # Panics
    /// As [`Endpoint::bind`].
    pub fn build(self, socket: UdpSocket) -> io::Result<Endpoint> {
        Endpoint::from_socket_with(socket, self)
    }
}
