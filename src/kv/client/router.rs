//! Routes a client's requests to the nodes of a cluster, and retries them.
//!
//! A request that any node can serve is tried at one node after another. A request for the leader
//! goes to the last known leader. If that node is slow to respond, the client asks all other nodes
//! for a new leader. They respond as soon as they know one, so the client fails over as fast as the
//! cluster does.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aqueduct_net::tokio::Stream;
use aqueduct_proto::config::Keepalive;
use aqueduct_proto::error::CloseReason;
use aqueduct_proto::time::Time;
use aqueduct_raft::is_client_compatible;
use aqueduct_rpc::discovery::Names;
use aqueduct_rpc::msg::tokio::RpcClient;
use aqueduct_rpc::msg::{self, CallOptions, Codec, Hello, Mismatch, Postcard, RpcError};
use aqueduct_rpc::task_clock::TaskClock;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;

use super::addresses::Addresses;
use super::{ClientConfig, KvError, is_unexecuted};
use crate::protocol::{
    ANSWER_BYTES_MAX, LEADER, MEMBERS, NodeStatus, Outcome, REQUEST_BYTES_MAX, STATUS, WRITE,
};

/// The backoff after the second failed attempt. It doubles with each further failure, up to
/// `BACKOFF_MAX`.
const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_millis(160);
/// How long the preferred node ([`ClientConfig::near`]) is skipped after a failed attempt.
const PREFERRED_NODE_BACKOFF: Duration = Duration::from_secs(5);
/// The minimum time to wait for the leader's response before asking the other nodes for a new
/// leader. The client waits four times the usual latency if that is longer.
const LEADER_SEARCH_DELAY_MIN: Duration = Duration::from_millis(100);
/// Keep-alive settings that detect a dead node after two seconds of silence.
const KEEPALIVE: Keepalive = Keepalive {
    idle: Duration::from_secs(1),
    interval: Duration::from_millis(250),
    count: 4,
};
/// How often a node is pinged before its silence ends a write. One lost packet must not end it.
const PINGS_PER_ATTEMPT: u32 = 4;
const NO_ADDRESS: &str = "no node address is known";

/// The kind of node that can serve a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Target {
    /// Any node. The request has no side effects.
    Any,
    /// Any node. The request is a long poll, so a late response is normal.
    Watcher,
    /// Only the leader. The request may have side effects.
    Leader,
}

/// A client's connections to the nodes of a cluster. Clones share them.
#[derive(Clone, Debug)]
pub(super) struct Router {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    config: ClientConfig,
    /// The message version that the nodes expect.
    wire: AtomicU16,
    clock: TaskClock,
    names: Names,
    known: Mutex<RouteState>,
}

#[derive(Debug)]
struct RouteState {
    addresses: Addresses,
    /// The smoothed latency of requests to the leader.
    latency: Duration,
    open: BTreeMap<String, RpcClient>,
    /// The time until which the preferred node is skipped, after a failed attempt there.
    skip_preferred_until: Time,
    /// The last refusal in the latest call that ended in [`KvError::Unknown`].
    last_refusal: Option<String>,
}

/// The time limits of one attempt.
#[derive(Clone, Copy, Debug)]
struct Deadline {
    /// The timeout of each step: connecting, waiting for the response, and finding a new leader.
    step: Duration,
    /// The deadline of the whole call.
    end: Time,
}

impl Deadline {
    /// Returns the timeout for a step of an attempt, such as connecting, that starts at `now`. It
    /// never extends past the call's deadline.
    fn left(self, now: Time) -> Duration {
        self.step.min(self.end - now)
    }
}

#[derive(Debug, thiserror::Error)]
enum CallError {
    /// One side does not trust the other's key. Retrying does not help.
    #[error("{0}")]
    Key(String),
    #[error(transparent)]
    Rpc(#[from] RpcError),
}

/// The source of a failure, in ascending order of priority. A call that fails reports its most
/// recent failure of the highest priority.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    NoResponse,
    Response,
    Key,
}

/// A failed attempt.
struct AttemptError {
    why: String,
    cause: Cause,
    /// The node gave a reason other than that it does not lead.
    is_refusal: bool,
    /// The request was certainly not executed.
    is_unexecuted: bool,
    /// The address to try next, if a node has reported who the leader is.
    next: Option<String>,
}

impl Router {
    pub(super) fn new(addresses: Vec<String>, config: ClientConfig, wire: u16) -> Self {
        let known = Mutex::new(RouteState {
            addresses: Addresses::new(addresses),
            latency: Duration::ZERO,
            open: BTreeMap::new(),
            skip_preferred_until: Time::ZERO,
            last_refusal: None,
        });
        let shared = Shared {
            config,
            wire: AtomicU16::new(wire),
            names: Names::default(),
            clock: TaskClock::start(),
            known,
        };
        Router {
            shared: Arc::new(shared),
        }
    }

    /// Returns the total timeout of a call, including retries.
    pub(super) fn timeout(&self) -> Duration {
        self.shared.config.timeout
    }

    pub(super) fn last_refusal(&self) -> Option<String> {
        self.shared.known().last_refusal.clone()
    }

    pub(super) fn transport(&self) -> &aqueduct_proto::Config {
        &self.shared.config.transport
    }

    /// Returns all known addresses, in the order in which they are tried.
    pub(super) fn addresses(&self) -> Vec<String> {
        self.shared.known().addresses.all()
    }

    pub(super) async fn connect(&self, address: &str) -> Result<RpcClient, RpcError> {
        let limit = self.shared.config.attempt;
        let connected = self.shared.connect_within(address, limit).await;
        connected.map_err(|error| match error {
            CallError::Key(why) => RpcError::NotSent(why),
            CallError::Rpc(error) => error,
        })
    }

    /// Sends a request, and retries until a node serves it or the call times out. `attempt` limits
    /// each attempt, and doubles whenever one times out, because the cluster may be that slow.
    pub(super) async fn request<Q: Serialize, A: DeserializeOwned>(
        &self,
        method: u16,
        request: &Q,
        target: Target,
        attempt: Duration,
    ) -> Result<A, KvError> {
        self.request_within(method, request, target, attempt, self.timeout())
            .await
    }

    /// Like [`Router::request`], for a call that has only this much of its timeout left.
    pub(super) async fn request_within<Q: Serialize, A: DeserializeOwned>(
        &self,
        method: u16,
        request: &Q,
        target: Target,
        mut attempt: Duration,
        timeout: Duration,
    ) -> Result<A, KvError> {
        let body = Postcard.encode(request).map_err(|_| KvError::Nonsense)?;
        if body.len() > REQUEST_BYTES_MAX {
            let what = format!(
                "the request has {} bytes; the limit is {REQUEST_BYTES_MAX}",
                body.len()
            );
            return Err(KvError::Invalid(what));
        }
        let end = self.shared.clock.now() + timeout;
        let (mut is_unknown, mut refusal) = (false, None);
        let (mut tried, mut why) = (0, NO_ADDRESS.to_owned());
        let (mut cause, mut untrusted) = (Cause::NoResponse, BTreeSet::new());
        let mut backoff = Duration::ZERO;
        loop {
            let left = end - self.shared.clock.now();
            let near = self
                .preferred_node()
                .filter(|_| tried == 0 && target != Target::Leader);
            let address = near.or_else(|| self.shared.known().addresses.current());
            let all_untrusted =
                !untrusted.is_empty() && self.addresses().iter().all(|it| untrusted.contains(it));
            let Some(address) = address.filter(|_| !left.is_zero() && !all_untrusted) else {
                if !is_unknown {
                    return Err(KvError::Unavailable { tried, why });
                }
                self.shared.known().last_refusal = refusal;
                return Err(KvError::Unknown);
            };
            tried += 1;
            // If any node can serve the request, keep the first attempts short. A node that has
            // just crashed sends no error, so only the timeout moves the client on to the next
            // node.
            let step = match target {
                Target::Any => (attempt / 4 * tried).min(attempt),
                Target::Watcher | Target::Leader => attempt,
            };
            let (wait, begun) = (Deadline { step, end }, self.shared.clock.now());
            let failed = match self
                .try_once(&address, method, body.clone(), target, wait)
                .await
            {
                Ok(answer) => return answer,
                Err(failed) => failed,
            };
            tracing::debug!(address, why = failed.why, "asking another node");
            // An attempt that used three quarters of its time counts as timed out, because a node
            // abandons a read at that point.
            if target != Target::Watcher && self.shared.clock.now() - begun >= attempt / 4 * 3 {
                attempt = attempt.saturating_mul(2).min(self.timeout()).max(attempt);
            }
            is_unknown |= target == Target::Leader && !failed.is_unexecuted;
            refusal = failed.is_refusal.then(|| failed.why.clone()).or(refusal);
            if failed.cause >= cause {
                (cause, why) = (failed.cause, failed.why);
            }
            if failed.cause == Cause::Key {
                untrusted.insert(address.clone());
            }
            if target != Target::Leader && self.shared.config.near.as_ref() == Some(&address) {
                self.shared.known().skip_preferred_until =
                    self.shared.clock.now() + PREFERRED_NODE_BACKOFF;
            }
            self.shared
                .known()
                .addresses
                .fail_over(&address, failed.next);
            tokio::time::sleep(backoff.min(end - self.shared.clock.now())).await;
            backoff = (backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
        }
    }

    /// Fetches the member list from one node after another until the leader responds. A
    /// non-leader's list may be outdated, because that node may have been removed long ago.
    pub(super) async fn sync_members(&self) -> Result<(), KvError> {
        let wait = self.shared.wait(self.shared.config.attempt);
        let (mut tried, mut outcome) = (0, Err(NO_ADDRESS.to_owned()));
        let all = self.shared.known().addresses.all();
        for address in all {
            if self.shared.clock.now() >= wait.end {
                break;
            }
            tried += 1;
            let pending = self.try_once(&address, STATUS, Bytes::new(), Target::Any, wait);
            match pending.await {
                Ok(Ok(status)) if self.learn(&status) => return Ok(()),
                Ok(Ok(_)) => outcome = Ok(()),
                Ok(Err(error)) => return Err(error),
                Err(failed) => outcome = outcome.or(Err(failed.why)),
            }
        }
        outcome.map_err(|why| KvError::Unavailable { tried, why })
    }

    /// Adds the members that a node reports, and returns whether that node is the leader. Only the
    /// leader's list is trusted to remove addresses.
    fn learn(&self, status: &NodeStatus) -> bool {
        let members = || status.nodes.iter().map(|(_, address)| address);
        let known = &mut self.shared.known().addresses;
        let leads = status.leader == Some(status.id) && status.has_quorum;
        if leads {
            known.retain(|address| members().any(|member| member == address));
        }
        for member in members() {
            known.add(member);
        }
        leads
    }

    /// Returns the preferred node, unless an attempt there has recently failed.
    fn preferred_node(&self) -> Option<String> {
        let near = self.shared.config.near.clone();
        near.filter(|_| self.shared.known().skip_preferred_until <= self.shared.clock.now())
    }

    /// Sends a request to one specific node, without retries.
    pub(super) async fn request_at<A: DeserializeOwned>(
        &self,
        address: &str,
        method: u16,
        request: &impl Serialize,
    ) -> Result<A, KvError> {
        let body = Postcard.encode(request).map_err(|_| KvError::Nonsense)?;
        let wait = self.shared.wait(self.shared.config.attempt);
        let answer = self.try_once(address, method, body, Target::Any, wait);
        answer.await.unwrap_or_else(|failed| {
            let (tried, why) = (1, failed.why);
            Err(KvError::Unavailable { tried, why })
        })
    }

    /// Makes one attempt. The outer error may be retried; the inner result is final.
    async fn try_once<A: DeserializeOwned>(
        &self,
        address: &str,
        method: u16,
        body: Bytes,
        target: Target,
        wait: Deadline,
    ) -> Result<Result<A, KvError>, AttemptError> {
        let begun = self.shared.clock.now();
        let call = self.shared.call(address, method, body, wait);
        let outcome = match target {
            Target::Any | Target::Watcher => call.await,
            Target::Leader => tokio::select! {
                biased;
                outcome = call => outcome,
                leader = self.find_leader_after_delay(address, wait.step) => return Err(AttemptError {
                    why: format!("{address} does not answer, and {leader} leads now"),
                    cause: Cause::NoResponse,
                    is_refusal: false,
                    is_unexecuted: false,
                    next: Some(leader),
                }),
            },
        };
        let is_refusal = matches!(outcome, Ok(Outcome::Failed(_) | Outcome::NoQuorum));
        let cause = match outcome {
            Ok(_) => Cause::Response,
            Err(CallError::Key(_)) => Cause::Key,
            Err(CallError::Rpc(_)) => Cause::NoResponse,
        };
        let excluded = match &outcome {
            Ok(outcome) if may_serve_soon(method, outcome) => "",
            _ => address,
        };
        let (why, is_unexecuted, next) = match outcome {
            Ok(Outcome::Done(answer)) => {
                if target == Target::Leader {
                    let took = self.shared.clock.now() - begun;
                    let mut known = self.shared.known();
                    known.latency = (known.latency * 7 + took) / 8;
                }
                return Ok(Ok(answer));
            }
            Ok(Outcome::Invalid(why)) => return Ok(Err(KvError::Invalid(why))),
            Ok(Outcome::NotLeader(None)) => {
                let why =
                    "knows no leader; a majority is unreachable, or the cluster is not formed";
                (format!("{address} {why}"), true, None)
            }
            Ok(Outcome::NotLeader(next)) => (format!("{address} is not the leader"), true, next),
            Ok(Outcome::Superseded(next)) => {
                (format!("{address} is no longer the leader"), false, next)
            }
            Ok(Outcome::NoQuorum) => (format!("{address} cannot reach a majority"), true, None),
            Ok(Outcome::Failed(why)) => (why, false, None),
            Err(CallError::Key(why)) => (format!("{address}: {why}"), true, None),
            Err(CallError::Rpc(error)) => {
                if !matches!(error, RpcError::Remote(_)) {
                    self.shared.known().open.remove(address);
                }
                (format!("{address}: {error}"), is_unexecuted(&error), None)
            }
        };
        let next = match next {
            None if target == Target::Leader => {
                let others = self.shared.known().addresses.others(excluded);
                let seeking = self.other_leader(others, excluded);
                let left = wait.left(self.shared.clock.now());
                let sought = tokio::time::timeout(left, seeking).await;
                sought.ok().flatten()
            }
            next => next,
        };
        Err(AttemptError {
            why,
            cause,
            is_refusal,
            is_unexecuted,
            next,
        })
    }

    /// Gives the node at `address` time to respond, and then looks for a different leader. Never
    /// completes if there is none.
    async fn find_leader_after_delay(&self, address: &str, mut step: Duration) -> String {
        let latency = self.shared.known().latency;
        tokio::time::sleep(LEADER_SEARCH_DELAY_MIN.max(latency * 4)).await;
        let mut asked = self.shared.known().addresses.others(address);
        loop {
            let round = tokio::time::sleep(step);
            let seeking = tokio::time::timeout(step, self.other_leader(asked, address));
            if let Ok(Some(leader)) = seeking.await {
                return leader;
            }
            round.await;
            // The node itself may have been deposed, and be the only one that the client knows.
            (asked, step) = (self.addresses(), step.saturating_mul(2));
        }
    }

    /// Asks these nodes for the leader, and returns the first address reported. `except` is an
    /// address to ignore as leader, or empty to ignore none. Returns `None` if all the requests
    /// fail.
    async fn other_leader(&self, asked: Vec<String>, except: &str) -> Option<String> {
        let request = Postcard.encode(&Some(except)).ok()?;
        let mut pending = JoinSet::new();
        for address in asked {
            let (shared, request) = (Arc::clone(&self.shared), request.clone());
            pending.spawn(async move {
                let wait = shared.wait(shared.config.timeout);
                let answer = shared.call(&address, LEADER, request, wait).await;
                match answer {
                    Ok(Outcome::Done(leader)) => Some(leader),
                    _ => None,
                }
            });
        }
        while let Some(answer) = pending.join_next().await {
            if let Ok(Some(leader)) = answer {
                return Some(leader);
            }
        }
        None
    }
}

impl Shared {
    /// Returns the time limits of a call that starts now.
    fn wait(&self, step: Duration) -> Deadline {
        let end = self.clock.now() + self.config.timeout;
        Deadline { step, end }
    }

    async fn call<A: DeserializeOwned>(
        &self,
        address: &str,
        method: u16,
        body: Bytes,
        wait: Deadline,
    ) -> Result<Outcome<A>, CallError> {
        let client = self
            .connect_within(address, wait.left(self.clock.now()))
            .await?;
        let left = wait.end - self.clock.now();
        // A write takes as long as its replication does, and repeating it at the same leader would
        // only replicate it twice.
        let is_write = method == WRITE;
        let options = CallOptions {
            timeout: Some(if is_write { left } else { left.min(wait.step) }),
            ..CallOptions::default()
        };
        let stall = wait.step.max(self.config.attempt);
        let late = RpcError::Deadline {
            maybe_executed: true,
        };
        let answer = tokio::select! {
            biased;
            answer = client.call_extended(method, body, &options, Some(stall)) => answer,
            () = silence(&client, wait.step), if is_write => Err(late),
            () = tokio::time::sleep(left) => Err(late),
        }?;
        let decoded = Postcard.decode(&answer);
        decoded.map_err(|error| RpcError::Protocol(error.to_string()).into())
    }

    async fn connect_within(&self, address: &str, limit: Duration) -> Result<RpcClient, CallError> {
        let connected = tokio::time::timeout(limit, self.connection(address)).await;
        connected.unwrap_or_else(|_| Err(RpcError::NotSent("connecting timed out".into()).into()))
    }

    async fn connection(&self, address: &str) -> Result<RpcClient, CallError> {
        let open = self.known().open.get(address).cloned();
        if let Some(open) = open.filter(RpcClient::is_open) {
            return Ok(open);
        }
        let client = match self.open(address).await {
            Err(CallError::Rpc(RpcError::WrongPeer(Mismatch::Wire { got, want })))
                if is_client_compatible(got, want) =>
            {
                self.wire.store(got, Ordering::Relaxed);
                self.open(address).await?
            }
            opened => opened?,
        };
        self.known().open.insert(address.to_owned(), client.clone());
        Ok(client)
    }

    async fn open(&self, address: &str) -> Result<RpcClient, CallError> {
        let hello = Hello {
            cluster: self.config.cluster,
            wire: self.wire.load(Ordering::Relaxed),
            service: "kv client".into(),
            ..Hello::default()
        };
        let config = msg::ClientConfig {
            answer_max: ANSWER_BYTES_MAX,
            ..msg::ClientConfig::default()
        };
        let not_sent = |error: io::Error| match error.kind() {
            io::ErrorKind::PermissionDenied if self.config.transport.is_secure() => {
                CallError::Key(error.to_string())
            }
            _ => RpcError::NotSent(error.to_string()).into(),
        };
        let addresses = self.names.resolve(address).await.map_err(not_sent)?;
        let stream = Stream::connect_with(&addresses[..], &self.config.transport)
            .await
            .map_err(not_sent)?;
        stream.set_keepalive(Some(KEEPALIVE)).map_err(not_sent)?;
        // The server checks this side's key only after `connect` has returned. Keep a second handle
        // to the stream, to learn whether a later failure was a rejected key.
        let probe = stream.blocking().try_clone().map_err(not_sent)?;
        let client = RpcClient::over(stream, hello, config).await;
        client.map_err(|error| match probe.failure() {
            Some(CloseReason::Secure(why)) => not_sent(io::Error::new(why.kind(), why)),
            _ => error.into(),
        })
    }

    fn known(&self) -> MutexGuard<'_, RouteState> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns whether the search for a leader includes the node that gave this response.
fn may_serve_soon<A>(method: u16, outcome: &Outcome<A>) -> bool {
    match outcome {
        // It may be elected next.
        Outcome::NotLeader(_) | Outcome::Superseded(_) => true,
        // A healthy leader refuses a membership change while another is in progress.
        Outcome::Failed(_) => method == MEMBERS,
        _ => false,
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
