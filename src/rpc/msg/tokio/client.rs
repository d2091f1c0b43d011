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
use super::driver;
use super::link::Link;
use crate::msg::client::{CallOptions, ClientConfig, check_hello};
use crate::msg::codec::Codec;
use crate::msg::error::RpcError;
use crate::msg::ext::Ext;
use crate::msg::health::Health;
use crate::msg::hello::Hello;
use crate::msg::link_core::{CloseOnDrop, LinkCore};
use crate::msg::session::WRITE_TIMEOUT;
use crate::msg::slots::Slots;

/// An RPC client on one stream.
///
/// Clones share the connection, which closes when the last clone and the last body are dropped.
#[derive(Clone, Debug)]
pub struct RpcClient {
    owner: Arc<CloseOnDrop<Link>>,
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
        let transport = stream.blocking().try_clone();
        let transport = transport.map_err(|error| not_sent(&error))?;
        RpcClient::start(stream, Some(transport), hello, config).await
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
        RpcClient::start(io, None, hello, config).await
    }

    async fn start(
        io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        transport: Option<aqueduct_net::Stream>,
        hello: Hello,
        config: ClientConfig,
    ) -> Result<Self, RpcError> {
        check_hello(&hello)?;
        let begin = |now: Time| config.session(now, hello);
        let link = driver::spawn(Link::new(transport, begin, None), io, WRITE_TIMEOUT);
        let owner = Arc::new(CloseOnDrop(link));
        owner.0.handshake().await?;
        Ok(RpcClient { owner, config })
    }

    fn link(&self) -> &Arc<Link> {
        &self.owner.0
    }

    /// Returns the peer's identity.
    pub fn peer(&self) -> Hello {
        self.link().lock().core.peer.clone().unwrap_or_default()
    }

    /// Returns the key that the peer has authenticated with, in secure mode.
    pub fn peer_key(&self) -> Option<PeerKey> {
        self.link().peer_key.clone()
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
        let timeout: Option<Duration> = options.timeout.or(self.config.call_timeout);
        let limits = (timeout, self.config.answer_max);
        let call = (method, options.ext(), body);
        let begun = self.link().with(|core, now| {
            let done = |result| drop(done.send(result));
            let begun = core.call(now, call, limits, Box::new(done));
            begun.inspect(|id| core.session.extend_while_receiving(*id, stall))
        });
        let mut guard = CancelOnDrop {
            link: self.link(),
            id: begun.map_err(|(error, _)| error)?,
            is_over: false,
        };
        let result = response.await;
        guard.is_over = true;
        result.unwrap_or_else(|_| Err(RpcError::Unknown("the connection's task has ended".into())))
    }

    /// Calls a method, using `codec` to encode the request and decode the response.
    ///
    /// # Errors
    /// As [`RpcClient::call`], or [`RpcError::Protocol`] if the response cannot be decoded.
    ///
    /// # Cancel safety
    /// As [`RpcClient::call`].
    pub async fn call_value<Q: Serialize, A: DeserializeOwned>(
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
        let link = self.link();
        let (ext, timeout) = (options.ext(), options.timeout);
        let id = link.with(|core, now| core.call_streaming(now, (method, ext), timeout))?;
        let (writer, reader) = (
            BodyWriter::new(link.clone(), id, false),
            BodyReader::streamed(link.clone(), id, true),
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
        self.link()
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
        self.link()
            .with(|core, now| core.ping(now, Box::new(on_pong)))?;
        let limit = self.config.call_timeout.unwrap_or(Duration::MAX);
        let receiver = timeout(limit, receiver).await;
        receiver
            .map_err(|_| RpcError::Deadline {
                maybe_executed: false,
            })?
            .map_err(|_| self.link().lock().core.ping_error())
    }

    /// Sends a ping without waiting for the pong. [`RpcClient::health`] shows when the peer last
    /// sent anything.
    #[doc(hidden)]
    pub fn send_ping(&self) {
        self.link().with(|core, now| core.session.ping(now));
    }

    /// Returns whether part of a large request has yet to be written to the stream.
    pub(crate) fn has_queued_body(&self) -> bool {
        self.link().lock().core.session.queued() > 0
    }

    /// Returns the number of calls in progress.
    pub fn calls(&self) -> usize {
        self.link().lock().core.session.calls()
    }

    /// Returns whether the session is open and the peer accepts calls.
    pub fn is_open(&self) -> bool {
        self.failure().is_none()
    }

    /// Returns the source of idempotency keys, if the server offers at-most-once execution.
    pub(super) fn slots(&self) -> Option<Slots> {
        self.link().lock().core.slots.clone()
    }

    /// Returns the reason why no more calls can be made, if any.
    pub(super) fn failure(&self) -> Option<RpcError> {
        self.link().lock().core.session.may_send().err()
    }

    /// Returns the status of the connection.
    pub fn health(&self) -> Health {
        self.link().health()
    }

    /// Sends GOAWAY. New calls from the peer are refused, and running ones finish.
    pub fn go_away(&self, why: &str) {
        self.link().with(|core, _| core.session.go_away(why));
    }
}

fn not_sent(error: &io::Error) -> RpcError {
    RpcError::NotSent(error.to_string())
}

/// Cancels a call if its future is dropped before the response arrives.
struct CancelOnDrop<'c> {
    link: &'c Arc<Link>,
    id: u64,
    is_over: bool,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        if !self.is_over {
            let id = self.id;
            self.link.with(|core, _| core.forget(id));
        }
    }
}
