//! Where drivers and workers run. The async API makes them tasks, and the blocking API has its own
//! ways.

use futures_util::future::BoxFuture;

/// Runs a future in the background. It is called inside a runtime.
pub(in crate::msg) type Spawn = fn(BoxFuture<'static, ()>);

/// Runs a future as a task of the current runtime.
pub(super) fn as_task(future: BoxFuture<'static, ()>) {
    tokio::spawn(future);
}
