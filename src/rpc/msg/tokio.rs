//! Async versions of the [`RpcClient`], [`RpcServer`] and [`Pool`] of [`crate::msg`].
//!
//! Each connection and each handler is a task. Deadlines use tokio's clock. The runtime needs I/O
//! and timers (`enable_all`).
//!
//! Concurrent calls share writes. When several requests or responses have arrived together, the
//! tasks that are ready run before the next write. No timer is involved, so a lone call is written
//! at once.
//!
//! ```
//! # mod aqueduct { pub use {aqueduct_net::*, aqueduct_rpc::*}; }
//! use aqueduct::msg::tokio::{CallCx, RpcClient, RpcServer};
//! use aqueduct::msg::{ClientConfig, Hello, ServerConfig};
//! use aqueduct::tokio::Listener;
//! use bytes::Bytes;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let shout = |_: CallCx, body: Bytes| async move { Ok(body.to_ascii_uppercase().into()) };
//! let server = RpcServer::new(Hello::default(), ServerConfig::default(), shout);
//! let listener = Listener::bind("127.0.0.1:0").await?;
//! let address = listener.local_addr()?;
//! tokio::spawn(async move { server.serve(&listener).await });
//!
//! let client = RpcClient::connect(address, Hello::default(), ClientConfig::default()).await?;
//! assert_eq!(client.call(1, "hello".into()).await?, "HELLO");
//! # Ok(())
//! # }
//! ```
//!
//! # Cancel safety
//! Dropping a call's future cancels the call, which may already have been executed. The server does
//! not drop the handler, but [`CallCx::cancelled`] completes.

mod batch;
mod body;
mod cancellation;
mod client;
mod connection;
mod driver;
mod pool;
mod server;
mod spawn;
pub(crate) mod window;
mod workers;

pub use body::{BodyReader, BodyWriter};
pub(super) use cancellation::Cancellation;
pub use client::RpcClient;
pub use pool::Pool;
pub use server::{CallCx, Reply, RpcServer, Service};
pub(super) use spawn::SpawnWorker;
