//! Performs the IDENTIFY exchange, in which two nodes check each other's data directories before
//! they exchange Raft messages. The node's [`Gate`] decides whether to admit the peer.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use aqueduct_proto::time::Time;
use aqueduct_rpc::internal::TaskClock;
use aqueduct_rpc::msg::tokio::RpcClient;
use aqueduct_rpc::msg::{CallOptions, Codec, Hello, Postcard};
use bytes::Bytes;

use crate::admission::decision::{Activity, Decision, IdentityRecord};
use crate::admission::gate::{Gate, IDENTIFY_FEATURE};
use crate::admission::history::EncodedId;
use crate::admission::refusal::RefusalCause;
use crate::wire::{Fault, FaultKind, Header, IDENTIFY, decode_response};

/// The format version of an IDENTIFY request. It precedes the sender's `IdentityRecord`.
const IDENTITY_VERSION: u8 = 1;

/// A callback that returns the time since a quorum last responded, if this node is the leader.
type SinceQuorum = Box<dyn Fn() -> Option<Duration> + Send>;

pub(crate) struct Identifier {
    pub(crate) gate: Gate,
    header: Header,
    clock: TaskClock,
    /// The node counts as leaderless once it has heard from neither a leader nor a quorum for this
    /// long.
    timeout: Duration,
    since_quorum: Mutex<Option<SinceQuorum>>,
    leader_heard_at: Mutex<Option<Time>>,
    reservation: Mutex<Option<Reservation>>,
}

/// A promise to join one particular new cluster and no other. A node that has no data yet makes
/// this promise to the `founder`, the node that is creating the cluster.
struct Reservation {
    founder: EncodedId,
    /// A checksum of the node IDs of the new cluster's voters.
    voters: u32,
    at: Time,
}

impl Identifier {
    pub(crate) fn new(gate: Gate, header: Header, clock: TaskClock, timeout: Duration) -> Self {
        Identifier {
            gate,
            header,
            clock,
            timeout,
            since_quorum: Mutex::new(None),
            leader_heard_at: Mutex::new(None),
            reservation: Mutex::new(None),
        }
    }

    pub(crate) fn watch_quorum(&self, since_quorum: SinceQuorum) {
        *lock(&self.since_quorum) = Some(since_quorum);
    }

    pub(crate) fn on_leader_heard(&self) {
        *lock(&self.leader_heard_at) = Some(self.clock.now());
    }

    /// Reserves this node for the new cluster that the node `founder` is creating.
    ///
    /// Fails if another node has recently reserved this node for a cluster with different voters.
    /// The error is that other node's ID.
    pub(crate) fn reserve(&self, founder: &[u8], voters: u32) -> Result<(), EncodedId> {
        let (mut reservation, at) = (lock(&self.reservation), self.clock.now());
        let rival = reservation.as_ref().filter(|it| {
            it.founder != founder && it.voters != voters && at - it.at < self.timeout * 2
        });
        if let Some(rival) = rival {
            return Err(rival.founder.clone());
        }
        let founder = founder.to_vec();
        *reservation = Some(Reservation {
            founder,
            voters,
            at,
        });
        Ok(())
    }

    pub(crate) fn activity(&self) -> Activity {
        let since_quorum = lock(&self.since_quorum).as_ref().and_then(|since| since());
        let since_leader = lock(&self.leader_heard_at).map(|at| self.clock.now() - at);
        match (since_quorum, since_leader) {
            (Some(since), _) if since <= self.timeout => Activity::Leading,
            (_, Some(since)) if since <= self.timeout => Activity::Following,
            _ => Activity::Leaderless,
        }
    }

    /// Sends a peer the description of this node's data, and checks the description that the peer
    /// returns. If either node is refused, the error gives the reason.
    pub(crate) async fn identify(
        &self,
        client: &RpcClient,
        timeout: Duration,
    ) -> Result<(), ConnectError> {
        if let Some(refusal) = &*self.gate.refusal.borrow() {
            return Err(refusal.to_string().into());
        }
        let hello = client.peer();
        if hello.features & IDENTIFY_FEATURE == 0 {
            return Ok(());
        }
        let activity = self.activity();
        let identity = self.gate.durable_identity(activity).await?;
        let request = self.header.request(&(IDENTITY_VERSION, identity));
        let request = request.map_err(|error| error.to_string())?;
        let options = CallOptions::default().with_timeout(timeout);
        let response = client.call_with(IDENTIFY, request, &options).await;
        let response = response.map_err(|error| error.to_string())?;
        let response = decode_response::<Option<IdentityRecord>>(response)
            .map_err(|error| error.to_string())?;
        let Some(theirs) = response.map_err(ConnectError::of_fault)? else {
            self.gate.exempt(&hello);
            return Ok(());
        };
        match self.gate.check_peer(&hello, &theirs, activity).await?.1 {
            Decision::Admit => Ok(()),
            Decision::Stop(cause) => Err(format!("this node is refused: {cause}").into()),
            Decision::Reject(cause) => Err(ConnectError::Refused(refused(cause))),
        }
    }

    /// Handles an IDENTIFY request. `body` excludes the request header.
    pub(crate) async fn handle_request(
        &self,
        hello: &Hello,
        body: &Bytes,
    ) -> Result<IdentityRecord, Fault> {
        if body.first() != Some(&IDENTITY_VERSION) {
            let text = format!("this node supports only version {IDENTITY_VERSION} of IDENTIFY");
            return Err(Fault::new(FaultKind::WireVersion, text));
        }
        if let Some(refusal) = &*self.gate.refusal.borrow() {
            return Err(Fault::new(FaultKind::Refused, refused(refusal.cause)));
        }
        let decoded = Postcard.decode::<(u8, IdentityRecord)>(body);
        let (_, theirs) = decoded.map_err(|error| Fault::new(FaultKind::Malformed, error))?;
        if self
            .gate
            .read(|identity| identity.withholds_readmitted_id(&theirs))
        {
            let text = "this node ID was readmitted; wait for the leader to connect";
            return Err(Fault::new(FaultKind::NotAdmitted, text));
        }
        let checked = self.gate.check_peer(hello, &theirs, self.activity()).await;
        checked
            .map(|(identity, _)| identity)
            .map_err(|why| Fault::new(FaultKind::Fatal, why))
    }
}

fn refused(cause: RefusalCause) -> String {
    format!("refused because {cause}")
}

/// Why there is no connection to a peer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    /// The handshake did not complete.
    #[error("{0}")]
    Unreachable(String),
    /// The peer's data contradicts what the cluster has recorded.
    #[error("{0}")]
    Refused(String),
    /// The peer has answered, but a later check has failed.
    #[error("{0}")]
    Unusable(String),
}

impl ConnectError {
    fn of_fault(fault: Fault) -> Self {
        match fault.kind {
            FaultKind::Refused => ConnectError::Refused(fault.text),
            _ => ConnectError::Unusable(fault.text),
        }
    }
}

impl From<String> for ConnectError {
    fn from(why: String) -> Self {
        ConnectError::Unusable(why)
    }
}

impl std::fmt::Debug for Identifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Identifier").finish_non_exhaustive()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
