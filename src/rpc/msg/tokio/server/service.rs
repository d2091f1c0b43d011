//! [`Service`]: what a server does, and what it is told of a call.

use std::fmt;
use std::pin::Pin;
use std::time::Duration;

use aqueduct_proto::time::Time;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::io::AsyncRead;
use tokio_util::sync::CancellationToken;

use crate::msg::error::Status;
use crate::msg::error::body_refused;
use crate::msg::ext::Ext;
use crate::msg::hello::Hello;
use crate::msg::tokio::body::BodyReader;
use crate::task_clock::TaskClock;

/// What a handler knows of a call beside its body.
#[derive(Clone, Debug)]
pub struct CallCx {
    /// Which method.
    pub method: u16,
    /// What stood beside the body.
    pub ext: Ext,
    /// Who calls.
    pub peer: Hello,
    pub(super) clock: TaskClock,
    pub(super) deadline: Option<Time>,
    pub(super) cancelled: CancellationToken,
}

impl CallCx {
    /// Whether nobody waits for the answer any more: the caller has cancelled, his time is over, or he is gone.
    pub fn is_cancelled(&self) -> bool {
        self.cancelled.is_cancelled()
    }

    /// Waits until nobody waits for the answer any more. For a message that nobody answers: for ever.
    ///
    /// # Cancel safety
    /// Nothing is lost: whoever waits again hears it again.
    pub async fn cancelled(&self) {
        self.cancelled.cancelled().await;
    }

    /// Time that the caller has left; `None`: all there is.
    pub fn time_left(&self) -> Option<Duration> {
        self.deadline.map(|at| at - self.clock.now())
    }
}

/// An answer.
pub enum Reply {
    /// Whole.
    Whole(Bytes),
    /// As it is read, for answers too long to be held.
    Stream(Pin<Box<dyn AsyncRead + Send>>),
}

impl Reply {
    /// An answer as it is read.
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

/// What a server does. [`RpcServer::new`](super::RpcServer::new) makes one of a function of context and whole body.
///
/// ```
/// # use aqueduct_rpc as aqueduct;
/// use aqueduct::msg::tokio::{BodyReader, CallCx, Reply, Service};
/// use aqueduct::msg::Status;
///
/// /// Gives back what it gets, as it comes.
/// struct Mirror;
///
/// impl Service for Mirror {
///     async fn call(&self, _: CallCx, body: BodyReader) -> Result<Reply, Status> {
///         Ok(Reply::stream(body))
///     }
/// }
/// ```
pub trait Service: Send + Sync + 'static {
    /// Answers a call, in a task of its own. The task is not dropped when nobody waits for the answer any more;
    /// [`CallCx::cancelled`] tells it so.
    ///
    /// # Errors
    /// [`Status`], which is sent to the caller.
    fn call(
        &self,
        cx: CallCx,
        body: BodyReader,
    ) -> impl Future<Output = Result<Reply, Status>> + Send;

    /// Takes a message that nobody answers, in a task of its own, which is not dropped.
    fn notify(&self, cx: CallCx, body: Bytes) -> impl Future<Output = ()> + Send {
        let _ = (cx, body);
        async {}
    }
}

/// A function as a service: takes whole bodies.
pub(super) struct Whole<F> {
    pub(super) function: F,
    pub(super) request_max: usize,
}

impl<F, A> Service for Whole<F>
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

/// A service whatever its type.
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
