//! Drives the protocol core with real sockets, threads and time.
//!
//! A *shard* is one event loop with its sockets and connections. An `Endpoint` has its own shards.
//! Streams that own their socket share one shard per process, or per tokio runtime. To *flush* a
//! connection is to send its pending packets, wake its waiters and update its deadline.
//!
//! Three rules decide which thread does the work:
//!
//! 1. A thread that modifies a connection flushes it, so a write needs no other thread.
//! 2. A shard's loop is run by its thread, or by its tokio task and that task's stand-ins.
//! 3. A blocked thread sleeps on its stream's socket if it has a direct reader, which saves a
//!    wakeup, and otherwise on a condition variable.
//!
//! Each module imports only those before it in this order, which `tests/checks/tidy` enforces: [`sys`],
//! [`timers`], [`busy_poll`], [`waiters`], [`driver_lock`], [`udp`], [`reader`], [`tcp`],
//! [`context`], [`accept_queue`], [`totals`], [`connection`], [`shard`], [`event_loop`], [`thread`],
//! [`tokio`], [`wait`].

mod accept_queue;
mod busy_poll;
mod connection;
mod context;
mod driver_lock;
mod event_loop;
mod reader;
mod shard;
pub(crate) mod sys;
mod tcp;
mod thread;
mod timers;
pub(crate) mod tokio;
pub(crate) mod totals;
mod udp;
mod wait;
mod waiters;

#[cfg(feature = "tokio")]
pub(crate) use connection::SharedConnection;
#[cfg(feature = "_tasks")]
pub(crate) use connection::observer::{Observer, Occasion};
pub(crate) use connection::{ConnectionState, Side, Udp};
#[cfg(test)]
pub(crate) use context::mailbox::Command;
pub(crate) use shard::connection_ref::{ConnectionRef, OwnedConnection};
pub(crate) use shard::lingering::lingering_max;
pub(crate) use shard::port::Port;
pub(crate) use shard::watched::Watched;
pub(crate) use shard::{Backlog, Shard};
pub(crate) use sys::Namespace;
pub(crate) use sys::clock::now;
#[cfg(all(fuzzing, target_os = "linux"))]
pub use sys::socket::sharing::message::check_handover_message;
pub(crate) use sys::socket::{Socket, SocketOptions};
#[cfg(model)]
pub(crate) use thread::shards::disown_common;
pub(crate) use thread::shards::{common, endpoints, shards, start, watched};
pub(crate) use thread::spawn;
#[cfg(feature = "_tasks")]
pub(crate) use waiters::tasks::WakerSlot;
pub(crate) use waiters::{Blocked, Limit};
#[cfg(feature = "tokio")]
pub(crate) use {
    sys::socket::{bind_fresh, new_nonblocking},
    thread::{serve, without_signals},
};
