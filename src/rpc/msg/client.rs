//! The blocking RPC client.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use aqueduct_net::{Stream, system_clock};
use aqueduct_proto::time::Time;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::body::{BodyReader, BodyWriter};
use super::codec::Codec;
use super::error::RpcError;
use super::ext::{Ext, IdemKey};
use super::health::Health;
use super::hello::Hello;
use super::link::{Link, connect};
use super::link_core::{CloseOnDrop, LinkCore};
use super::session::{Role, Session};
use super::slots::Slots;
use super::stamping::Stamping;
use crate::detect::{Deadline, Evidence, Pinger};

/// Settings for an RPC client.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// How long to wait for the peer's HELLO. Default 10 s.
    pub hello_timeout: Duration,
    /// The timeout of a call, or `None` for no limit. Default 30 s. Streaming calls use only
    /// [`CallOptions::timeout`].
    pub call_timeout: Option<Duration>,
    /// The largest response that is read into memory, in bytes. Default 16 MiB.
    #[doc(alias("response_max", "max_response_size"))]
    pub answer_max: usize,
    /// Detects a dead server. By default it pings after 3 s of silence and disconnects after 10 s.
    pub pings: Option<Pinger<Deadline>>,
    /// A logical clock to attach to every message. Default: none.
    pub clock: Option<Arc<dyn Stamping>>,
}

impl Default for ClientConfig {
    fn default() -> Self {
        ClientConfig {
            hello_timeout: Duration::from_secs(10),
            call_timeout: Some(Duration::from_secs(30)),
            answer_max: 16 << 20,
            pings: Some(pings(3, 10)),
            clock: None,
        }
    }
}

/// Returns a pinger. `after` is the silence in seconds before it sends a ping, and `dead_after` is
/// the silence in seconds before it reports the peer dead.
pub(super) fn pings(after: u64, dead_after: u64) -> Pinger<Deadline> {
    let detector = Deadline::new(Duration::from_secs(dead_after));
    Pinger::new(Duration::from_secs(after), detector)
}

/// Returns an error for an invalid HELLO, which would make [`Session::new`] panic.
pub(super) fn check_hello(hello: &Hello) -> Result<(), RpcError> {
    let error = || {
        RpcError::NotSent(
            "invalid HELLO: names are limited to 64 bytes, and max_frame to 64 KiB ..= 16 MiB"
                .into(),
        )
    };
    hello.is_valid().then_some(()).ok_or_else(error)
}

impl ClientConfig {
    /// Sets [`answer_max`](ClientConfig::answer_max), the largest response that is read into
    /// memory, in bytes.
    #[must_use]
    pub fn with_response_max(mut self, bytes: usize) -> Self {
        self.answer_max = bytes;
        self
    }

    /// Creates the session for a connection that starts at `now`.
    pub(super) fn session(&self, now: Time, hello: Hello) -> Session {
        let mut session = Session::new(Role::Connector, hello);
        session = session.with_hello_deadline(now + self.hello_timeout);
        if let Some(pings) = &self.pings {
            session = session.with_pings(pings.clone());
        }
        if let Some(clock) = &self.clock {
            session = session.with_clock(clock.clone());
        }
        session
    }
}

/// Options for one call.
#[derive(Clone, Debug, Default)]
pub struct CallOptions {
    /// The response timeout, which overrides the client's configured one.
    pub timeout: Option<Duration>,
    /// The idempotency key.
    pub idem: Option<IdemKey>,
    /// The ID of the trace that the call belongs to.
    pub trace: Option<[u8; 16]>,
    /// The ID of the group that the call is addressed to.
    pub group: Option<u64>,
}

impl CallOptions {
    pub(super) fn ext(&self) -> Ext {
        Ext {
            idem: self.idem,
            trace: self.trace,
            group: self.group,
            ..Ext::default()
        }
    }
}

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
    owner: Arc<CloseOnDrop<Link>>,
    config: ClientConfig,
}

impl RpcClient {
    /// Exchanges [`Hello`] over an outgoing stream.
    ///
    /// # Errors
    /// [`RpcError::WrongPeer`] on a mismatch, or [`RpcError::NotSent`] if the stream fails or
    /// `hello` is invalid.
    pub fn over(stream: Stream, hello: Hello, config: ClientConfig) -> Result<Self, RpcError> {
        check_hello(&hello)?;
        let session = config.session(system_clock::now(), hello);
        let link = connect(stream, session)?;
        let owner = Arc::new(CloseOnDrop(link));
        Ok(RpcClient { owner, config })
    }

    fn link(&self) -> &Arc<Link> {
        &self.owner.0
    }

    /// Returns the peer's identity.
    pub fn peer(&self) -> Hello {
        self.link().lock().peer.clone().unwrap_or_default()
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
        let (done, response) = mpsc::sync_channel(1);
        self.call_then(method, body, options, move |result| {
            // This cannot fail, because the caller blocks until it has the result.
            let _ = done.send(result);
        });
        response.recv().unwrap_or_else(|_| {
            Err(RpcError::Unknown(
                "the connection's thread has ended".into(),
            ))
        })
    }

    /// Calls a method and passes the result to `done`.
    ///
    /// The callback runs on the connection's thread. It must be brief, and must not wait for other
    /// calls of this client.
    pub fn call_then(
        &self,
        method: u16,
        body: Bytes,
        options: &CallOptions,
        done: impl FnOnce(Result<Bytes, RpcError>) + Send + 'static,
    ) {
        let limits = (self.timeout(options), self.config.answer_max);
        self.link()
            .call(method, options.ext(), body, limits, Box::new(done));
    }

    /// Calls a method, using `codec` to encode the request and decode the response.
    ///
    /// # Errors
    /// As [`RpcClient::call`], or [`RpcError::Protocol`] if the response cannot be decoded.
    pub fn call_value<Q: Serialize, A: DeserializeOwned>(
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
    pub fn ping(&self) -> Result<Duration, RpcError> {
        let (sender, receiver) = mpsc::sync_channel(1);
        let on_pong = move |rtt| _ = sender.send(rtt);
        self.link()
            .with(|core, now| core.ping(now, Box::new(on_pong)))?;
        let limit = self.config.call_timeout.unwrap_or(Duration::MAX);
        receiver.recv_timeout(limit).map_err(|error| match error {
            RecvTimeoutError::Disconnected => self.link().lock().ping_error(),
            RecvTimeoutError::Timeout => RpcError::Deadline {
                maybe_executed: false,
            },
        })
    }

    /// Returns the number of calls in progress.
    pub fn calls(&self) -> usize {
        self.link().lock().session.calls()
    }

    /// Returns whether the session is open and the peer accepts calls.
    pub fn is_open(&self) -> bool {
        self.failure().is_none()
    }

    /// Returns the source of idempotency keys, if the server offers at-most-once execution.
    pub(super) fn slots(&self) -> Option<Slots> {
        self.link().lock().slots.clone()
    }

    /// Returns the reason why no more calls can be made, if any.
    pub(super) fn failure(&self) -> Option<RpcError> {
        self.link().lock().session.may_send().err()
    }

    /// Returns the status of the connection.
    pub fn health(&self) -> Health {
        self.link().lock().health(Some(self.evidence()))
    }

    /// Returns transport-level information about the peer, for a failure detector.
    pub fn evidence(&self) -> Evidence {
        let stream = self.link().stream();
        Evidence::of(&stream.info(), stream.failure())
    }

    /// Sends GOAWAY. New calls from the peer are refused, and running ones finish.
    pub fn go_away(&self, why: &str) {
        self.link().with(|core, _| core.session.go_away(why));
    }

    fn timeout(&self, options: &CallOptions) -> Option<Duration> {
        options.timeout.or(self.config.call_timeout)
    }
}
