//! [`Endpoint`]: many connections, both ways, over one UDP socket, for tasks.

use std::fmt;
use std::io;
use std::net::SocketAddr;

use aqueduct_proto::endpoint::DropReason;
use tokio::net::ToSocketAddrs;

use super::connect::open_first;
use super::{Listener, Stream};
use crate::runtime;
use crate::{Endpoint as Blocking, EndpointBuilder};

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

    /// As [`Endpoint::bind`], with the settings of a builder.
    ///
    /// # Errors
    /// As [`Endpoint::bind`]; `InvalidInput` if a value of a configuration is out of its range.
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
        let addrs: Vec<SocketAddr> = tokio::net::lookup_host(addr).await?.collect();
        let inner = builder.bind_served(&addrs[..], runtime::tokio::start)?;
        Ok(Endpoint { inner })
    }

    /// Converts from a blocking endpoint. Its driver and other handles are unaffected.
    pub fn from_std(endpoint: Blocking) -> Endpoint {
        Endpoint { inner: endpoint }
    }

    /// Opens a stream to the first address that answers.
    ///
    /// # Errors
    /// As [`Stream::connect`].
    ///
    /// # Cancel safety
    /// As [`Stream::connect`].
    pub async fn connect<A: ToSocketAddrs>(&self, addr: A) -> io::Result<Stream> {
        let inner = open_first(addr, self.inner.config(), |addr| self.inner.begin(addr)).await?;
        Ok(Stream::new(inner, false))
    }

    /// Starts accepting incoming connections.
    ///
    /// # Errors
    /// `AddrInUse` if the endpoint already has a listener.
    pub fn listen(&self) -> io::Result<Listener> {
        Listener::from_std(self.inner.listen()?)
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
