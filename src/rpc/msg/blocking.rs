//! The blocking API, which wraps the [async one](super::tokio).
//!
//! A blocking call polls the async call on the caller's thread. A background runtime supplies the
//! timers and tasks. Handlers, callbacks and `connect` functions may block, so they run on its worker
//! threads, and never inside a connection's driver.

mod body;
mod callbacks;
mod client;
mod eager_task;
mod pool;
mod runtime;
mod server;
mod service;
mod threads;

pub use body::{BodyReader, BodyWriter};
pub use client::RpcClient;
pub use pool::Pool;
pub use server::RpcServer;
pub use service::{CallCx, Reply, Service};
