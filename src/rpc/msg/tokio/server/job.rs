//! Runs the handler of an incoming message, and sends its response.

use std::future::poll_fn;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use aqueduct_proto::time::Time;
use bytes::Bytes;
use futures_util::FutureExt;
use tokio::io::{AsyncRead, ReadBuf};
use tokio_util::sync::CancellationToken;

use super::running_call::{RunningCall, Start};
use super::service::{AnyService, CallCx, Reply};
use crate::msg::backlog::{Backlog, Queued};
use crate::msg::error::{Status, code, handler_panicked};
use crate::msg::ext::Ext;
use crate::msg::flow::CHUNK_BYTES;
use crate::msg::reply_cache::Registration;
use crate::msg::session::Request;
use crate::msg::tokio::body::{BodyReader, BodyWriter};
use crate::msg::tokio::cancellation::Cancellation;
use crate::msg::tokio::connection::{Connection, Incoming};
use crate::msg::tokio::workers;

/// An incoming call or one-way message that waits for a handler.
pub(super) struct Job {
    pub(super) handlers: Arc<Handlers>,
    pub(super) registration: Option<Arc<Registration>>,
    pub(super) connection: Arc<Connection>,
    pub(super) queued: Queued,
    pub(super) incoming: Incoming,
}

/// The application's service, with the time for which a peer may stall its bodies.
pub(super) struct Handlers {
    pub(super) service: Box<dyn AnyService>,
    pub(super) body_timeout: Duration,
}

impl Job {
    /// Rejects the job because the server is overloaded. One-way messages are dropped silently.
    pub(super) fn refuse(self) {
        if let Incoming::Call(request, _) = self.incoming {
            let status = Status::refused(code::OVERLOADED, "too many calls wait for a handler");
            self.connection
                .with(|core, _| core.refuse_unread(request.id, &status));
        }
    }
}

impl workers::Job for Job {
    async fn run(self) {
        let backlog = self.queued.leave();
        match self.incoming {
            Incoming::Call(request, cancelled) => {
                let registration = self.registration.as_deref();
                self.handlers
                    .handle_call(&self.connection, registration, request, cancelled, backlog)
                    .await;
            }
            Incoming::Oneway(method, ext, body) => {
                let cx = context(
                    &self.connection,
                    (method, ext),
                    None,
                    CancellationToken::default(),
                );
                self.handlers.service.notify(cx, body).await;
            }
        }
    }
}

fn context(
    connection: &Connection,
    (method, ext): (u16, Ext),
    deadline: Option<Time>,
    cancelled: CancellationToken,
) -> CallCx {
    CallCx {
        method,
        ext,
        peer: connection.lock().core.peer.clone().unwrap_or_default(),
        peer_key: connection.peer_key.clone(),
        cancellation: Cancellation {
            clock: connection.clock(),
            deadline,
            signal: cancelled,
            is_detached: false,
        },
    }
}

impl Handlers {
    /// Runs the handler of a call and sends its response.
    async fn handle_call(
        &self,
        connection: &Arc<Connection>,
        registration: Option<&Registration>,
        request: Request,
        cancelled: CancellationToken,
        backlog: Backlog,
    ) {
        let id = request.id;
        let is_cancelled = cancelled.is_cancelled();
        let running =
            match RunningCall::start(connection, registration, &request, is_cancelled, backlog) {
                Start::Run(running) => running,
                Start::Replay(result) => {
                    return self
                        .reply(connection, id, result.map(Reply::Whole), cancelled)
                        .await;
                }
                Start::Skip => return,
            };
        let body = if request.more {
            BodyReader::streamed(connection.clone(), id, false).with_timeout(self.body_timeout)
        } else {
            BodyReader::whole(request.body)
        };
        let method = (request.method, request.ext);
        let mut cx = context(connection, method, running.deadline, cancelled.clone());
        cx.cancellation.is_detached = running.is_detached;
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
        running.finish(connection, result);
        self.reply(connection, id, reply, cancelled).await;
    }

    async fn reply(
        &self,
        connection: &Arc<Connection>,
        id: u64,
        reply: Result<Reply, Status>,
        cancelled: CancellationToken,
    ) {
        match reply {
            Ok(Reply::Whole(body)) => {
                if let Err(body) = connection.with(|core, _| core.respond(id, body)) {
                    send(self.writer(connection, id), body).await;
                }
            }
            Ok(Reply::Stream(body)) => {
                // Stop streaming if the call is cancelled, so that a body that never yields data
                // cannot hold the handler slot forever.
                let sent = pin!(copy(self.writer(connection, id), body));
                race(sent, pin!(cancelled.cancelled())).await;
            }
            Err(status) => connection.with(|core, _| core.refuse(id, &status)),
        }
    }

    /// Starts a streamed response and returns its writer, or `None` if the call has been cancelled.
    fn writer(&self, connection: &Arc<Connection>, id: u64) -> Option<BodyWriter> {
        let is_wanted = connection.with(|core, _| core.begin_response(id));
        let writer =
            || BodyWriter::new(connection.clone(), id, true).with_timeout(self.body_timeout);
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
