//! The blocking RPC server, which runs handlers on a thread pool.

use std::fmt;
use std::io::{self, Read};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aqueduct_net::{Listener, Stream, system_clock};
use aqueduct_proto::crypto::PeerKey;
use aqueduct_proto::time::Time;
use bytes::Bytes;

use super::backlog::Backlog;
use super::body::{BodyReader, BodyWriter};
use super::error::{Status, body_refused, handler_panicked};
use super::ext::Ext;
use super::hello::Hello;
use super::link::Link;
use super::link_core::{Incoming, LinkCore};
use super::reply_cache::{AtMostOnceConfig, Registration, ReplyCache};
use super::server_config::ServerConfig;
use super::server_core::{Executor, Job, RunningCall, ServerCore, Start};
use super::session::Request;
use super::workers::{self, Workers};

/// The context of a call, passed to its handler.
#[derive(Clone, Debug)]
pub struct CallCx {
    /// The method number.
    pub method: u16,
    /// The extensions, such as the deadline and idempotency key.
    pub ext: Ext,
    /// The identity that the caller claims. It is not authenticated.
    pub peer: Hello,
    /// The key that the caller has authenticated with, in secure mode.
    pub peer_key: Option<PeerKey>,
    deadline: Option<Time>,
    cancelled: Arc<AtomicBool>,
    /// Whether the call keeps running if its connection is lost. The connection then cannot cancel
    /// it at the deadline, so the context checks the deadline itself.
    is_detached: bool,
}

impl CallCx {
    /// Returns whether the caller has cancelled, timed out or disconnected. An
    /// [at-most-once](RpcServer::with_at_most_once) call with a deadline survives a disconnect.
    pub fn is_cancelled(&self) -> bool {
        self.cancelled.load(Ordering::Acquire)
            || (self.is_detached && self.time_left() == Some(Duration::ZERO))
    }

    /// Returns the time until the caller's deadline, if it has one.
    pub fn time_left(&self) -> Option<Duration> {
        self.deadline.map(|at| at - system_clock::now())
    }
}

/// A handler's response.
pub enum Reply {
    /// A body held in memory.
    Whole(Bytes),
    /// A body streamed from a reader. A blocked read cannot be interrupted, even if the caller
    /// disconnects.
    Stream(Box<dyn Read + Send>),
}

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reply::Whole(body) => write!(f, "Whole({} bytes)", body.len()),
            Reply::Stream(_) => f.write_str("Stream"),
        }
    }
}

/// The request handler of a server. [`RpcServer::new`] builds one from a function.
pub trait Service: Send + Sync + 'static {
    /// Handles a call on a worker thread.
    ///
    /// # Errors
    /// [`Status`], which is sent to the caller.
    fn call(&self, cx: &CallCx, body: BodyReader) -> Result<Reply, Status>;

    /// Handles a one-way message.
    fn notify(&self, cx: &CallCx, body: Bytes) {
        let _ = (cx, body);
    }
}

/// A [`Service`] that reads the whole request body, and then passes it to a function.
struct FnService<F> {
    function: F,
    request_max: usize,
}

impl<F> Service for FnService<F>
where
    F: Fn(&CallCx, Bytes) -> Result<Bytes, Status> + Send + Sync + 'static,
{
    fn call(&self, cx: &CallCx, body: BodyReader) -> Result<Reply, Status> {
        let body = body.read_whole(self.request_max);
        let body = body.map_err(|error| body_refused(&error))?;
        (self.function)(cx, body).map(Reply::Whole)
    }
}

/// A blocking RPC server. Dropping it closes its connections.
pub struct RpcServer {
    core: ServerCore<Shared>,
}

struct Shared {
    service: Box<dyn Service>,
    workers: Workers<Job<Shared>>,
    body_timeout: Duration,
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
        let shared = Shared {
            service: Box::new(service),
            workers: Workers::new(config.threads, config.waiting),
            body_timeout: config.body_timeout,
        };
        let core = ServerCore::new(hello, config, shared);
        RpcServer { core }
    }

    /// Executes each call with an idempotency key at most once, for pools that use
    /// [`Pool::with_at_most_once`](super::Pool::with_at_most_once). Call it before serving.
    ///
    /// A retry gets the stored response or error of the first execution. The retry fails with
    /// [`code::SESSION_EXPIRED`](crate::msg::code::SESSION_EXPIRED) if the response was evicted or
    /// streamed, or the server has restarted. A call gets the same error if this server did not
    /// issue its key, as with a key from a [`Sequencer`](crate::msg::Sequencer). Calls without a
    /// key are unaffected.
    ///
    /// If a call has a key and a deadline, a broken connection does not cancel its handler. A
    /// handler that returns [`Status::refused`] declares that it had no effect, and may run again.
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
        self.core.cache = Some(ReplyCache::new(config));
        self
    }

    /// Accepts and serves connections until the listener fails.
    ///
    /// # Errors
    /// The error of `accept`.
    pub fn serve(&self, listener: &Listener) -> io::Result<()> {
        loop {
            let (stream, _) = listener.accept()?;
            // Keep accepting after the connection limit is reached or a thread fails to start.
            if let Err(error) = self.serve_stream(stream) {
                tracing::warn!(%error, "rejected an RPC connection");
            }
        }
    }

    /// Starts serving an accepted stream, and returns immediately.
    ///
    /// # Errors
    /// If the [`ServerConfig::connections`] limit is reached or a thread cannot be spawned. The
    /// stream is then closed.
    pub fn serve_stream(&self, stream: Stream) -> io::Result<()> {
        let core = &self.core;
        core.admit(&core.hello, stream.peer_key(), |new_session, handler| {
            let session = new_session(system_clock::now());
            Link::start(stream, session, Some(handler), core.config.body_timeout)
        })
    }

    /// Starts a graceful shutdown. Running calls finish, and new calls and connections are refused
    /// with `why` as the reason.
    pub fn go_away(&self, why: &str) {
        self.core.go_away(why);
    }

    /// Waits until all accepted calls have been answered. Returns false on timeout. Use it after
    /// [`RpcServer::go_away`].
    pub fn wait_idle(&self, timeout: Duration) -> bool {
        let until = system_clock::now() + timeout;
        self.core.links().iter().all(|link| link.wait_idle(until))
    }

    /// Returns the number of open connections.
    pub fn connections(&self) -> usize {
        self.core.open_connections()
    }
}

impl Drop for RpcServer {
    fn drop(&mut self) {
        self.core.close_all();
        self.core.executor.workers.stop();
    }
}

impl fmt::Debug for RpcServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RpcServer")
            .field("hello", &self.core.hello)
            .finish_non_exhaustive()
    }
}

impl Executor for Shared {
    type Link = Link;

    fn submit(&self, connection: u64, job: Job<Self>) -> Option<Job<Self>> {
        self.workers.run(connection, job)
    }
}

impl workers::Job for Job<Shared> {
    fn run(self) {
        let backlog = self.queued.leave();
        match self.incoming {
            Incoming::Call(request, cancelled) => {
                let registration = self.registration.as_deref();
                self.executor
                    .handle_call(&self.link, registration, request, cancelled, backlog);
            }
            Incoming::Oneway(method, ext, body) => {
                let cx = context(&self.link, (method, ext), None, Arc::default());
                self.executor.service.notify(&cx, body);
            }
        }
    }
}

fn context(
    link: &Link,
    (method, ext): (u16, Ext),
    deadline: Option<Time>,
    cancelled: Arc<AtomicBool>,
) -> CallCx {
    CallCx {
        method,
        ext,
        peer: link.lock().peer.clone().unwrap_or_default(),
        peer_key: link.peer_key.clone(),
        deadline,
        cancelled,
        is_detached: false,
    }
}

impl Shared {
    /// Runs the handler of a call and sends its response.
    fn handle_call(
        &self,
        link: &Arc<Link>,
        registration: Option<&Registration>,
        request: Request,
        cancelled: Arc<AtomicBool>,
        backlog: Backlog,
    ) {
        let id = request.id;
        let is_cancelled = cancelled.load(Ordering::Acquire);
        let running = match RunningCall::start(link, registration, &request, is_cancelled, backlog)
        {
            Start::Run(running) => running,
            Start::Replay(result) => return self.reply(link, id, result.map(Reply::Whole)),
            Start::Skip => return,
        };
        let body = if request.more {
            BodyReader::streamed(link.clone(), id, false).with_timeout(self.body_timeout)
        } else {
            BodyReader::whole(request.body)
        };
        let method = (request.method, request.ext);
        let mut cx = context(link, method, running.deadline, cancelled);
        cx.is_detached = running.is_detached;
        // Turn a panic into an error response, so that the caller does not wait forever.
        let call = AssertUnwindSafe(|| self.service.call(&cx, body));
        let reply = catch_unwind(call).unwrap_or_else(|_| Err(handler_panicked()));
        let result = match &reply {
            Ok(Reply::Whole(body)) => Some(Ok(body)),
            Ok(Reply::Stream(_)) => None,
            Err(status) => Some(Err(status)),
        };
        running.finish(link, result);
        self.reply(link, id, reply);
    }

    fn reply(&self, link: &Arc<Link>, id: u64, reply: Result<Reply, Status>) {
        match reply {
            Ok(Reply::Whole(body)) => {
                if let Err(body) = link.with(|core, _| core.respond(id, body)) {
                    self.stream_out(link, id, |writer| writer.send(body));
                }
            }
            Ok(Reply::Stream(mut body)) => {
                self.stream_out(link, id, |writer| io::copy(&mut body, writer).map(drop));
            }
            Err(status) => link.with(|core, _| core.refuse(id, &status)),
        }
    }

    /// Streams the response that the closure `write` produces. If the closure fails, dropping the
    /// body writer aborts the call.
    fn stream_out(
        &self,
        link: &Arc<Link>,
        id: u64,
        write: impl FnOnce(&mut BodyWriter) -> io::Result<()>,
    ) {
        if !link.with(|core, _| core.begin_response(id)) {
            return;
        }
        let mut writer = BodyWriter::new(link.clone(), id, true).with_timeout(self.body_timeout);
        if write(&mut writer).is_ok() {
            writer.finish();
        }
    }
}
