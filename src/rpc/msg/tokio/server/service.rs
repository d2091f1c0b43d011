//! The async handler trait, with the context and the reply of a call.

use std::fmt;
use std::pin::Pin;
use std::time::Duration;

use aqueduct_proto::crypto::PeerKey;
use aqueduct_proto::time::Time;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::io::AsyncRead;
use tokio::time::timeout_at;
use tokio_util::sync::CancellationToken;

use crate::msg::error::Status;
use crate::msg::error::body_refused;
use crate::msg::ext::Ext;
use crate::msg::hello::Hello;
use crate::msg::tokio::body::BodyReader;
use crate::task_clock::TaskClock;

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
    pub(super) clock: TaskClock,
    pub(super) deadline: Option<Time>,
    pub(super) cancelled: CancellationToken,
    /// Whether the call keeps running if its connection is lost. The connection then cannot cancel
    /// it at the deadline, so the context checks the deadline itself.
    pub(super) is_detached: bool,
}

impl CallCx {
    /// Returns whether the caller has cancelled, timed out or disconnected. An
    /// [at-most-once](super::RpcServer::with_at_most_once) call with a deadline survives a
    /// disconnect.
    pub fn is_cancelled(&self) -> bool {
        self.cancelled.is_cancelled()
            || (self.is_detached && self.time_left() == Some(Duration::ZERO))
    }

    /// Waits until the call is cancelled. Never completes for a one-way message.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn cancelled(&self) {
        let signal = self.cancelled.cancelled();
        match self.deadline.filter(|_| self.is_detached) {
            Some(at) => drop(timeout_at(self.clock.instant(at), signal).await),
            None => signal.await,
        }
    }

    /// Returns the time until the caller's deadline, if it has one.
    pub fn time_left(&self) -> Option<Duration> {
        self.deadline.map(|at| at - self.clock.now())
    }
}

/// A handler's response.
pub enum Reply {
    /// A body held in memory.
    Whole(Bytes),
    /// A body streamed from a reader.
    Stream(Pin<Box<dyn AsyncRead + Send>>),
}

impl Reply {
    /// Creates a response that is streamed from a reader.
    pub fn stream(body: impl AsyncRead + Send + 'static) -> Self {
        Reply::Stream(Box::pin(body))
    }
}

impl From<Bytes> for Reply {
    fn from(body: Bytes) -> Self {
        Reply::Whole(body)
    }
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
///
/// ```
/// # use aqueduct_rpc as aqueduct;
/// use aqueduct::msg::tokio::{BodyReader, CallCx, Reply, Service};
/// use aqueduct::msg::Status;
///
/// /// Streams the request body back to the caller.
/// struct Mirror;
///
/// impl Service for Mirror {
///     async fn call(&self, _: CallCx, body: BodyReader) -> Result<Reply, Status> {
///         Ok(Reply::stream(body))
///     }
/// }
/// ```
pub trait Service: Send + Sync + 'static {
    /// Handles a call in its own task. Cancellation is reported by [`CallCx::cancelled`] and does
    /// not drop the task.
    ///
    /// # Errors
    /// The [`Status`] is sent to the caller.
    fn call(
        &self,
        cx: CallCx,
        body: BodyReader,
    ) -> impl Future<Output = Result<Reply, Status>> + Send;

    /// Handles a one-way message.
    fn notify(&self, cx: CallCx, body: Bytes) -> impl Future<Output = ()> + Send {
        let _ = (cx, body);
        async {}
    }
}

/// Adapts a function of complete bodies to [`Service`].
pub(super) struct FnService<F> {
    pub(super) function: F,
    pub(super) request_max: usize,
}

impl<F, A> Service for FnService<F>
where
    F: Fn(CallCx, Bytes) -> A + Send + Sync + 'static,
    A: Future<Output = Result<Bytes, Status>> + Send,
{
    async fn call(&self, cx: CallCx, body: BodyReader) -> Result<Reply, Status> {
        let body = body.read_whole(self.request_max).await;
        let body = body.map_err(|error| body_refused(&error))?;
        (self.function)(cx, body).await.map(Reply::Whole)
    }
}

/// A dyn-compatible form of [`Service`].
pub(super) trait AnyService: Send + Sync {
    fn call(&self, cx: CallCx, body: BodyReader) -> BoxFuture<'_, Result<Reply, Status>>;
    fn notify(&self, cx: CallCx, body: Bytes) -> BoxFuture<'_, ()>;
}

impl<S: Service> AnyService for S {
    fn call(&self, cx: CallCx, body: BodyReader) -> BoxFuture<'_, Result<Reply, Status>> {
        Box::pin(Service::call(self, cx, body))
    }

    fn notify(&self, cx: CallCx, body: Bytes) -> BoxFuture<'_, ()> {
        Box::pin(Service::notify(self, cx, body))
    }
}
