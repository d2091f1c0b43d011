//! A client's connections, and the check that they all lead to one cluster.
//!
//! Each new connection asks for the node's founding ID. The first answer to a request binds the client
//! to that node's founding for good. Until then, the addresses that the application has listed define
//! the cluster. Any other address comes from a node, and may lead elsewhere from this host, as a
//! loopback address does.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use aqueduct_net::names::Names;
use aqueduct_net::tokio::Stream;
use aqueduct_proto::config::Keepalive;
use aqueduct_proto::error::CloseReason;
use aqueduct_proto::time::Time;
use aqueduct_raft::internal::is_client_compatible;
use aqueduct_rpc::internal::{TaskClock, connection_class};
use aqueduct_rpc::msg::tokio::RpcClient;
use aqueduct_rpc::msg::{self, CallOptions, Class, Codec, Hello, Mismatch, Postcard, RpcError};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::ClientConfig;
use super::founding::{Founding, NotOurs};
use crate::protocol::{
    ANSWER_BYTES_MAX, FORWARD, LEADER, NodeReport, NodeStatus, Outcome, REPORT, STATUS, WRITE,
};

/// Keep-alive settings that detect a dead node after two seconds of silence.
const KEEPALIVE: Keepalive = Keepalive {
    idle: Duration::from_secs(1),
    interval: Duration::from_millis(250),
    count: 4,
};
/// How often a node is pinged before its silence ends a write. One lost packet must not end it.
const PINGS_PER_ATTEMPT: u32 = 4;

#[derive(Debug)]
pub(super) struct Connections {
    pub(super) config: ClientConfig,
    pub(super) clock: TaskClock,
    listed: Vec<String>,
    /// The message version that the nodes expect.
    wire: AtomicU16,
    names: Names,
    state: Mutex<State>,
    /// Lets a burst of large writes share the connection that the first one opens.
    opening_bulk: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    open: BTreeMap<(String, Class), Connection>,
    founding: Founding,
}

#[derive(Clone, Debug)]
struct Connection {
    client: RpcClient,
    is_listed: bool,
    /// The node's founding ID, once it has reported one.
    founding: Arc<OnceLock<u128>>,
    _reset: Option<Arc<ResetOnDrop>>,
}

/// Resets a connection for large writes once no call uses it. Closing it would deliver the rest of
/// those that have timed out, and leave no bandwidth for later ones.
#[derive(Debug)]
struct ResetOnDrop(aqueduct_net::Stream);

impl Drop for ResetOnDrop {
    fn drop(&mut self) {
        self.0.abort(0);
    }
}

/// A new connection, and a second handle to its stream.
type Opened = (RpcClient, aqueduct_net::Stream);

/// The time limits of one attempt.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deadline {
    /// The timeout for connecting.
    pub(super) connect: Duration,
    /// The timeout of each further step: waiting for the response, and finding a new leader.
    pub(super) step: Duration,
    /// The deadline of the whole call.
    pub(super) end: Time,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum CallError {
    /// One side does not trust the other's key. Retrying does not help.
    #[error("{0}")]
    Key(String),
    /// The node is not known to belong to the cluster, so the request was not sent.
    #[error("{0}")]
    Unchecked(String),
    /// The node belongs to another founding than the one that the client is bound to.
    #[error("the node there belongs to another cluster")]
    OtherFounding,
    #[error(transparent)]
    Rpc(#[from] RpcError),
}

impl From<NotOurs> for CallError {
    fn from(not_ours: NotOurs) -> Self {
        match not_ours {
            NotOurs::OtherFounding => CallError::OtherFounding,
            NotOurs::Unconfirmed => CallError::Unchecked(CallError::OtherFounding.to_string()),
        }
    }
}

impl Connections {
    pub(super) fn new(mut listed: Vec<String>, config: ClientConfig, wire: u16) -> Self {
        listed.extend(config.near.clone());
        Connections {
            config,
            clock: TaskClock::start(),
            listed,
            wire: AtomicU16::new(wire),
            names: Names::default(),
            state: Mutex::default(),
            opening_bulk: tokio::sync::Mutex::default(),
        }
    }

    /// Returns the time limits of a call that starts now.
    pub(super) fn wait(&self, step: Duration) -> Deadline {
        let (connect, end) = (step, self.clock.now() + self.config.timeout);
        Deadline { connect, step, end }
    }

    /// Calls a node of the cluster. STATUS and REPORT may go to any node, because they describe it.
    pub(super) async fn call<A: DeserializeOwned>(
        &self,
        address: &str,
        method: u16,
        body: Bytes,
        wait: Deadline,
    ) -> Result<Outcome<A>, CallError> {
        let class = connection_class(body.len());
        let connection = self.connection(address, class, wait).await?;
        if matches!(method, STATUS | REPORT) {
            return self.call_on(&connection.client, method, body, wait).await;
        }
        self.check_once(&connection, wait).await?;
        let outcome = self.call_on(&connection.client, method, body, wait).await?;
        if matches!(outcome, Outcome::Done(_)) && method != LEADER {
            if connection.founding.get().is_none() {
                // The cluster may have got its first leader during the call.
                let _ = self.check(&connection, wait).await;
            }
            // A concurrent call may have bound the client to another founding meanwhile.
            let too_late = |_| RpcError::Unknown(CallError::OtherFounding.to_string());
            self.bind(&connection).map_err(too_late)?;
        }
        Ok(outcome)
    }

    /// Returns a connection to a node of the cluster, and binds the client to its founding.
    pub(super) async fn member(
        &self,
        address: &str,
        wait: Deadline,
    ) -> Result<RpcClient, CallError> {
        let connection = self.connection(address, Class::NORMAL, wait).await?;
        self.check_once(&connection, wait).await?;
        self.bind(&connection)?;
        Ok(connection.client)
    }

    /// Returns the status of a node of the cluster. The addresses in it can then be checked.
    pub(super) async fn status(
        &self,
        address: &str,
        wait: Deadline,
    ) -> Result<NodeStatus, CallError> {
        self.check(&self.connection(address, Class::NORMAL, wait).await?, wait)
            .await
    }

    /// Returns the ID of the member to which a connection is open at this address.
    pub(super) fn node_at(&self, address: &str) -> Option<u64> {
        let open = self.open_to(address, Class::BULK);
        let open = open.or_else(|| self.open_to(address, Class::NORMAL));
        let open = open.filter(|it| matches!(self.verdict(it), Some(Ok(()))))?;
        Postcard.decode(&open.client.peer().node).ok()
    }

    /// Returns the smoothed RTT of the open connection to an address, or zero.
    pub(super) fn round_trip(&self, address: &str) -> Duration {
        let open = self.open_to(address, Class::NORMAL);
        open.and_then(|it| it.client.health().evidence?.srtt)
            .unwrap_or_default()
    }

    /// Makes the next request of this size use a new connection to this address.
    pub(super) fn forget(&self, address: &str, bytes: usize) {
        let key = (address.to_owned(), connection_class(bytes));
        self.state().open.remove(&key);
    }

    /// Returns whether a node belongs to the cluster, or `None` if its founding is unknown.
    fn verdict(&self, connection: &Connection) -> Option<Result<(), NotOurs>> {
        let id = *connection.founding.get()?;
        Some(self.state().founding.check(id, connection.is_listed))
    }

    pub(super) fn founding_id(&self) -> Option<u128> {
        self.state().founding.bound()
    }

    fn bind(&self, connection: &Connection) -> Result<(), NotOurs> {
        let id = connection.founding.get();
        id.map_or(Ok(()), |id| self.state().founding.bind(*id))
    }

    async fn check_once(&self, connection: &Connection, wait: Deadline) -> Result<(), CallError> {
        match self.verdict(connection) {
            Some(Ok(())) => Ok(()),
            _ => self.check(connection, wait).await.map(drop),
        }
    }

    /// Fetches a node's status, and fails unless it belongs to the cluster.
    async fn check(
        &self,
        connection: &Connection,
        wait: Deadline,
    ) -> Result<NodeStatus, CallError> {
        let report = self.call_on(&connection.client, REPORT, Bytes::new(), wait);
        let report: NodeReport = match report.await {
            Ok(Outcome::Done(report)) => report,
            Ok(Outcome::Invalid(why)) => return Err(CallError::Unchecked(why)),
            Ok(_) => return Err(CallError::Unchecked("it gives no status".into())),
            Err(error) => return Err(CallError::Unchecked(error.to_string())),
        };
        let (status, founding) = (report.status, &mut self.state().founding);
        match report.founding_id {
            Some(id) => {
                connection.founding.get_or_init(|| id);
                founding.on_report(id, connection.is_listed)?;
            }
            // A cluster has no founding ID before its first leader.
            None if connection.is_listed && !founding.is_bound() => {}
            None => {
                let why = "the node there belongs to no cluster yet";
                return Err(CallError::Unchecked(why.into()));
            }
        }
        Ok(status)
    }

    async fn call_on<A: DeserializeOwned>(
        &self,
        client: &RpcClient,
        method: u16,
        body: Bytes,
        wait: Deadline,
    ) -> Result<Outcome<A>, CallError> {
        let left = wait.end - self.clock.now();
        // A write takes as long as its replication does, and repeating it at the same leader would
        // only replicate it twice.
        let is_write = method & !FORWARD == WRITE;
        let options =
            CallOptions::default().with_timeout(if is_write { left } else { left.min(wait.step) });
        let stall = wait.step.max(self.config.attempt);
        let late = RpcError::Deadline {
            maybe_executed: true,
        };
        let answer = tokio::select! {
            biased;
            answer = client.call_extended(method, body, &options, Some(stall)) => answer,
            () = silence(client, wait.step), if is_write => Err(late),
            () = tokio::time::sleep(left) => Err(late),
        }?;
        let decoded = Postcard.decode(&answer);
        decoded.map_err(|error| RpcError::Protocol(error.to_string()).into())
    }

    async fn connection(
        &self,
        address: &str,
        class: Class,
        wait: Deadline,
    ) -> Result<Connection, CallError> {
        if let Some(open) = self.open_to(address, class) {
            return Ok(open);
        }
        let limit = || wait.connect.min(wait.end - self.clock.now());
        let _turn = match class {
            Class::BULK => timeout(limit(), self.opening_bulk.lock()).await.ok(),
            _ => None,
        };
        if let Some(open) = self.open_to(address, class) {
            return Ok(open);
        }
        let connected = timeout(limit(), self.negotiate(address)).await;
        let (client, stream) =
            connected.map_err(|_| RpcError::NotSent("connecting timed out".into()))??;
        let connection = Connection {
            client,
            is_listed: self.listed.iter().any(|it| it == address),
            founding: Arc::default(),
            _reset: (class == Class::BULK).then(|| Arc::new(ResetOnDrop(stream))),
        };
        let key = (address.to_owned(), class);
        self.state().open.insert(key, connection.clone());
        Ok(connection)
    }

    fn open_to(&self, address: &str, class: Class) -> Option<Connection> {
        let open = self.state().open.get(&(address.to_owned(), class)).cloned();
        open.filter(|it| it.client.is_open())
    }

    /// Connects with the message version that the node expects.
    async fn negotiate(&self, address: &str) -> Result<Opened, CallError> {
        match self.open(address).await {
            Err(CallError::Rpc(RpcError::WrongPeer(Mismatch::Wire { got, want })))
                if is_client_compatible(got, want) =>
            {
                self.wire.store(got, Ordering::Relaxed);
                self.open(address).await
            }
            opened => opened,
        }
    }

    async fn open(&self, address: &str) -> Result<Opened, CallError> {
        let hello = Hello {
            cluster: self.config.cluster,
            wire: self.wire.load(Ordering::Relaxed),
            service: "kv client".into(),
            ..Hello::default()
        };
        let config = msg::ClientConfig::default().with_response_max(ANSWER_BYTES_MAX);
        let not_sent = |error: io::Error| match error.kind() {
            io::ErrorKind::PermissionDenied if self.config.transport.is_secure() => {
                CallError::Key(error.to_string())
            }
            _ => RpcError::NotSent(error.to_string()).into(),
        };
        let addresses = self.names.get(address).resolve().await.map_err(not_sent)?;
        let stream = Stream::connect_with(&addresses[..], &self.config.transport)
            .await
            .map_err(not_sent)?;
        stream.set_keepalive(Some(KEEPALIVE)).map_err(not_sent)?;
        // The server checks this side's key only after `connect` has returned. Keep a second handle
        // to the stream, to learn whether a later failure was a rejected key.
        let probe = stream.blocking().try_clone().map_err(not_sent)?;
        let client = RpcClient::over(stream, hello, config).await;
        let client = client.map_err(|error| match probe.failure() {
            Some(CloseReason::Secure(why)) => not_sent(io::Error::new(why.kind(), why)),
            _ => error.into(),
        })?;
        Ok((client, probe))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Completes once no packet has arrived from the node for `limit`, although it was pinged.
async fn silence(client: &RpcClient, limit: Duration) {
    loop {
        for _ in 0..PINGS_PER_ATTEMPT {
            tokio::time::sleep(limit / PINGS_PER_ATTEMPT).await;
            client.send_ping();
        }
        let since_heard = client.health().evidence.and_then(|it| it.since_heard);
        if since_heard.is_none_or(|since| since >= limit) {
            return;
        }
    }
}
