//! The async handler trait, with the context and the reply of a call.

use std::fmt;
use std::pin::Pin;
use std::time::Duration;

use aqueduct_proto::crypto::PeerKey;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::io::AsyncRead;

use crate::msg::error::Status;
use crate::msg::error::body_refused;
use crate::msg::ext::Ext;
use crate::msg::hello::Hello;
use crate::msg::tokio::body::BodyReader;
use crate::msg::tokio::cancellation::Cancellation;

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
    pub(in crate::msg) cancellation: Cancellation,
}

impl CallCx {
    /// Returns whether the caller has cancelled, timed out or disconnected. An
    /// [at-most-once](super::RpcServer::with_at_most_once) call with a deadline survives a
    /// disconnect.
    pub fn is_cancelled(&self) -> bool {
        self.cancellation.is_cancelled()
    }

    /// Waits until the call is cancelled. Never completes for a one-way message.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn cancelled(&self) {
        self.cancellation.cancelled().await;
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
