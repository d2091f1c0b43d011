//! Routes a client's requests to the nodes of a cluster, and retries them.
//!
//! A request that any node can serve is tried at one node after another. A request for the leader
//! goes to the last known leader. If that node is slow to respond, the client asks all other nodes
//! for a new leader. They respond as soon as there is one, so the client fails over as fast as the
//! cluster does. If it cannot reach the leader, as behind a load balancer, a follower forwards.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aqueduct_proto::time::Time;
use aqueduct_rpc::msg::tokio::RpcClient;
use aqueduct_rpc::msg::{Postcard, RpcError, code};
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::addresses::Addresses;
use super::connections::{CallError, Connections, Deadline};
use super::leader_lookup::{Failures, Route, find_leader};
use super::{ClientConfig, KvError};
use crate::protocol::{FORWARD, MEMBERS, NOT_MEMBER, NodeStatus, Outcome, REQUEST_BYTES_MAX};

/// The backoff after the second failed attempt. It doubles with each further failure, up to
/// `BACKOFF_MAX`.
const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_millis(160);
/// How long the preferred node ([`ClientConfig::near`]) is skipped after a failed attempt.
const PREFERRED_NODE_BACKOFF: Duration = Duration::from_secs(5);
/// The minimum time to wait for the leader's response before asking the other nodes for a new
/// leader. The client waits four times the usual latency if that is longer.
const LEADER_LOOKUP_DELAY_MIN: Duration = Duration::from_millis(100);
/// How long a follower forwards before the client looks for the leader again.
const FORWARDING_PERIOD: Duration = Duration::from_secs(10);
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

/// Chooses the node for each attempt.
#[derive(Debug)]
pub(super) struct Router {
    nodes: Arc<Connections>,
    known: Mutex<RouteState>,
}

#[derive(Debug)]
struct RouteState {
    addresses: Addresses,
    /// The smoothed latency of requests to the leader.
    latency: Duration,
    /// The time until which the preferred node is skipped, after a failed attempt there.
    skip_preferred_until: Time,
    /// The last refusal in the latest call that ended in [`KvError::Unknown`].
    last_refusal: Option<String>,
    /// The address of a follower that forwards requests for the leader, and until when.
    forwarder: Option<(String, Time)>,
}

/// A request, and the addresses at which it has failed.
struct Call {
    method: u16,
    body: Bytes,
    target: Target,
    failures: Failures,
    /// One more than the attempts that a follower has failed to forward. Each makes the lookup wait
    /// longer for the leader, because that follower may be unable to reach it.
    grace_multiple: u32,
}

/// The source of a failure, in ascending order of priority. A call that fails reports its most
/// recent failure of the highest priority.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    NoResponse,
    OtherFounding,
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
    next: Option<Route>,
}

impl Router {
    pub(super) fn new(addresses: Vec<String>, config: ClientConfig, wire: u16) -> Self {
        let nodes = Arc::new(Connections::new(addresses.clone(), config, wire));
        let known = Mutex::new(RouteState {
            addresses: Addresses::new(addresses),
            latency: Duration::ZERO,
            skip_preferred_until: Time::ZERO,
            last_refusal: None,
            forwarder: None,
        });
        Router { nodes, known }
    }

    /// Returns the total timeout of a call, including retries.
    pub(super) fn timeout(&self) -> Duration {
        self.nodes.config.timeout
    }

    pub(super) fn last_refusal(&self) -> Option<String> {
        self.known().last_refusal.clone()
    }

    pub(super) fn founding_id(&self) -> Option<u128> {
        self.nodes.founding_id()
    }

    pub(super) fn transport(&self) -> &aqueduct_proto::Config {
        &self.nodes.config.transport
    }

    /// Returns all known addresses, in the order in which they are tried.
    pub(super) fn addresses(&self) -> Vec<String> {
        self.known().addresses.all()
    }

    pub(super) async fn connect(&self, address: &str) -> Result<RpcClient, CallError> {
        let wait = self.nodes.wait(self.nodes.config.attempt);
        self.nodes.member(address, wait).await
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
        let mut call = Call::new(method, request, target)?;
        let end = self.nodes.clock.now() + timeout;
        let (mut is_unknown, mut refusal) = (false, None);
        let (mut tried, mut why, mut at) = (0, NO_ADDRESS.to_owned(), String::new());
        // The addresses at which another attempt would fail in the same way.
        let (mut cause, mut hopeless) = (Cause::NoResponse, BTreeSet::new());
        let mut backoff = Duration::ZERO;
        loop {
            let left = end - self.nodes.clock.now();
            let near = self
                .preferred_node()
                .filter(|_| tried == 0 && target != Target::Leader);
            let address = near.or_else(|| self.known().addresses.current());
            let is_hopeless =
                !hopeless.is_empty() && self.addresses().iter().all(|it| hopeless.contains(it));
            let Some(address) = address.filter(|_| !left.is_zero() && !is_hopeless) else {
                if !is_unknown {
                    return Err(cause.error(tried, at, why));
                }
                self.known().last_refusal = refusal;
                return Err(KvError::Unknown);
            };
            tried += 1;
            let (wait, begun) = (
                self.deadline(target, attempt, tried, end),
                self.nodes.clock.now(),
            );
            let failed = match self.try_once(&address, &mut call, wait).await {
                Ok(answer) => return answer,
                Err(failed) => failed,
            };
            tracing::debug!(address, why = failed.why, "asking another node");
            // An attempt that used three quarters of its time counts as timed out, because a node
            // abandons a read at that point.
            if target != Target::Watcher && self.nodes.clock.now() - begun >= attempt / 4 * 3 {
                attempt = attempt.saturating_mul(2).min(self.timeout()).max(attempt);
            }
            is_unknown |= target == Target::Leader && !failed.is_unexecuted;
            refusal = failed.is_refusal.then(|| failed.why.clone()).or(refusal);
            if failed.cause >= cause {
                (cause, why, at) = (failed.cause, failed.why, address.clone());
            }
            if matches!(failed.cause, Cause::Key | Cause::OtherFounding) {
                hopeless.insert(address.clone());
            }
            if target != Target::Leader && self.nodes.config.near.as_ref() == Some(&address) {
                self.known().skip_preferred_until = self.nodes.clock.now() + PREFERRED_NODE_BACKOFF;
            }
            self.fail_over(&address, failed.next);
            tokio::time::sleep(backoff.min(end - self.nodes.clock.now())).await;
            backoff = (backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
        }
    }

    fn fail_over(&self, address: &str, next: Option<Route>) {
        let (mut known, until) = (self.known(), self.nodes.clock.now() + FORWARDING_PERIOD);
        known.forwarder.take_if(|(failed, _)| failed == address);
        if let Some(next) = &next {
            known.forwarder = next.forwards.then(|| (next.address.clone(), until));
        }
        known
            .addresses
            .fail_over(address, next.map(|it| it.address));
    }

    fn is_forwarder(&self, address: &str) -> bool {
        let now = self.nodes.clock.now();
        self.known()
            .forwarder
            .as_ref()
            .is_some_and(|(it, until)| it == address && now < *until)
    }

    /// Fetches the member list from one node after another until the leader responds. A
    /// non-leader's list may be outdated, because that node may have been removed long ago.
    pub(super) async fn sync_members(&self) -> Result<(), KvError> {
        let wait = self.nodes.wait(self.nodes.config.attempt);
        let (mut tried, mut outcome) = (0, Err(NO_ADDRESS.to_owned()));
        let all = self.known().addresses.all();
        for address in all {
            if self.nodes.clock.now() >= wait.end {
                break;
            }
            tried += 1;
            match self.nodes.status(&address, wait).await {
                Ok(status) if self.learn(&status) => return Ok(()),
                Ok(_) => outcome = Ok(()),
                Err(error) => outcome = outcome.or(Err(format!("{address}: {error}"))),
            }
        }
        outcome.map_err(|why| KvError::Unavailable { tried, why })
    }

    /// Returns the status of the first node that has applied an entry. The node that has answered
    /// the last read is asked first.
    pub(super) async fn status_after(&self, index: u64) -> Result<NodeStatus, KvError> {
        let (wait, mut tried) = (self.nodes.wait(self.nodes.config.attempt), 0);
        for address in self.addresses() {
            tried += 1;
            match self.nodes.status(&address, wait).await {
                Ok(status) if status.applied_index >= index => return Ok(status),
                _ => {}
            }
        }
        let why = "no node is up to date".to_owned();
        Err(KvError::Unavailable { tried, why })
    }

    /// Adds the members that a node reports, and returns whether that node is the leader. Only the
    /// leader's list is trusted to remove addresses.
    fn learn(&self, status: &NodeStatus) -> bool {
        let members = || status.nodes.iter().map(|(_, address)| address);
        let known = &mut self.known().addresses;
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
        let near = self.nodes.config.near.clone();
        near.filter(|_| self.known().skip_preferred_until <= self.nodes.clock.now())
    }

    /// Sends a request to one specific node, without retries.
    pub(super) async fn request_at<A: DeserializeOwned>(
        &self,
        address: &str,
        method: u16,
        request: &impl Serialize,
    ) -> Result<A, KvError> {
        let mut call = Call::new(method, request, Target::Any)?;
        let wait = self.nodes.wait(self.nodes.config.attempt);
        let answer = self.try_once(address, &mut call, wait);
        answer
            .await
            .unwrap_or_else(|failed| Err(failed.cause.error(1, address.to_owned(), failed.why)))
    }

    /// Returns the time limits of a call's attempt, whose number `tried` starts at 1.
    fn deadline(&self, target: Target, attempt: Duration, tried: u32, end: Time) -> Deadline {
        // If any node can serve the request, keep the first attempts short. A node that has just
        // crashed sends no error, so only the timeout moves the client on to the next node.
        let (short, usual) = (
            (attempt / 4 * tried).min(attempt),
            self.nodes.config.attempt,
        );
        let (connect, step) = match target {
            Target::Any => (short, short),
            Target::Watcher => (usual.max(usual / 4 * tried), attempt),
            Target::Leader => (attempt, attempt),
        };
        Deadline { connect, step, end }
    }

    /// Makes one attempt. The outer error may be retried; the inner result is final.
    async fn try_once<A: DeserializeOwned>(
        &self,
        address: &str,
        call: &mut Call,
        wait: Deadline,
    ) -> Result<Result<A, KvError>, AttemptError> {
        let begun = self.nodes.clock.now();
        let outcome = self
            .send(address, call, wait)
            .await
            .map_err(|next| AttemptError {
                why: format!("{address} does not answer, and {} serves now", next.address),
                cause: Cause::NoResponse,
                is_refusal: false,
                is_unexecuted: false,
                next: Some(next),
            })?;
        let cause = Cause::of(&outcome);
        let is_refusal = match outcome {
            Ok(ref outcome) => matches!(outcome, Outcome::Failed(_) | Outcome::NoQuorum),
            Err(_) => cause == Cause::Response,
        };
        let excluded = match &outcome {
            Ok(outcome) if may_serve_soon(call.method, outcome) => "",
            _ => address,
        };
        let (why, is_unexecuted, named) = match outcome {
            Ok(Outcome::Done(answer)) => {
                if call.target == Target::Leader {
                    let took = self.nodes.clock.now() - begun;
                    let mut known = self.known();
                    known.latency = (known.latency * 7 + took) / 8;
                }
                return Ok(Ok(answer));
            }
            Ok(Outcome::Invalid(why)) => return Ok(Err(KvError::Invalid(why))),
            Err(CallError::Rpc(RpcError::Remote(it))) if it.code == code::UNKNOWN_METHOD => {
                let why = format!("the release at {address} lacks this call; upgrade the nodes");
                return Ok(Err(KvError::Invalid(why)));
            }
            Ok(Outcome::NotLeader(None)) => {
                let why =
                    "knows no leader; a majority is unreachable, or the cluster is not formed";
                (format!("{address} {why}"), true, None)
            }
            Ok(Outcome::NotLeader(named)) => (format!("{address} is not the leader"), true, named),
            Ok(Outcome::Superseded(named)) => {
                (format!("{address} is no longer the leader"), false, named)
            }
            Ok(Outcome::NoQuorum) => (format!("{address} cannot reach a majority"), true, None),
            Ok(Outcome::Failed(why)) => (why, false, None),
            Err(error) => (
                format!("{address}: {error}"),
                self.on_error(address, call, &error),
                None,
            ),
        };
        call.failures.insert(address.to_owned(), why.clone());
        let next = self
            .next_address(call, named.as_ref(), excluded, wait)
            .await;
        let why = match named.and_then(|named| call.failures.get(&named)) {
            Some(failure) => format!("{why}, and the leader's address has failed: {failure}"),
            None => why,
        };
        Err(AttemptError {
            why,
            cause,
            is_refusal,
            is_unexecuted,
            next,
        })
    }

    /// Sends a request and waits for its response. Fails if another route to the leader turns up first.
    async fn send<A: DeserializeOwned>(
        &self,
        address: &str,
        call: &mut Call,
        wait: Deadline,
    ) -> Result<Result<Outcome<A>, CallError>, Route> {
        let forwards = call.target == Target::Leader && self.is_forwarder(address);
        let method = call.method | if forwards { FORWARD } else { 0 };
        let sending = self.nodes.call(address, method, call.body.clone(), wait);
        // A slow request gains nothing by moving from one follower to another.
        let grace_multiple = (!forwards).then_some(call.grace_multiple);
        call.grace_multiple = call.grace_multiple.saturating_add(forwards.into());
        let failures = &mut call.failures;
        match call.target {
            Target::Any | Target::Watcher => Ok(sending.await),
            Target::Leader => tokio::select! {
                biased;
                outcome = sending => Ok(outcome),
                next = self.find_leader_after_delay(address, wait.step, failures, grace_multiple) => Err(next),
            },
        }
    }

    /// Gives up a connection that may be broken. Returns true if the call was not executed.
    fn on_error(&self, address: &str, call: &Call, error: &CallError) -> bool {
        // Behind a balancer, a new connection may also lead to a node of the right founding.
        if !matches!(
            error,
            CallError::Rpc(RpcError::Remote(_)) | CallError::Unchecked(_)
        ) {
            self.nodes.forget(address, call.body.len());
        }
        !matches!(error, CallError::Rpc(error) if error.maybe_executed())
    }

    /// Returns where the leader is, after a failed attempt. The address that the node has `named`
    /// saves a lookup, unless it is new or has failed.
    async fn next_address(
        &self,
        call: &mut Call,
        named: Option<&String>,
        excluded: &str,
        wait: Deadline,
    ) -> Option<Route> {
        let known = named.filter(|it| self.known().addresses.contains(it));
        let named = known.filter(|it| !call.failures.contains_key(*it));
        if named.is_some() || call.target != Target::Leader {
            return named.cloned().map(Route::direct);
        }
        let others = self.known().addresses.others(excluded);
        let seeking = find_leader(
            &self.nodes,
            others,
            excluded,
            &mut call.failures,
            Some(call.grace_multiple),
        );
        let left = wait.step.min(wait.end - self.nodes.clock.now());
        tokio::time::timeout(left, seeking).await.ok().flatten()
    }

    /// Gives the node at `address` time to respond, and then looks for a different leader. Never
    /// completes if there is none.
    async fn find_leader_after_delay(
        &self,
        address: &str,
        mut step: Duration,
        failures: &mut Failures,
        grace_multiple: Option<u32>,
    ) -> Route {
        let latency = self.known().latency;
        tokio::time::sleep(LEADER_LOOKUP_DELAY_MIN.max(latency * 4)).await;
        let mut asked = self.known().addresses.others(address);
        loop {
            let round = tokio::time::sleep(step);
            let seeking = find_leader(&self.nodes, asked, address, failures, grace_multiple);
            if let Ok(Some(leader)) = tokio::time::timeout(step, seeking).await {
                return leader;
            }
            round.await;
            // The node itself may have been deposed, and be the only one that the client knows.
            (asked, step) = (self.addresses(), step.saturating_mul(2));
        }
    }

    fn known(&self) -> MutexGuard<'_, RouteState> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Cause {
    fn of<A>(outcome: &Result<Outcome<A>, CallError>) -> Self {
        match outcome {
            Ok(_) => Cause::Response,
            Err(CallError::Rpc(RpcError::Remote(it))) if it.code == NOT_MEMBER => Cause::Response,
            Err(CallError::Key(_)) => Cause::Key,
            Err(CallError::OtherFounding) => Cause::OtherFounding,
            Err(_) => Cause::NoResponse,
        }
    }

    /// Returns the error of a call that was not executed.
    fn error(self, tried: u32, address: String, why: String) -> KvError {
        match self {
            Cause::OtherFounding => KvError::OtherFounding { address },
            _ => KvError::Unavailable { tried, why },
        }
    }
}

impl Call {
    fn new(method: u16, request: &impl Serialize, target: Target) -> Result<Self, KvError> {
        let body = Postcard
            .encode_unchecked(request)
            .map_err(|_| KvError::Nonsense)?;
        if body.len() > REQUEST_BYTES_MAX {
            let what = format!(
                "the request has {} bytes; the limit is {REQUEST_BYTES_MAX}",
                body.len()
            );
            return Err(KvError::Invalid(what));
        }
        Ok(Call {
            method,
            body,
            target,
            failures: Failures::new(),
            grace_multiple: 1,
        })
    }
}

/// Returns whether the lookup of a leader includes the node that gave this response.
fn may_serve_soon<A>(method: u16, outcome: &Outcome<A>) -> bool {
    match outcome {
        // It may be elected next.
        Outcome::NotLeader(_) | Outcome::Superseded(_) => true,
        // A healthy leader refuses a membership change while another is in progress.
        Outcome::Failed(_) => method == MEMBERS,
        _ => false,
    }
}
