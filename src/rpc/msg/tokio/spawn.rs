//! Where drivers and workers run. The async API makes them tasks, and the blocking API has its own
//! ways.

use futures_util::future::BoxFuture;

/// Starts the driver of a connection. It is called inside a runtime.
pub(in crate::msg) type SpawnDriver = fn(BoxFuture<'static, ()>);

/// Starts a worker, which is a future that runs handlers until none is ready.
pub(in crate::msg) type SpawnWorker = Box<dyn Fn(BoxFuture<'static, ()>) + Send + Sync>;

/// Runs a future as a task of the current runtime.
pub(super) fn as_task(future: BoxFuture<'static, ()>) {
    tokio::spawn(future);
}
