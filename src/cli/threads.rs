//! Starts threads without a panic or a hang if the system allows no more.

use std::io;
use std::thread::{Builder, JoinHandle, Scope, ScopedJoinHandle};

use tokio::sync::oneshot;

pub(crate) fn spawn(run: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    Builder::new().spawn(run).map_err(explain)
}

pub(crate) fn scoped<'s, T: Send + 's>(
    scope: &'s Scope<'s, '_>,
    run: impl FnOnce() -> T + Send + 's,
) -> io::Result<ScopedJoinHandle<'s, T>> {
    Builder::new().spawn_scoped(scope, run).map_err(explain)
}

/// Starts blocking work on a new thread, and returns the future of its result. At a limit, tokio's
/// `spawn_blocking` would panic, or wait for a thread that may never finish.
pub(crate) fn background<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<impl Future<Output = io::Result<T>>> {
    let (sender, result) = oneshot::channel();
    spawn(move || _ = sender.send(work()))?;
    Ok(async { result.await.map_err(io::Error::other)? })
}

fn explain(error: io::Error) -> io::Error {
    io::Error::other(format!("cannot start a thread: {error}"))
}
