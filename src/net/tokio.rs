//! Async streams and listeners that follow `tokio::net`.
//!
//! To port a program, replace `use tokio::net::{TcpListener, TcpStream}` as follows:
//!
//! ```
//! # use aqueduct_net as aqueduct;
//! use aqueduct::tokio::{Listener as TcpListener, Stream as TcpStream};
//! use tokio::io::{AsyncReadExt, AsyncWriteExt};
//!
//! # #[tokio::main]
//! # async fn main() -> std::io::Result<()> {
//! let listener = TcpListener::bind("127.0.0.1:0").await?;
//! let address = listener.local_addr()?;
//! let server = tokio::spawn(async move {
//!     let (mut stream, _) = listener.accept().await?;
//!     let (mut from, mut to) = stream.split();
//!     tokio::io::copy(&mut from, &mut to).await
//! });
//!
//! let mut stream = TcpStream::connect(address).await?;
//! stream.write_all(b"there and back").await?;
//! stream.shutdown().await?;
//! let mut answer = String::new();
//! stream.read_to_string(&mut answer).await?;
//! assert_eq!(answer, "there and back");
//! server.await??;
//! # Ok(())
//! # }
//! ```
//!
//! [`Socket`] replaces `TcpSocket`. [`lookup_host`] and [`tcp`] replace tokio's items of the same
//! names.
//!
//! # Runtime
//!
//! On Linux, a task of the current runtime drives the connections that were opened in it. If that
//! task cannot run for about 10 ms, because the runtime is blocked or parked, a rescue thread
//! does its work. Writes are sent by the calling task.
//!
//! A background thread takes over when the runtime is dropped. Background threads also drive all
//! connections on other systems, and connections opened outside a runtime. So these types work with
//! any executor.
//!
//! # Differences from tokio
//!
//! * These types work outside a runtime, and after theirs was dropped. A host name is then resolved
//!   on a thread of its own.
//! * A connect races the addresses of a name, but only in a runtime on Linux.
//! * `into_std` moves the stream's event loop to a background thread.
//! * `set_linger` is not deprecated, because a drop never blocks.
//! * The buffer sizes and the keep-alive of a [`Socket`] apply to each stream. Keep-alive starts
//!   after 15 s.
//! * `set_reuseaddr` has no effect, because TIME_WAIT holds no port.
//! * With `set_reuseport`, connections may be reset when a listener joins or leaves. Prefer shards.
//! * `try_read_buf` reads at most 256 KiB per call.
//! * `quickack`, `from_std_stream` and raw descriptors are unavailable.
//!
//! Like tokio's types, these panic in a runtime without `enable_io`.
//!
//! # Cancel safety
//! Each async method documents its cancel safety. Cancelling never loses or duplicates data or
//! accepted connections.

#[cfg(feature = "axum")]
mod axum;
mod connect;
mod datagrams;
pub(crate) mod direction;
mod endpoint;
#[cfg(feature = "futures")]
mod futures;
#[cfg(feature = "hyper")]
mod hyper;
mod listener;
mod lookup;
mod options;
mod owned;
#[cfg(any(feature = "axum", feature = "tonic"))]
mod peer_info;
mod readiness;
mod socket;
mod split;
mod stream;
#[cfg(test)]
#[cfg(feature = "hyper")]
mod tests;
#[cfg(feature = "hyper")]
mod tls_check;
#[cfg(feature = "tonic")]
mod tonic;

pub use endpoint::{Endpoint, EndpointBuilder};
#[cfg(feature = "hyper")]
pub use hyper::Connector;
pub use listener::Listener;
pub use lookup::{lookup_host, resolvable};
pub use owned::{OwnedReadHalf, OwnedWriteHalf, ReuniteError};
#[cfg(feature = "axum")]
pub use peer_info::PeerAddr;
#[cfg(any(feature = "axum", feature = "tonic"))]
pub use peer_info::PeerInfo;
pub use socket::Socket;
pub use split::{ReadHalf, WriteHalf};
pub use stream::Stream;
#[doc(no_inline)]
pub use tokio::net::ToSocketAddrs;
#[cfg(feature = "tonic")]
pub use tonic::{Incoming, WithPeerInfo};
#[cfg(feature = "hyper")]
pub(crate) use {hyper::tls_check, tls_check::TlsCheck};

/// The halves of a stream, at the paths that they have in `tokio::net::tcp`.
pub mod tcp {
    pub use super::owned::{OwnedReadHalf, OwnedWriteHalf, ReuniteError};
    pub use super::split::{ReadHalf, WriteHalf};
}
