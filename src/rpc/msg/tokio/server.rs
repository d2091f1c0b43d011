//! The async RPC server, which runs handlers as tasks.

mod job;
mod running_call;
mod service;

use std::fmt;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use aqueduct_net::WeakListener;
use aqueduct_net::tokio::{Listener, Stream};
use aqueduct_proto::time::Time;
use bytes::Bytes;
use futures_util::future::join_all;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;

use super::connection::{Connection, Handler};
use super::driver;
use super::spawn::{SpawnDriver, SpawnWorker, as_task};
use super::workers::Workers;
use crate::msg::backlog::Backlog;
use crate::msg::error::Status;
use crate::msg::hello::{Hello, NAME_BYTES_MAX};
use crate::msg::reply_cache::{AtMostOnceConfig, Owner, Registration, ReplyCache};
use crate::msg::server_config::ServerConfig;
use job::{Handlers, Job};
use service::FnService;

pub use service::{CallCx, Reply, Service};

/// An async RPC server. Dropping it closes its connections.
///
/// [`ServerConfig::threads`] limits the number of handler tasks. See the [module](super) for an
/// example.
pub struct RpcServer {
    hello: Hello,
    config: ServerConfig,
    handlers: Arc<Handlers>,
    workers: Arc<Workers<Job>>,
    spawn_driver: SpawnDriver,
    connections: Mutex<Connections>,
    /// Each connection holds a clone, so the reference count says how many exist.
    counter: Arc<()>,
    backlog: Backlog,
    cache: Option<ReplyCache>,
    /// The connections beyond the configured limit, for peers whose HELLO has a node name.
    reserved: usize,
}

#[derive(Default)]
struct Connections {
    /// Those that have ended are removed once they are a fifth of the list.
    all: Vec<Weak<Connection>>,
    /// The number of connections admitted so far, which is used to number them.
    count: u64,
    /// The reason for refusing new connections, once the server is shutting down.
    refusal: Option<String>,
    /// The listeners that `serve` was called with.
    listeners: Vec<WeakListener>,
    has_shut_down: bool,
}

impl RpcServer {
    /// Creates a server from a function of the call context and the complete body.
    ///
    /// # Panics
    /// As [`RpcServer::with_service`].
    pub fn new<A>(
        hello: Hello,
        config: ServerConfig,
        function: impl Fn(CallCx, Bytes) -> A + Send + Sync + 'static,
    ) -> Self
    where
        A: Future<Output = Result<Bytes, Status>> + Send + 'static,
    {
        let request_max = config.request_max;
        let service = FnService {
            function,
            request_max,
        };
        RpcServer::with_service(hello, config, service)
    }

    /// Creates a server from a service, which may stream request and response bodies.
    ///
    /// # Panics
    /// If `hello` is invalid. See [`Hello::is_valid`].
    pub fn with_service(hello: Hello, config: ServerConfig, service: impl Service) -> Self {
        RpcServer::with_spawn(hello, config, service, as_task, Box::new(as_task))
    }

    /// Like [`RpcServer::with_service`], but the caller decides where drivers and handlers run.
    pub(in crate::msg) fn with_spawn(
        hello: Hello,
        config: ServerConfig,
        service: impl Service,
        spawn_driver: SpawnDriver,
        spawn_worker: SpawnWorker,
    ) -> Self {
        hello.assert_valid();
        RpcServer {
            hello,
            handlers: Arc::new(Handlers {
                service: Box::new(service),
                body_timeout: config.body_timeout,
            }),
            workers: Workers::new(config.threads, config.waiting, spawn_worker),
            spawn_driver,
            config,
            connections: Mutex::default(),
            counter: Arc::default(),
            backlog: Backlog::default(),
            cache: None,
            reserved: 0,
        }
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
    /// use aqueduct::msg::tokio::{CallCx, RpcServer};
    /// use aqueduct::msg::{AtMostOnceConfig, Hello, ServerConfig};
    ///
    /// let deposit = |_: CallCx, amount| async move { Ok(amount) };
    /// let server = RpcServer::new(Hello::default(), ServerConfig::default(), deposit)
    ///     .with_at_most_once(AtMostOnceConfig::default());
    /// ```
    #[must_use]
    pub fn with_at_most_once(mut self, config: AtMostOnceConfig) -> Self {
        self.cache = Some(ReplyCache::new(config));
        self
    }

    pub(crate) fn reserve_for_nodes(&mut self, connections: usize) {
        self.reserved = connections;
    }

    /// Makes [`RpcServer::shutdown`] close this listener. If that has run already, closes it now.
    pub(crate) fn adopt(&self, listener: WeakListener) {
        let mut connections = self.lock();
        if connections.has_shut_down {
            drop(connections);
            return listener.close();
        }
        (connections.listeners).retain(|it| *it != listener && !it.is_gone());
        connections.listeners.push(listener);
    }

    /// Returns the result of `serve` after `accept` has failed.
    pub(in crate::msg) fn end_of_serving(&self, error: io::Error) -> io::Result<()> {
        match self.lock().has_shut_down {
            true => Ok(()),
            false => Err(error),
        }
    }

    /// Accepts and serves connections until [`RpcServer::shutdown`], or until the listener fails.
    ///
    /// # Errors
    /// The error of `accept`.
    ///
    /// # Panics
    /// As [`RpcServer::serve_stream`].
    ///
    /// # Cancel safety
    /// Cancelling stops accepting. Existing connections are still served.
    pub async fn serve(&self, listener: &Listener) -> io::Result<()> {
        self.adopt(listener.downgrade());
        loop {
            let stream = match listener.accept().await {
                Ok((stream, _)) => stream,
                Err(error) => return self.end_of_serving(error),
            };
            // Keep accepting after the connection limit is reached.
            if let Err(error) = self.serve_stream(stream) {
                aqueduct_proto::log!(WARN, %error, "rejected an RPC connection");
            }
        }
    }

    /// Starts serving an accepted stream, and returns immediately.
    ///
    /// # Errors
    /// If the [`ServerConfig::connections`] limit is reached, or the server has shut down. The stream
    /// is then closed.
    ///
    /// # Panics
    /// If called outside a tokio runtime, or in one without timers enabled.
    pub fn serve_stream(&self, stream: Stream) -> io::Result<()> {
        let transport = stream.blocking().try_clone()?;
        self.start(stream, Some(transport), &self.hello)
    }

    /// Like [`RpcServer::serve_stream`], for any stream, such as TLS.
    ///
    /// # Errors
    /// As [`RpcServer::serve_stream`].
    ///
    /// # Panics
    /// As [`RpcServer::serve_stream`].
    pub fn serve_io(
        &self,
        io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> io::Result<()> {
        self.start(io, None, &self.hello)
    }

    /// Like [`RpcServer::serve_io`], for a peer that has authenticated with the name `node`. A
    /// HELLO with another name is refused.
    ///
    /// # Errors
    /// As [`RpcServer::serve_stream`], or `InvalidInput` unless the name has 1 to 64 bytes.
    ///
    /// # Panics
    /// As [`RpcServer::serve_stream`].
    pub fn serve_io_of(
        &self,
        node: Bytes,
        io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> io::Result<()> {
        // An empty name would accept any peer.
        if node.is_empty() || node.len() > NAME_BYTES_MAX {
            let why = "the authenticated node name must have 1 to 64 bytes";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        }
        let hello = Hello {
            expect_node: node,
            ..self.hello.clone()
        };
        self.start(io, None, &hello)
    }

    /// Admits a connection and spawns its driver.
    ///
    /// # Errors
    /// If the connection limit is reached, or the system's random generator fails.
    fn start(
        &self,
        io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        transport: Option<aqueduct_net::Stream>,
        hello: &Hello,
    ) -> io::Result<()> {
        let key = transport.as_ref().and_then(aqueduct_net::Stream::peer_key);
        let mut connections = self.lock();
        if connections.has_shut_down {
            return Err(io::Error::other("the server has shut down"));
        }
        let existing = Arc::strong_count(&self.counter) - 1;
        if existing >= self.config.connections + self.reserved {
            return Err(io::Error::other("too many connections"));
        }
        if connections.all.len() > existing + existing / 4 {
            connections
                .all
                .retain(|connection| connection.strong_count() > 0);
        }
        connections.count += 1;
        let node = hello.expect_node.clone();
        let register = |cache: &ReplyCache| cache.register(Owner { key, node });
        let registration = self.cache.as_ref().map(register).transpose()?;
        let offer = registration.as_deref().map(Registration::id);
        let refusal = connections.refusal.as_deref();
        let new_session = |now: Time| {
            let mut session = self.config.session(now, hello, refusal);
            session.offer = offer;
            session.is_reserved = existing >= self.config.connections;
            session
        };
        let handler = self.handler(connections.count, registration);
        let connection = Connection::new(transport, new_session, Some(handler));
        let connection = driver::start(connection, io, self.config.body_timeout, self.spawn_driver);
        connections.all.push(Arc::downgrade(&connection));
        Ok(())
    }

    /// Returns a handler that submits one connection's messages to the workers.
    fn handler(&self, number: u64, registration: Option<Arc<Registration>>) -> Handler {
        // Only the server and its jobs own the service, so that no driver task runs its destructor.
        let (handlers, workers) = (Arc::downgrade(&self.handlers), self.workers.clone());
        let (backlog, counter) = (self.backlog.clone(), self.counter.clone());
        Box::new(move |connection: &Arc<Connection>, incoming| {
            let _owned_by_the_connection = &counter;
            let Some(handlers) = handlers.upgrade() else {
                return;
            };
            let job = Job {
                handlers,
                registration: registration.clone(),
                connection: connection.clone(),
                queued: backlog.enter(),
                incoming,
            };
            if let Some(rejected) = workers.run(number, job) {
                rejected.refuse();
            }
        })
    }

    /// Starts a graceful shutdown. Running calls finish, and new calls and connections are refused
    /// with `why` as the reason.
    pub fn go_away(&self, why: &str) {
        self.lock().refusal = Some(why.to_owned());
        for connection in self.existing() {
            connection.with(|core, _| core.session.go_away(why));
        }
    }

    /// Waits until all accepted calls have been answered. Use it after [`RpcServer::go_away`].
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn idle(&self) {
        for connection in self.existing() {
            connection.idle().await;
        }
    }

    /// Closes the connections and every listener that was passed to [`RpcServer::serve`], and cancels
    /// the handlers. To let running calls finish, first call [`RpcServer::go_away`] and
    /// [`RpcServer::idle`].
    ///
    /// It waits up to a second for the clients to close. The listeners' addresses are then free,
    /// unless you still hold an endpoint or another stream there. If a response is still undelivered,
    /// its socket stays open for it, so that only a new aqueduct listener or endpoint can bind that
    /// address.
    ///
    /// # Cancel safety
    /// The server has shut down, but its sockets may close later.
    pub async fn shutdown(&self) {
        let listeners = {
            let mut connections = self.lock();
            connections.has_shut_down = true;
            connections.listeners.clone()
        };
        listeners.iter().for_each(WeakListener::close);
        self.close_connections();
        let vacated = join_all(listeners.iter().map(WeakListener::vacate));
        vacated.await;
    }

    /// Closes all connections and cancels all handlers, including those that survive a disconnect.
    fn close_connections(&self) {
        for connection in self.existing() {
            let detached = connection.with(|core, _| core.take_detached());
            connection.close("the server has ended");
            detached.iter().for_each(CancellationToken::cancel);
        }
        self.workers.stop();
    }

    /// Returns the number of open connections.
    pub fn connections(&self) -> usize {
        let is_open = |connection: &&Arc<Connection>| connection.lock().core.session.is_open();
        self.existing().iter().filter(is_open).count()
    }

    /// Returns the connections that still exist.
    fn existing(&self) -> Vec<Arc<Connection>> {
        self.lock().all.iter().filter_map(Weak::upgrade).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Connections> {
        self.connections
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for RpcServer {
    fn drop(&mut self) {
        self.close_connections();
    }
}

impl fmt::Debug for RpcServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RpcServer")
            .field("hello", &self.hello)
            .finish_non_exhaustive()
    }
}
