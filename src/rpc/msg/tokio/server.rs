//! The async RPC server, which runs handlers as tasks.

mod service;

use std::fmt;
use std::future::poll_fn;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use aqueduct_net::tokio::{Listener, Stream};
use aqueduct_proto::time::Time;
use bytes::Bytes;
use futures_util::FutureExt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::CancellationToken;

use super::body::{BodyReader, BodyWriter};
use super::link::Link;
use super::workers::{self, Workers};
use crate::msg::backlog::Backlog;
use crate::msg::error::{Status, handler_panicked};
use crate::msg::ext::Ext;
use crate::msg::flow::CHUNK_BYTES;
use crate::msg::hello::{Hello, NAME_BYTES_MAX};
use crate::msg::link_core::{Incoming, LinkCore};
use crate::msg::reply_cache::{AtMostOnceConfig, Registration, ReplyCache};
use crate::msg::server_config::ServerConfig;
use crate::msg::server_core::{Executor, Job, RunningCall, ServerCore, Start};
use crate::msg::session::Request;
use service::{AnyService, FnService};

use super::driver;
pub use service::{CallCx, Reply, Service};

/// An async RPC server. Dropping it closes its connections.
///
/// [`ServerConfig::threads`] limits the number of handler tasks. See the [module](super) for an
/// example.
pub struct RpcServer {
    core: ServerCore<Shared>,
}

struct Shared {
    service: Box<dyn AnyService>,
    workers: Arc<Workers<Job<Shared>>>,
    body_timeout: Duration,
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
    /// use aqueduct::msg::tokio::{CallCx, RpcServer};
    /// use aqueduct::msg::{AtMostOnceConfig, Hello, ServerConfig};
    ///
    /// let deposit = |_: CallCx, amount| async move { Ok(amount) };
    /// let server = RpcServer::new(Hello::default(), ServerConfig::default(), deposit)
    ///     .with_at_most_once(AtMostOnceConfig::default());
    /// ```
    #[must_use]
    pub fn with_at_most_once(mut self, config: AtMostOnceConfig) -> Self {
        self.core.cache = Some(ReplyCache::new(config));
        self
    }

    pub(crate) fn reserve_for_nodes(&mut self, connections: usize) {
        self.core.reserved = connections;
    }

    /// Accepts and serves connections until the listener fails.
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
        loop {
            let (stream, _) = listener.accept().await?;
            // Keep accepting after the connection limit is reached.
            if let Err(error) = self.serve_stream(stream) {
                tracing::warn!(%error, "rejected an RPC connection");
            }
        }
    }

    /// Starts serving an accepted stream, and returns immediately.
    ///
    /// # Errors
    /// If the [`ServerConfig::connections`] limit is reached. The stream is then closed.
    ///
    /// # Panics
    /// If called outside a tokio runtime, or in one without timers enabled.
    pub fn serve_stream(&self, stream: Stream) -> io::Result<()> {
        let transport = stream.blocking().try_clone()?;
        self.start(stream, Some(transport), &self.core.hello)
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
        self.start(io, None, &self.core.hello)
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
            ..self.core.hello.clone()
        };
        self.start(io, None, &hello)
    }

    fn start(
        &self,
        io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        transport: Option<aqueduct_net::Stream>,
        hello: &Hello,
    ) -> io::Result<()> {
        let key = transport.as_ref().and_then(aqueduct_net::Stream::peer_key);
        self.core.admit(hello, key, |new_session, handler| {
            let link = Link::new(transport, new_session, Some(handler));
            Ok(driver::spawn(link, io, self.core.config.body_timeout))
        })
    }

    /// Starts a graceful shutdown. Running calls finish, and new calls and connections are refused
    /// with `why` as the reason.
    pub fn go_away(&self, why: &str) {
        self.core.go_away(why);
    }

    /// Waits until all accepted calls have been answered. Use it after [`RpcServer::go_away`], from
    /// one task at a time.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn idle(&self) {
        for link in self.core.links() {
            link.idle().await;
        }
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
    async fn run(self) {
        let backlog = self.queued.leave();
        match self.incoming {
            Incoming::Call(request, cancelled) => {
                let registration = self.registration.as_deref();
                self.executor
                    .handle_call(&self.link, registration, request, cancelled, backlog)
                    .await;
            }
            Incoming::Oneway(method, ext, body) => {
                let cx = context(
                    &self.link,
                    (method, ext),
                    None,
                    CancellationToken::default(),
                );
                self.executor.service.notify(cx, body).await;
            }
        }
    }
}

fn context(
    link: &Link,
    (method, ext): (u16, Ext),
    deadline: Option<Time>,
    cancelled: CancellationToken,
) -> CallCx {
    CallCx {
        method,
        ext,
        peer: link.lock().core.peer.clone().unwrap_or_default(),
        peer_key: link.peer_key.clone(),
        deadline,
        clock: link.clock(),
        cancelled,
        is_detached: false,
    }
}

impl Shared {
    /// Runs the handler of a call and sends its response.
    async fn handle_call(
        &self,
        link: &Arc<Link>,
        registration: Option<&Registration>,
        request: Request,
        cancelled: CancellationToken,
        backlog: Backlog,
    ) {
        let id = request.id;
        let is_cancelled = cancelled.is_cancelled();
        let running = match RunningCall::start(link, registration, &request, is_cancelled, backlog)
        {
            Start::Run(running) => running,
            Start::Replay(result) => {
                return self
                    .reply(link, id, result.map(Reply::Whole), cancelled)
                    .await;
            }
            Start::Skip => return,
        };
        let body = if request.more {
            BodyReader::streamed(link.clone(), id, false).with_timeout(self.body_timeout)
        } else {
            BodyReader::whole(request.body)
        };
        let method = (request.method, request.ext);
        let mut cx = context(link, method, running.deadline, cancelled.clone());
        cx.is_detached = running.is_detached;
        // Turn a panic into an error response, so that the caller does not wait forever.
        let panicked = |()| Err(handler_panicked());
        let begun = catch_unwind(AssertUnwindSafe(|| self.service.call(cx, body)));
        let reply = match begun {
            Ok(call) => AssertUnwindSafe(call)
                .catch_unwind()
                .await
                .map_err(drop)
                .unwrap_or_else(panicked),
            Err(_) => panicked(()),
        };
        let result = match &reply {
            Ok(Reply::Whole(body)) => Some(Ok(body)),
            Ok(Reply::Stream(_)) => None,
            Err(status) => Some(Err(status)),
        };
        running.finish(link, result);
        self.reply(link, id, reply, cancelled).await;
    }

    async fn reply(
        &self,
        link: &Arc<Link>,
        id: u64,
        reply: Result<Reply, Status>,
        cancelled: CancellationToken,
    ) {
        match reply {
            Ok(Reply::Whole(body)) => {
                if let Err(body) = link.with(|core, _| core.respond(id, body)) {
                    send(self.writer(link, id), body).await;
                }
            }
            Ok(Reply::Stream(body)) => {
                // Stop streaming if the call is cancelled, so that a body that never yields data
                // cannot hold the handler slot forever.
                let sent = pin!(copy(self.writer(link, id), body));
                race(sent, pin!(cancelled.cancelled())).await;
            }
            Err(status) => link.with(|core, _| core.refuse(id, &status)),
        }
    }

    /// Starts a streamed response and returns its writer, or `None` if the call has been cancelled.
    fn writer(&self, link: &Arc<Link>, id: u64) -> Option<BodyWriter> {
        let is_wanted = link.with(|core, _| core.begin_response(id));
        let writer = || BodyWriter::new(link.clone(), id, true).with_timeout(self.body_timeout);
        is_wanted.then(writer)
    }
}

/// Polls both futures until either completes.
async fn race(
    mut one: Pin<&mut impl Future<Output = ()>>,
    mut other: Pin<&mut impl Future<Output = ()>>,
) {
    poll_fn(|cx| match one.as_mut().poll(cx) {
        Poll::Pending => other.as_mut().poll(cx),
        ready => ready,
    })
    .await;
}

/// Streams a response from memory. If that fails, dropping the writer aborts the call.
async fn send(writer: Option<BodyWriter>, body: Bytes) {
    let Some(mut writer) = writer else { return };
    if writer.send(body).await.is_ok() {
        writer.finish();
    }
}

/// Streams a response from a reader. If that fails, dropping the writer aborts the call.
async fn copy(writer: Option<BodyWriter>, mut body: Pin<Box<dyn AsyncRead + Send>>) {
    let Some(mut writer) = writer else { return };
    while let Ok(chunk) = read_chunk(&mut body).await {
        if chunk.is_empty() {
            return writer.finish();
        }
        if writer.send(chunk).await.is_err() {
            return;
        }
    }
}

/// Reads the next chunk, which is empty at the end of the body.
async fn read_chunk(body: &mut Pin<Box<dyn AsyncRead + Send>>) -> io::Result<Bytes> {
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut buffer = ReadBuf::new(&mut chunk);
    poll_fn(|cx| body.as_mut().poll_read(cx, &mut buffer)).await?;
    let len = buffer.filled().len();
    chunk.truncate(len);
    Ok(chunk.into())
}
