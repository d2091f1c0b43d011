//! The blocking handler trait, with the context and the reply of a call.

use std::fmt;
use std::io::{self, Read};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use aqueduct_proto::crypto::PeerKey;
use bytes::Bytes;
use tokio::io::{AsyncRead, ReadBuf};

use super::body::BodyReader;
use super::runtime::LazyRuntime;
use crate::msg::error::{Status, body_refused};
use crate::msg::ext::Ext;
use crate::msg::hello::Hello;
use crate::msg::tokio::{self as asynchronous, Cancellation};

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
    cancellation: Cancellation,
}

impl CallCx {
    fn new(cx: asynchronous::CallCx) -> Self {
        CallCx {
            method: cx.method,
            ext: cx.ext,
            peer: cx.peer,
            peer_key: cx.peer_key,
            cancellation: cx.cancellation,
        }
    }

    /// Returns whether the caller has cancelled, timed out or disconnected. An
    /// [at-most-once](super::RpcServer::with_at_most_once) call with a deadline survives a
    /// disconnect.
    pub fn is_cancelled(&self) -> bool {
        self.cancellation.is_cancelled()
    }

    /// Returns the time until the caller's deadline, if it has one.
    pub fn time_left(&self) -> Option<Duration> {
        self.cancellation.time_left()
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

/// The request handler of a server. [`RpcServer::new`](super::RpcServer::new) builds one from a
/// function.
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
pub(super) struct FnService<F> {
    pub(super) function: F,
    pub(super) request_max: usize,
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

/// Presents a blocking service as an async one. Its futures block while they are polled, so each
/// needs a thread to itself.
pub(super) struct OnWorkerThread<S> {
    pub(super) service: S,
    pub(super) runtime: Arc<LazyRuntime>,
}

impl<S: Service> asynchronous::Service for OnWorkerThread<S> {
    async fn call(
        &self,
        cx: asynchronous::CallCx,
        body: asynchronous::BodyReader,
    ) -> Result<asynchronous::Reply, Status> {
        let body = BodyReader::new(body, self.runtime.running().clone());
        Ok(match self.service.call(&CallCx::new(cx), body)? {
            Reply::Whole(body) => asynchronous::Reply::Whole(body),
            Reply::Stream(body) => asynchronous::Reply::stream(BlockingRead(body)),
        })
    }

    async fn notify(&self, cx: asynchronous::CallCx, body: Bytes) {
        self.service.notify(&CallCx::new(cx), body);
    }
}

/// A response body that blocks the handler's thread until it has data.
struct BlockingRead(Box<dyn Read + Send>);

impl AsyncRead for BlockingRead {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            match self.0.read(buf.initialize_unfilled()) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => return Poll::Ready(result.map(|len| buf.advance(len))),
            }
        }
    }
}
