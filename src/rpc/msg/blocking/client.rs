//! The blocking RPC client.

use std::time::Duration;

use aqueduct_net::Stream;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::body::{BodyReader, BodyWriter};
use super::callbacks::Callbacks;
use super::eager_task;
use super::runtime::{Runtime, not_sent};
use crate::detect::Evidence;
use crate::msg::client_config::{CallOptions, ClientConfig};
use crate::msg::codec::Codec;
use crate::msg::error::RpcError;
use crate::msg::health::Health;
use crate::msg::hello::Hello;
use crate::msg::tokio as asynchronous;

/// An RPC client on one stream.
///
/// Clones share the connection, which closes when the last clone and the last body are dropped.
///
/// ```
/// # mod aqueduct { pub use {aqueduct_net::*, aqueduct_rpc::*}; }
/// use aqueduct::msg::{CallCx, ClientConfig, Hello, RpcClient, RpcServer, ServerConfig, Status};
/// use aqueduct::{Listener, Stream};
/// use bytes::Bytes;
///
/// let shout = |_: &CallCx, body: Bytes| -> Result<Bytes, Status> {
///     Ok(body.to_ascii_uppercase().into())
/// };
/// let server = RpcServer::new(Hello::default(), ServerConfig::default(), shout);
/// let listener = Listener::bind("127.0.0.1:0")?;
/// let address = listener.local_addr()?;
/// std::thread::spawn(move || server.serve(&listener));
///
/// let stream = Stream::connect(address)?;
/// let client = RpcClient::over(stream, Hello::default(), ClientConfig::default())?;
/// assert_eq!(client.call(1, "hello".into())?, "HELLO");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct RpcClient {
    inner: asynchronous::RpcClient,
    runtime: Runtime,
    callbacks: Callbacks,
}

impl RpcClient {
    /// Exchanges [`Hello`] over an outgoing stream.
    ///
    /// # Errors
    /// [`RpcError::WrongPeer`] on a mismatch, or [`RpcError::NotSent`] if the stream fails or
    /// `hello` is invalid.
    pub fn over(stream: Stream, hello: Hello, config: ClientConfig) -> Result<Self, RpcError> {
        let runtime = Runtime::of_clients().map_err(not_sent)?;
        let stream = aqueduct_net::tokio::Stream::from_std(stream).map_err(not_sent)?;
        let opening = asynchronous::RpcClient::over_with(stream, hello, config, eager_task::spawn);
        let inner = runtime.block_on(opening)?;
        Ok(RpcClient::new(inner, runtime, Callbacks::default()))
    }

    /// Wraps a client whose driver task belongs to `runtime`.
    pub(super) fn new(
        inner: asynchronous::RpcClient,
        runtime: Runtime,
        callbacks: Callbacks,
    ) -> Self {
        RpcClient {
            inner,
            runtime,
            callbacks,
        }
    }

    /// Returns the peer's identity.
    pub fn peer(&self) -> Hello {
        self.inner.peer()
    }

    /// Calls a method and waits for the response.
    ///
    /// # Errors
    /// [`RpcError`], which says whether the call may have been executed.
    pub fn call(&self, method: u16, body: Bytes) -> Result<Bytes, RpcError> {
        self.call_with(method, body, &CallOptions::default())
    }

    /// Like [`RpcClient::call`], with options.
    ///
    /// # Errors
    /// As [`RpcClient::call`].
    pub fn call_with(
        &self,
        method: u16,
        body: Bytes,
        options: &CallOptions,
    ) -> Result<Bytes, RpcError> {
        self.runtime
            .block_on(self.inner.call_with(method, body, options))
    }

    /// Calls a method and passes the result to `done`.
    ///
    /// The callbacks of a client run one at a time, on a thread of the library, so a slow one
    /// delays the next.
    ///
    /// Responses queue up in memory behind a slow callback, without a limit.
    pub fn call_then(
        &self,
        method: u16,
        body: Bytes,
        options: &CallOptions,
        done: impl FnOnce(Result<Bytes, RpcError>) + Send + 'static,
    ) {
        let (callbacks, runtime) = (self.callbacks.clone(), self.runtime.clone());
        let done = Box::new(move |result| callbacks.push(&runtime, Box::new(|| done(result))));
        let begin = || self.inner.begin_call((method, body), options, None, done);
        if let Err((error, done)) = self.runtime.enter(begin) {
            done(Err(error));
        }
    }

    /// Calls a method, using `codec` to encode the request and decode the response. For a borrowed
    /// request, pass the result of the codec's `encode_unchecked` to [`RpcClient::call`].
    ///
    /// # Errors
    /// As [`RpcClient::call`], or [`RpcError::Protocol`] if the response cannot be decoded.
    pub fn call_value<Q: Serialize + DeserializeOwned, A: DeserializeOwned>(
        &self,
        codec: &impl Codec,
        method: u16,
        value: &Q,
    ) -> Result<A, RpcError> {
        let body = codec.encode(value)?;
        Ok(codec.decode(&self.call(method, body)?)?)
    }

    /// Starts a call whose request and response are streamed concurrently.
    ///
    /// Only [`CallOptions::timeout`] limits it; [`ClientConfig::call_timeout`] does not apply.
    ///
    /// # Errors
    /// If the call cannot start. Nothing was sent.
    pub fn call_streaming(
        &self,
        method: u16,
        options: &CallOptions,
    ) -> Result<(BodyWriter, BodyReader), RpcError> {
        let (writer, reader) = self
            .runtime
            .enter(|| self.inner.call_streaming(method, options))?;
        Ok((
            BodyWriter::new(writer, self.runtime.clone()),
            BodyReader::new(reader, self.runtime.clone()),
        ))
    }

    /// Queues a one-way message.
    ///
    /// # Errors
    /// If it cannot be queued, such as [`RpcError::Overloaded`]. Nothing was sent.
    pub fn notify(&self, method: u16, body: Bytes) -> Result<(), RpcError> {
        self.inner.notify(method, body)
    }

    /// Pings the peer and returns the application-level RTT.
    ///
    /// # Errors
    /// If the connection closes or the call timeout expires.
    pub fn ping(&self) -> Result<Duration, RpcError> {
        self.runtime.block_on(self.inner.ping())
    }

    /// Returns the number of calls in progress.
    pub fn calls(&self) -> usize {
        self.inner.calls()
    }

    /// Returns whether the session is open and the peer accepts calls.
    pub fn is_open(&self) -> bool {
        self.inner.is_open()
    }

    /// Returns the status of the connection.
    pub fn health(&self) -> Health {
        self.inner.health()
    }

    /// Returns transport-level information about the peer, for a failure detector.
    pub fn evidence(&self) -> Evidence {
        self.inner.evidence()
    }

    /// Sends GOAWAY. New calls from the peer are refused, and running ones finish.
    pub fn go_away(&self, why: &str) {
        self.inner.go_away(why);
    }
}
