//! The blocking RPC server, which runs handlers on a thread pool.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use aqueduct_net::{Listener, Stream, WeakListener};
use bytes::Bytes;

use super::eager_task;
use super::runtime::{LazyRuntime, Purpose, park_until_ready};
use super::service::{CallCx, FnService, OnWorkerThread, Service};
use crate::msg::error::Status;
use crate::msg::hello::Hello;
use crate::msg::reply_cache::AtMostOnceConfig;
use crate::msg::server_config::ServerConfig;
use crate::msg::tokio::{self as asynchronous, SpawnWorker};

/// A blocking RPC server. Dropping it closes its connections.
pub struct RpcServer {
    inner: asynchronous::RpcServer,
    runtime: Arc<LazyRuntime>,
}

impl RpcServer {
    /// Creates a server from a function of the call context and the complete body.
    ///
    /// # Panics
    /// As [`RpcServer::with_service`].
    pub fn new(
        hello: Hello,
        config: ServerConfig,
        function: impl Fn(&CallCx, Bytes) -> Result<Bytes, Status> + Send + Sync + 'static,
    ) -> Self {
        let request_max = config.request_max;
        RpcServer::with_service(
            hello,
            config,
            FnService {
                function,
                request_max,
            },
        )
    }

    /// Creates a server from a service, which may stream request and response bodies.
    ///
    /// # Panics
    /// If `hello` is invalid. See [`Hello::is_valid`].
    pub fn with_service(hello: Hello, config: ServerConfig, service: impl Service) -> Self {
        let handlers = config.threads.max(1);
        let runtime = Arc::new(LazyRuntime::new(Purpose::Server { handlers }));
        let service = OnWorkerThread {
            service,
            runtime: runtime.clone(),
        };
        let spawn_worker = on_worker_thread(runtime.clone());
        let inner = asynchronous::RpcServer::with_spawn(
            hello,
            config,
            service,
            eager_task::spawn,
            spawn_worker,
        );
        RpcServer { inner, runtime }
    }

    /// Executes each call with an idempotency key at most once, for pools that use
    /// [`Pool::with_at_most_once`](super::Pool::with_at_most_once). Call it before serving.
    ///
    /// The server stores each result in memory, within the limits of `config`.
    ///
    /// | A retry finds | Result |
    /// |---|---|
    /// | No earlier attempt, or one that the handler refused | The call is executed |
    /// | The handler still running | The pool retries until the result or the deadline |
    /// | A stored response or error | The caller gets it |
    /// | An evicted or streamed response | `SESSION_EXPIRED` |
    /// | A restarted or different server | `SESSION_EXPIRED` |
    /// | A server without the option | `RpcError::Unknown`, and the retry is not sent |
    ///
    /// In the last three cases, the call may have been executed. A handler that returns
    /// [`Status::refused`] declares that it had no effect, and may run again. If a call has a key
    /// and a deadline, a broken connection does not cancel its handler, but the deadline does.
    ///
    /// A key belongs to the client's `peer_key` in secure mode, and to its name with `serve_io_of`.
    /// Any other client gets [`code::SESSION_EXPIRED`](crate::msg::code::SESSION_EXPIRED). So does
    /// a key that this server did not issue, such as one from a
    /// [`Sequencer`](crate::msg::Sequencer), so a server cannot combine the option with its own
    /// `DedupTable`. Calls without a key are served as usual.
    ///
    /// ```
    /// # mod aqueduct { pub use {aqueduct_net::*, aqueduct_proto::*, aqueduct_rpc::*}; }
    /// use aqueduct::msg::{AtMostOnceConfig, CallCx, CallOptions, Class, Hello};
    /// use aqueduct::msg::{Pool, PoolConfig, RpcServer, ServerConfig};
    /// use aqueduct::{Config, Listener};
    ///
    /// let deposit = |_: &CallCx, amount| Ok(amount);
    /// let server = RpcServer::new(Hello::default(), ServerConfig::default(), deposit)
    ///     .with_at_most_once(AtMostOnceConfig::default());
    /// let listener = Listener::bind("127.0.0.1:0")?;
    /// let address = listener.local_addr()?;
    /// std::thread::spawn(move || server.serve(&listener));
    ///
    /// let pool = Pool::to(address, Config::default(), Hello::default(), PoolConfig::default())
    ///     .with_at_most_once();
    /// assert_eq!(pool.call(Class::NORMAL, 1, "100".into(), &CallOptions::default())?, "100");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn with_at_most_once(mut self, config: AtMostOnceConfig) -> Self {
        self.inner = self.inner.with_at_most_once(config);
        self
    }

    /// Accepts and serves connections until [`RpcServer::shutdown`], or until the listener fails.
    ///
    /// # Errors
    /// The error of `accept`.
    pub fn serve(&self, listener: &Listener) -> io::Result<()> {
        self.inner.adopt(WeakListener::new(listener));
        loop {
            let stream = match listener.accept() {
                Ok((stream, _)) => stream,
                Err(error) => return self.inner.end_of_serving(error),
            };
            // Keep accepting after the connection limit is reached or a thread fails to start.
            if let Err(error) = self.serve_stream(stream) {
                aqueduct_proto::log!(WARN, %error, "rejected an RPC connection");
            }
        }
    }

    /// Starts serving an accepted stream, and returns immediately.
    ///
    /// # Errors
    /// If the [`ServerConfig::connections`] limit is reached, a thread cannot be spawned, or the server
    /// has shut down. The stream is then closed.
    pub fn serve_stream(&self, stream: Stream) -> io::Result<()> {
        let stream = aqueduct_net::tokio::Stream::from_std(stream)?;
        let runtime = self.runtime.get_or_start()?;
        runtime.enter(|| self.inner.serve_stream(stream))
    }

    /// Starts a graceful shutdown. Running calls finish, and new calls and connections are refused
    /// with `why` as the reason.
    pub fn go_away(&self, why: &str) {
        self.inner.go_away(why);
    }

    /// Waits until all accepted calls have been answered. Returns false on timeout. Use it after
    /// [`RpcServer::go_away`].
    pub fn wait_idle(&self, timeout: Duration) -> bool {
        let idle = async { tokio::time::timeout(timeout, self.inner.idle()).await };
        // A server whose runtime has not started has never had a connection.
        self.runtime
            .get()
            .is_none_or(|runtime| runtime.block_on(idle).is_ok())
    }

    /// Closes the connections and every listener that was passed to [`RpcServer::serve`], and cancels
    /// the handlers. To let running calls finish, first call [`RpcServer::go_away`] and
    /// [`RpcServer::wait_idle`].
    ///
    /// It waits up to a second for the clients to close. The listeners' addresses are then free,
    /// unless you still hold an endpoint or another stream there. If a response is still undelivered,
    /// its socket stays open for it, so that only a new aqueduct listener or endpoint can bind that
    /// address.
    pub fn shutdown(&self) {
        park_until_ready(self.inner.shutdown());
    }

    /// Returns the number of open connections.
    pub fn connections(&self) -> usize {
        self.inner.connections()
    }
}

/// Returns a function that gives a worker a thread, on which its handlers may block.
///
/// The thread does not enter the runtime. A library that a handler calls would find it there, and
/// could start a task that blocks the timers of all connections.
fn on_worker_thread(runtime: Arc<LazyRuntime>) -> SpawnWorker {
    Box::new(move |worker| {
        let work = Box::new(move || park_until_ready(worker));
        runtime.running().run_on_worker(work);
    })
}

impl fmt::Debug for RpcServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}
