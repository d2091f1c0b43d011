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
//! `docs/cluster/RPC.md` is an introduction, and `docs/spec/RPC.md` has the frame format.
//!
//! # Connections
//!
//! Bodies are interleaved and flow-controlled separately. A connection lasts while a client or a
//! body refers to it, and sends its queued one-way messages before it closes.
//!
//! # Dead and hung peers
//!
//! A client pings after 3 s of silence, and disconnects after 10 s. A server uses 10 s and 30 s.
//! Either sends GOAWAY first, so a client whose runtime has stalled can retry its next call. A
//! closed port ends a client's connection within four RTTs. To outlast a firewall's reload at the
//! server instead, set the transport's `Config::with_unreachable_timeout`.
//!
//! Only frames end the silence, because the transport of a hung process still sends ACKs. While
//! ACKs arrive, the timeout begins four RTTs after a ping has been delivered, or once the data
//! ahead of it has not moved for 30 s. A client thus leaves a hung server after about 15 s. A slow
//! handler does not delay pongs, unless it blocks the async runtime.
//!
//! # Threads of the blocking API
//!
//! The blocking API needs no runtime of yours. It also works inside one, where a call blocks that
//! thread. A connection has no thread of its own. The thread that queues a lone message writes it,
//! and the thread that receives a packet parses it.
//!
//! * An `aqueduct-msg-driver` thread runs the timers, the writes that concurrent calls share, and
//!   the reads and writes that cannot be done at once. Each server and each pool has one, and all
//!   other clients of the process share one. That of a server or pool starts with its first
//!   connection, and exits once its owner has been dropped and the connections have closed.
//! * `aqueduct-msg-worker` threads run handlers, callbacks and a pool's `connect` function, which
//!   may all block. They start as needed, and each exits after 10 s without work. A handler runs
//!   outside any tokio runtime.
//!
//! # Limits
//!
//! [`ServerConfig`], [`ClientConfig`] and [`PoolConfig`] have the limits that you can change. These
//! are the others:
//!
//! | Item | Limit | Beyond it |
//! |---|---|---|
//! | Open calls per direction | [`CALLS_MAX`] | [`RpcError::Overloaded`] |
//! | Queued one-way messages | 1,024 | [`RpcError::Overloaded`] |
//! | A frame | [`Hello::max_frame`], and 8 KiB of extensions | The session ends |
//! | Unread bytes | [`BODY_WINDOW`] per body, [`CONNECTION_WINDOW`] in all | The sender waits |
//! | Queued response bytes | 8 MiB | The response keeps its handler, up to `body_timeout` |
//! | Queued control frames | 1,024 | Reading pauses |
//! | Queued pongs | 8 | Further pings go unanswered |
//! | A client's write without progress | 30 s | The connection fails |
//! | Sending after the session has ended | 5 s | The stream is reset |
//!
//! A peer that exceeds a flow-control window ends the session. [`BodyReader::widen`] allows up to
//! 32 MiB per body and 39 MiB in total. The body of a refused call is not stored.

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
mod setters;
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
