//! The async RPC client.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use aqueduct_net::tokio::{Endpoint, Stream};
use aqueduct_proto::crypto::PeerKey;
use aqueduct_proto::time::Time;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::ToSocketAddrs;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::body::{BodyReader, BodyWriter};
use super::connection::{CloseOnDrop, Connection};
use super::driver;
use super::spawn::{SpawnDriver, as_task};
use crate::detect::Evidence;
use crate::msg::calls::Done;
use crate::msg::client_config::{CallOptions, ClientConfig, check_hello};
use crate::msg::codec::Codec;
use crate::msg::error::RpcError;
use crate::msg::ext::Ext;
use crate::msg::health::Health;
use crate::msg::hello::Hello;
use crate::msg::session::WRITE_TIMEOUT;
use crate::msg::slots::Slots;

/// An RPC client on one stream.
///
/// Clones share the connection, which closes when the last clone and the last body are dropped.
#[derive(Clone, Debug)]
pub struct RpcClient {
    owner: Arc<CloseOnDrop>,
    config: ClientConfig,
}

impl RpcClient {
    /// Connects from a new UDP socket and exchanges [`Hello`].
    ///
    /// # Errors
    /// As [`RpcClient::over`], or [`RpcError::NotSent`] if connecting fails.
    ///
    /// # Panics
    /// In a runtime without I/O or timers.
    ///
    /// # Cancel safety
    /// Cancelling closes the connection.
    pub async fn connect(
        to: impl ToSocketAddrs,
        hello: Hello,
        config: ClientConfig,
    ) -> Result<Self, RpcError> {
        let stream = Stream::connect(to)
            .await
            .map_err(|error| not_sent(&error))?;
        RpcClient::over(stream, hello, config).await
    }

    /// Like [`RpcClient::connect`], but uses an endpoint's socket.
    ///
    /// # Errors
    /// As [`RpcClient::connect`].
    ///
    /// # Cancel safety
    /// Cancelling closes the connection.
    pub async fn connect_from(
        endpoint: &Endpoint,
        to: impl ToSocketAddrs,
        hello: Hello,
        config: ClientConfig,
    ) -> Result<Self, RpcError> {
        let stream = endpoint
            .connect(to)
            .await
            .map_err(|error| not_sent(&error))?;
        RpcClient::over(stream, hello, config).await
    }

    /// Exchanges [`Hello`] over an outgoing stream.
    ///
    /// # Errors
    /// [`RpcError::WrongPeer`] on a mismatch, or [`RpcError::NotSent`] if the stream fails or
    /// `hello` is invalid.
    ///
    /// # Panics
    /// Outside a runtime with timers.
    ///
    /// # Cancel safety
    /// Cancelling closes the connection.
    pub async fn over(
        stream: Stream,
        hello: Hello,
        config: ClientConfig,
    ) -> Result<Self, RpcError> {
        RpcClient::over_with(stream, hello, config, as_task).await
    }

    /// Like [`RpcClient::over`], but `spawn` starts the connection's driver.
    pub(in crate::msg) async fn over_with(
        stream: Stream,
        hello: Hello,
        config: ClientConfig,
        spawn: SpawnDriver,
    ) -> Result<Self, RpcError> {
        let transport = stream.blocking().try_clone();
        let transport = transport.map_err(|error| not_sent(&error))?;
        RpcClient::start(stream, Some(transport), hello, config, spawn).await
    }

    /// Like [`RpcClient::over`], for any stream, such as TLS.
    ///
    /// # Errors
    /// As [`RpcClient::over`].
    ///
    /// # Panics
    /// As [`RpcClient::over`].
    ///
    /// # Cancel safety
    /// Cancelling drops the stream.
    pub async fn over_io(
        io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        hello: Hello,
        config: ClientConfig,
    ) -> Result<Self, RpcError> {
        RpcClient::start(io, None, hello, config, as_task).await
    }

    async fn start(
        io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        transport: Option<aqueduct_net::Stream>,
        hello: Hello,
        config: ClientConfig,
        spawn: SpawnDriver,
    ) -> Result<Self, RpcError> {
        check_hello(&hello)?;
        let begin = |now: Time| config.session(now, hello);
        let connection = driver::start(
            Connection::new(transport, begin, None),
            io,
            WRITE_TIMEOUT,
            spawn,
        );
        let owner = Arc::new(CloseOnDrop(connection));
        owner.0.handshake().await?;
        Ok(RpcClient { owner, config })
    }

    fn connection(&self) -> &Arc<Connection> {
        &self.owner.0
    }

    /// Returns the peer's identity.
    pub fn peer(&self) -> Hello {
        self.connection()
            .lock()
            .core
            .peer
            .clone()
            .unwrap_or_default()
    }

    /// Returns the key that the peer has authenticated with, in secure mode.
    pub fn peer_key(&self) -> Option<PeerKey> {
        self.connection().peer_key.clone()
    }

    /// Calls a method and waits for the response.
    ///
    /// # Errors
    /// The [`RpcError`] says whether the call may have been executed.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the call, which may have been executed if the future was polled.
    pub async fn call(&self, method: u16, body: Bytes) -> Result<Bytes, RpcError> {
        self.call_with(method, body, &CallOptions::default()).await
    }

    /// Like [`RpcClient::call`], with options.
    ///
    /// # Errors
    /// As [`RpcClient::call`].
    ///
    /// # Cancel safety
    /// As [`RpcClient::call`].
    pub async fn call_with(
        &self,
        method: u16,
        body: Bytes,
        options: &CallOptions,
    ) -> Result<Bytes, RpcError> {
        self.call_extended(method, body, options, None).await
    }

    /// Like [`RpcClient::call_with`], but with `stall`, the call outlasts its timeout while a large
    /// response keeps arriving with shorter pauses. The caller must bound the total time.
    ///
    /// # Errors
    /// As [`RpcClient::call`].
    ///
    /// # Cancel safety
    /// As [`RpcClient::call`].
    #[doc(hidden)]
    pub async fn call_extended(
        &self,
        method: u16,
        body: Bytes,
        options: &CallOptions,
        stall: Option<Duration>,
    ) -> Result<Bytes, RpcError> {
        let (done, response) = oneshot::channel();
        let done = Box::new(|result| drop(done.send(result)));
        let begun = self.begin_call((method, body), options, stall, done);
        let mut guard = CancelOnDrop {
            connection: self.connection(),
            id: begun.map_err(|(error, _)| error)?,
            is_over: false,
        };
        let result = response.await;
        guard.is_over = true;
        result.unwrap_or_else(|_| Err(RpcError::Unknown("the connection's task has ended".into())))
    }

    /// Starts a call. `done` receives the response, in the driver task or wherever else the session
    /// ends the call, so it must not block. If the call cannot start, `done` is returned with the
    /// error.
    pub(in crate::msg) fn begin_call(
        &self,
        (method, body): (u16, Bytes),
        options: &CallOptions,
        stall: Option<Duration>,
        done: Done,
    ) -> Result<u64, (RpcError, Done)> {
        let timeout = options.timeout.or(self.config.call_timeout);
        let limits = (timeout, self.config.response_max);
        let call = (method, options.ext(), body);
        self.connection().with(|core, now| {
            let begun = core.call(now, call, limits, done);
            begun.inspect(|id| core.session.extend_while_receiving(*id, stall))
        })
    }

    /// Calls a method, using `codec` to encode the request and decode the response. For a borrowed
    /// request, pass the result of the codec's `encode_unchecked` to [`RpcClient::call`].
    ///
    /// # Errors
    /// As [`RpcClient::call`], or [`RpcError::Protocol`] if the response cannot be decoded.
    ///
    /// # Cancel safety
    /// As [`RpcClient::call`].
    pub async fn call_value<Q: Serialize + DeserializeOwned, A: DeserializeOwned>(
        &self,
        codec: &impl Codec,
        method: u16,
        value: &Q,
    ) -> Result<A, RpcError> {
        let body = codec.encode(value)?;
        Ok(codec.decode(&self.call(method, body).await?)?)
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
        let connection = self.connection();
        let (ext, timeout) = (options.ext(), options.timeout);
        let id = connection.with(|core, now| core.call_streaming(now, (method, ext), timeout))?;
        let (writer, reader) = (
            BodyWriter::new(connection.clone(), id, false),
            BodyReader::streamed(connection.clone(), id, true),
        );
        let owner = &self.owner;
        Ok((
            writer.with_owner(owner.clone()),
            reader.with_owner(owner.clone()),
        ))
    }

    /// Queues a one-way message.
    ///
    /// # Errors
    /// If it cannot be queued, such as [`RpcError::Overloaded`]. Nothing was sent.
    pub fn notify(&self, method: u16, body: Bytes) -> Result<(), RpcError> {
        self.connection()
            .with(|core, _| core.session.notify(method, Ext::default(), body))
    }

    /// Pings the peer and returns the application-level RTT.
    ///
    /// # Errors
    /// If the connection closes or the call timeout expires.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn ping(&self) -> Result<Duration, RpcError> {
        let (sender, receiver) = oneshot::channel();
        let on_pong = move |rtt| _ = sender.send(rtt);
        self.connection()
            .with(|core, now| core.ping(now, Box::new(on_pong)))?;
        let limit = self.config.call_timeout.unwrap_or(Duration::MAX);
        let receiver = timeout(limit, receiver).await;
        receiver
            .map_err(|_| RpcError::Deadline {
                maybe_executed: false,
            })?
            .map_err(|_| self.connection().lock().core.ping_error())
    }

    /// Sends a ping without waiting for the pong. [`RpcClient::health`] shows when the peer last
    /// sent anything.
    #[doc(hidden)]
    pub fn send_ping(&self) {
        self.connection().with(|core, now| core.session.ping(now));
    }

    /// Returns whether part of a large request has yet to be written to the stream.
    pub(crate) fn has_queued_body(&self) -> bool {
        self.connection().lock().core.session.queued() > 0
    }

    /// Returns the number of calls in progress.
    pub fn calls(&self) -> usize {
        self.connection().lock().core.session.calls()
    }

    /// Returns whether the session is open and the peer accepts calls.
    pub fn is_open(&self) -> bool {
        self.failure().is_none()
    }

    /// Returns the source of idempotency keys, if the server offers at-most-once execution.
    pub(super) fn slots(&self) -> Option<Slots> {
        self.connection().lock().core.slots.clone()
    }

    /// Returns the reason why no more calls can be made, if any.
    pub(super) fn failure(&self) -> Option<RpcError> {
        self.connection().lock().core.session.may_send().err()
    }

    /// Returns the status of the connection.
    pub fn health(&self) -> Health {
        self.connection().health()
    }

    /// Returns transport-level information about the peer, even after the connection has ended.
    pub(in crate::msg) fn evidence(&self) -> Evidence {
        self.connection().evidence()
    }

    /// Sends GOAWAY. New calls from the peer are refused, and running ones finish.
    pub fn go_away(&self, why: &str) {
        self.connection().with(|core, _| core.session.go_away(why));
    }
}

fn not_sent(error: &io::Error) -> RpcError {
    RpcError::NotSent(error.to_string())
}

/// Cancels a call if its future is dropped before the response arrives.
struct CancelOnDrop<'c> {
    connection: &'c Arc<Connection>,
    id: u64,
    is_over: bool,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        if !self.is_over {
            let id = self.id;
            self.connection.with(|core, _| core.forget(id));
        }
    }
}
