//! RPC over a stream, with deadlines, cancellation and streaming bodies.
//!
//! * [`RpcClient`] and [`RpcServer`] are the blocking API. It wraps the async one, which is in
//!   [`tokio`].
//! * [`Pool`] reconnects, and keeps urgent calls apart from bulk transfers.
//! * [`Hello`] identifies each side. A wrong peer is refused before any call runs.
//! * [`RpcError::maybe_executed`] says whether a retry could duplicate an effect. At-most-once
//!   execution ([`RpcServer::with_at_most_once`]) makes every retry safe. A service that stores or
//!   replicates its own record of executed calls can use [`IdemKey`] and [`DedupTable`] instead.
//! * [`Session`] is the sans-I/O state machine beneath them.
//!
//! `docs/RPC.md` describes the behavior, and `docs/spec/RPC.md` the frame format.

mod backlog;
pub(crate) mod backoff;
mod blocking;
mod calls;
mod client_config;
pub(crate) mod codec;
mod dedup;
mod error;
pub(crate) mod ext;
mod flow;
pub(crate) mod frame;
pub(crate) mod frame_error;
mod health;
mod hello;
mod pool_core;
mod recv_buffer;
mod reply_cache;
mod retry;
mod scheduler;
mod server_config;
mod session;
mod slots;
mod stamping;
pub mod tokio;
mod user_timeout;

pub use blocking::{BodyReader, BodyWriter, CallCx, Pool, Reply, RpcClient, RpcServer, Service};
pub use client_config::{CallOptions, ClientConfig};
pub use codec::{Codec, CodecError, Json, Postcard};
pub use dedup::{DedupLimits, DedupTable, Seen, Sequencer};
pub use error::{RpcError, Status, code};
pub use ext::{Ext, IdemKey};
pub use flow::{BODY_WINDOW, BODY_WINDOW_MAX, CONNECTION_WINDOW};
pub use frame::{FRAME_BYTES_MAX, FRAME_BYTES_MIN};
pub use health::Health;
pub use hello::{Hello, Mismatch, NAME_BYTES_MAX};
pub use pool_core::Class;
pub use pool_core::{PoolConfig, PoolState};
pub use reply_cache::AtMostOnceConfig;
pub use server_config::ServerConfig;
pub use session::{CALLS_MAX, Event, INLINE_BYTES_MAX, Request, Role, Session};
pub use stamping::Stamping;

#[cfg(test)]
mod tests;
