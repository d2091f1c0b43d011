//! The async RPC server, which runs handlers as tasks.

mod service;

use std::fmt;
use std::future::poll_fn;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;

use aqueduct_net::tokio::{Listener, Stream};
use aqueduct_proto::time::Time;
use bytes::Bytes;
use futures_util::FutureExt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::CancellationToken;

use super::body::{BodyReader, BodyWriter};
use super::link::{Handler, Link};
use super::workers::{self, Workers};
use crate::msg::calls::Signal;
use crate::msg::connections::Connections;
use crate::msg::error::expired_in_queue;
use crate::msg::error::{Status, code};
use crate::msg::ext::Ext;
use crate::msg::flow::CHUNK_BYTES;
use crate::msg::hello::{Hello, NAME_BYTES_MAX};
use crate::msg::reply_cache::{Admission, AtMostOnceConfig, Owner, Registration, ReplyCache};
use crate::msg::server::ServerConfig;
use crate::msg::session::Request;
use service::{AnyService, FnService};

use super::driver;
pub use service::{CallCx, Reply, Service};

/// An async RPC server. Dropping it closes its connections.
///
/// [`ServerConfig::threads`] limits the number of handler tasks. See the [module](super) for an
/// example.
pub struct RpcServer {
    hello: Hello,
    config: ServerConfig,
    shared: Arc<Shared>,
    accepted: Mutex<Connections<Link>>,
    cache: Option<ReplyCache>,
}

struct Shared {
    service: Box<dyn AnyService>,
    workers: Arc<Workers<Job>>,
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
        hello.assert_valid();
        let shared = Shared {
            service: Box::new(service),
            workers: Workers::new(config.threads, config.waiting),
            body_timeout: config.body_timeout,
        };
        RpcServer {
            hello,
            config,
            shared: Arc::new(shared),
            accepted: Mutex::default(),
            cache: None,
        }
    }

    /// Executes each call with an idempotency key at most once, for pools that use
    /// [`Pool::with_at_most_once`](super::Pool::with_at_most_once). Call it before serving.
    ///
    /// A retry gets the stored response or error of the first execution. If that was evicted or
    /// streamed, or the server has restarted, it fails with [`code::SESSION_EXPIRED`]. So does a
    /// key that this server did not issue, such as one from a [`Sequencer`](crate::msg::Sequencer).
    /// Calls without a key are unaffected.
    ///
    /// If such a call has a deadline, a broken connection does not cancel its handler. A handler
    /// that returns [`Status::refused`] declares that it had no effect, and may run again.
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

    /// Like [`RpcServer::serve_io`], for a peer authenticated as `node`. A HELLO with another name
    /// is refused.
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

    fn start(
        &self,
        io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        transport: Option<aqueduct_net::Stream>,
        hello: &Hello,
    ) -> io::Result<()> {
        self.accepted()
            .admit(self.config.connections, |number, refusal| {
                let owner = Owner {
                    key: transport.as_ref().and_then(aqueduct_net::Stream::peer_key),
                    node: hello.expect_node.clone(),
                };
                let registration = self.cache.as_ref().map(|cache| cache.register(owner));
                let registration = registration.transpose()?;
                let offer = registration.as_deref().map(Registration::id);
                let begin = |now: Time| {
                    let mut session = self.config.session(now, hello, refusal);
                    session.offer = offer;
                    session
                };
                let handler = Arc::new(Dispatcher {
                    shared: self.shared.clone(),
                    number,
                    registration,
                });
                let write_timeout = self.config.body_timeout;
                Ok(driver::spawn(
                    Link::new(transport, begin, Some(handler)),
                    io,
                    write_timeout,
                ))
            })
    }

    /// Starts a graceful shutdown. Running calls finish, and new calls and connections are refused
    /// with `why`.
    pub fn go_away(&self, why: &str) {
        self.accepted().refuse_new(why);
        for link in self.links() {
            link.with(|core, _| core.session.go_away(why));
        }
    }

    /// Waits until all accepted calls have been answered. Use it after [`RpcServer::go_away`], from
    /// one task at a time.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn idle(&self) {
        for link in self.links() {
            link.idle().await;
        }
    }

    /// Returns the number of open connections.
    pub fn connections(&self) -> usize {
        let is_open = |link: &&Arc<Link>| link.lock().core.session.is_open();
        self.links().iter().filter(is_open).count()
    }

    fn accepted(&self) -> MutexGuard<'_, Connections<Link>> {
        self.accepted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn links(&self) -> Vec<Arc<Link>> {
        self.accepted().links()
    }
}

impl Drop for RpcServer {
    fn drop(&mut self) {
        for link in self.links() {
            let detached = link.with(|core, _| core.take_detached());
            link.close("the server has ended");
            detached.iter().for_each(Signal::raise);
        }
        self.shared.workers.stop();
    }
}

impl fmt::Debug for RpcServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RpcServer")
            .field("hello", &self.hello)
            .finish_non_exhaustive()
    }
}

/// Submits the calls of one connection to the handler tasks, under the connection's number.
struct Dispatcher {
    shared: Arc<Shared>,
    number: u64,
    registration: Option<Arc<Registration>>,
}

impl Handler for Dispatcher {
    fn on_request(&self, link: &Arc<Link>, request: Request, cancelled: CancellationToken) {
        self.run(link, Task::Call(request, cancelled));
    }

    fn on_oneway(&self, link: &Arc<Link>, method: u16, ext: Ext, body: Bytes) {
        self.run(link, Task::Oneway(method, ext, body));
    }
}

impl Dispatcher {
    fn run(&self, link: &Arc<Link>, task: Task) {
        let job = Job {
            shared: self.shared.clone(),
            registration: self.registration.clone(),
            link: link.clone(),
            task,
        };
        if let Some(refused) = self.shared.workers.run(self.number, job) {
            refused.refuse();
        }
    }
}

/// An incoming call or one-way message that needs a handler.
struct Job {
    shared: Arc<Shared>,
    registration: Option<Arc<Registration>>,
    link: Arc<Link>,
    task: Task,
}

enum Task {
    Call(Request, CancellationToken),
    Oneway(u16, Ext, Bytes),
}

impl workers::Job for Job {
    async fn run(self) {
        match self.task {
            Task::Call(request, cancelled) => {
                let registration = self.registration.as_deref();
                self.shared
                    .handle_call(&self.link, registration, request, cancelled)
                    .await;
            }
            Task::Oneway(method, ext, body) => {
                let cx = context(
                    &self.link,
                    (method, ext),
                    None,
                    CancellationToken::default(),
                );
                self.shared.service.notify(cx, body).await;
            }
        }
    }
}

impl Job {
    /// Rejects a job because the server is overloaded. One-way messages are dropped silently.
    fn refuse(self) {
        if let Task::Call(request, _) = self.task {
            let status = Status::refused(code::OVERLOADED, "too many calls wait for a handler");
            self.link
                .with(|core, _| core.refuse_unread(request.id, &status));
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
    ) {
        let id = request.id;
        if cancelled.is_cancelled() {
            // The call was cancelled or timed out while it was queued.
            return link.with(|core, _| core.refuse_unread(id, &expired_in_queue()));
        }
        let execution = match Registration::admit(registration, &request) {
            Admission::Execute(execution) => execution,
            Admission::Replay(result) => {
                link.with(|core, _| core.discard_body(id));
                return self
                    .reply(link, id, result.map(Reply::Whole), cancelled)
                    .await;
            }
        };
        let body = if request.more {
            BodyReader::streamed(link.clone(), id, false).with_timeout(self.body_timeout)
        } else {
            BodyReader::whole(request.body)
        };
        let deadline = link.lock().core.session.deadline(id);
        let method = (request.method, request.ext);
        let mut cx = context(link, method, deadline, cancelled.clone());
        if execution.is_some() && deadline.is_some() {
            link.with(|core, _| core.detached.insert(id));
            cx.is_detached = true;
        }
        // Turn a panic into an error response, so that the caller does not wait forever.
        let panicked = |()| Err(Status::new(code::PANICKED, "the handler panicked"));
        let begun = catch_unwind(AssertUnwindSafe(|| self.service.call(cx, body)));
        let reply = match begun {
            Ok(call) => AssertUnwindSafe(call)
                .catch_unwind()
                .await
                .map_err(drop)
                .unwrap_or_else(panicked),
            Err(_) => panicked(()),
        };
        if let Some(execution) = execution {
            link.with(|core, _| core.detached.remove(&id));
            match &reply {
                Ok(Reply::Whole(body)) => execution.finish(Ok(body)),
                Ok(Reply::Stream(_)) => drop(execution),
                Err(status) => execution.finish(Err(status)),
            }
        }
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
                // Stop on cancellation, or a body that never yields data would hold the handler
                // slot forever.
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
