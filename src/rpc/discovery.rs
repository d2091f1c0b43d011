//! Name resolution that is repeated for every connection.
//!
//! Addresses, `"name:port"` and `("name", port)` implement [`Resolve`]. Implement it yourself to
//! use a service registry. Connection attempts to the resolved addresses race, as in
//! [`Stream::connect`](aqueduct_net::Stream::connect).

pub(crate) mod last;

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};

/// A source of a service's current addresses.
///
/// ```
/// # use aqueduct_rpc as aqueduct;
/// use aqueduct::discovery::Resolve;
/// use std::net::SocketAddr;
///
/// /// The instances that a program knows of.
/// struct Registry(Vec<SocketAddr>);
///
/// impl Resolve for Registry {
///     fn resolve(&self) -> std::io::Result<Vec<SocketAddr>> {
///         Ok(self.0.clone())
///     }
/// }
///
/// assert_eq!("127.0.0.1:80".resolve()?, [SocketAddr::from(([127, 0, 0, 1], 80))]);
/// assert_eq!(Registry(Vec::new()).resolve()?, []);
/// # Ok::<(), std::io::Error>(())
/// ```
pub trait Resolve: Send + Sync {
    /// Returns the addresses in order of preference.
    ///
    /// # Errors
    /// If the lookup fails. A pool retries later. Meanwhile it uses the last addresses, but only if
    /// the server must identify itself: in secure mode, or by the `cluster` or `expect_node` of the
    /// pool's `Hello`.
    fn resolve(&self) -> io::Result<Vec<SocketAddr>>;
}

impl<A: ToSocketAddrs + Send + Sync + ?Sized> Resolve for A {
    fn resolve(&self) -> io::Result<Vec<SocketAddr>> {
        Ok(self.to_socket_addrs()?.collect())
    }
}

/// Async name resolution.
pub mod tokio {
    use std::io;
    use std::net::SocketAddr;

    use aqueduct_net::tokio::lookup_host;
    use tokio::net::ToSocketAddrs;

    /// The async form of [`crate::discovery::Resolve`].
    ///
    /// ```
    /// # use aqueduct_rpc as aqueduct;
    /// use aqueduct::discovery::tokio::Resolve;
    /// use std::net::SocketAddr;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> std::io::Result<()> {
    /// assert_eq!("127.0.0.1:80".resolve().await?, [SocketAddr::from(([127, 0, 0, 1], 80))]);
    /// # Ok(())
    /// # }
    /// ```
    pub trait Resolve: Send + Sync {
        /// Returns the addresses, in the order in which to try them.
        ///
        /// # Errors
        /// If the lookup fails. A pool then acts as for [`crate::discovery::Resolve::resolve`].
        ///
        /// # Cancel safety
        /// Dropping the future abandons the lookup and leaves no state behind.
        fn resolve(&self) -> impl Future<Output = io::Result<Vec<SocketAddr>>> + Send;
    }

    impl<A: ToSocketAddrs + Clone + Send + Sync> Resolve for A {
        async fn resolve(&self) -> io::Result<Vec<SocketAddr>> {
            Ok(lookup_host(self.clone()).await?.collect())
        }
    }
}
