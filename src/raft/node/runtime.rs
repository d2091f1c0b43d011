//! [`NodeRuntime`]: the tokio runtime that a node has to itself.
//!
//! A query borrows its argument, so it has to run on its caller's thread. If the node's tasks shared
//! the application's runtime, a slow query could block the thread that sends heartbeats.

mod quiet;

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;

use tokio::runtime::{Builder, Handle, Runtime};
use tracing::dispatcher::{DefaultGuard, set_default};

/// With two threads, encoding a large entry does not delay a heartbeat.
const WORKER_THREADS: usize = 2;

thread_local! {
    /// Keeps the subscriber of one of the runtime's threads in place.
    static SUBSCRIBER: Cell<Option<DefaultGuard>> = const { Cell::new(None) };
}

pub(super) type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A runtime that can be dropped anywhere. Dropping it ends its tasks.
pub(super) struct NodeRuntime {
    handle: Handle,
    /// It is `None` only during the drop.
    runtime: Option<Runtime>,
}

impl NodeRuntime {
    /// Starts the runtime. Tests set thread-local state in `on_thread_start`.
    pub(super) fn start(on_thread_start: impl Fn() + Send + Sync + 'static) -> io::Result<Self> {
        let subscriber = quiet::quiet_subscriber();
        let runtime = Builder::new_multi_thread()
            .worker_threads(WORKER_THREADS)
            .thread_name("aqueduct-raft")
            .on_thread_start(move || {
                SUBSCRIBER.set(subscriber.as_ref().map(set_default));
                on_thread_start();
            })
            .on_thread_stop(|| SUBSCRIBER.set(None))
            .enable_all()
            .build()?;
        Ok(NodeRuntime {
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
        })
    }

    /// Lets the caller poll `future`, but gives the tasks, timers and sockets that it creates to
    /// this runtime. A request may open the connection that later carries heartbeats.
    pub(super) fn enter<'a, T>(
        &'a self,
        future: impl Future<Output = T> + Send + 'a,
    ) -> Boxed<'a, T> {
        let mut future = Box::pin(future);
        Box::pin(poll_fn(move |cx| {
            let _entered = self.handle.enter();
            future.as_mut().poll(cx)
        }))
    }

    pub(super) fn handle(&self) -> &Handle {
        &self.handle
    }
}

impl Drop for NodeRuntime {
    fn drop(&mut self) {
        // The usual drop waits for the threads, which panics inside another runtime.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
