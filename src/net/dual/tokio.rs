//! The async forms of the [`dual`](super) types, which follow `tokio::net`.
//!
//! ```
//! # use aqueduct_net as aqueduct;
//! use aqueduct::dual::tokio::Listener as TcpListener;
//!
//! # #[tokio::main]
//! # async fn main() -> std::io::Result<()> {
//! let listener = TcpListener::bind("127.0.0.1:0").await?;
//! let _old_client = tokio::net::TcpStream::connect(listener.local_addr()?).await?;
//! assert!(!listener.accept().await?.0.is_aqueduct());
//! # Ok(())
//! # }
//! ```
//!
//! With the `axum` feature, `axum::serve` takes the listener. With `hyper`, `Connector` replaces
//! `HttpConnector`. With `tonic`, `serve_with_incoming` takes `Incoming::new(listener)`.

#[cfg(feature = "axum")]
mod axum;
#[cfg(feature = "hyper")]
mod hyper;
mod listener;
#[cfg(any(feature = "axum", feature = "tonic"))]
mod retry;
mod stream;
#[cfg(feature = "tonic")]
mod tonic;

#[cfg(feature = "hyper")]
pub use hyper::{Connector, ConnectorStream};
pub use listener::Listener;
pub use stream::{OwnedReadHalf, OwnedWriteHalf, ReadHalf, Stream, WriteHalf};
#[cfg(feature = "tonic")]
pub use tonic::Incoming;
