//! Creates a cluster only after checking that its members do not belong to one already.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use aqueduct_proto::time::Time;
use openraft::Vote;
use openraft::errors::{InitializeError, RaftError};
use openraft::raft::VoteRequest;
use tokio::task::JoinSet;

use super::{BACKOFF_MIN, RaftNet, lock};
use crate::admission::decision::IdentityRecord;
use crate::admission::history::{EncodedId, encode_id};
use crate::admission::refusal::RefusalCause;
use crate::timing::elections::PreVoteTransport;
use crate::types::{NetTypes, NodeAddr, RaftOf};
use crate::wire::RESERVE;

/// A wait for other members is logged after this time, so that a start of all members at once is not.
const REPORT_AFTER: Duration = Duration::from_secs(1);

type Failure<C> = RaftError<C, InitializeError<C>>;

/// Empties the list of awaited nodes when the wait ends.
struct Awaited<'a, N>(&'a Mutex<Vec<N>>);

impl<N> Drop for Awaited<'_, N> {
    fn drop(&mut self) {
        lock(self.0).clear();
    }
}

impl<C: NetTypes> RaftNet<C> {
    /// Creates a cluster of these voters unless one exists, and returns whether it did.
    ///
    /// Unlike `Raft::initialize`, this is safe to call at every start. It waits until every other
    /// member has reported that it has no data, because a silent one may hold an existing cluster's.
    /// It also gives an existing leader time to make contact. This node must already be serving Raft
    /// requests.
    ///
    /// If another node is creating a cluster with different but overlapping voters, at least one of
    /// the two creating nodes is [refused](RaftNet::refused).
    ///
    /// # Errors
    /// If Raft has stopped, or this node is not among `nodes`.
    ///
    /// # Cancel safety
    /// It is safe to call again.
    pub async fn initialize(
        &self,
        raft: &RaftOf<C>,
        nodes: BTreeMap<C::NodeId, C::Node>,
    ) -> Result<bool, Failure<C>> {
        // If this node is not listed, openraft reports the error.
        if nodes.contains_key(&self.shared.id) && !self.gather(raft, &nodes).await? {
            return Ok(false);
        }
        match raft.initialize(nodes).await {
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(false),
            initialized => initialized.map(|()| true),
        }
    }

    /// Returns the nodes that [`RaftNet::initialize`] is waiting for.
    pub fn awaited(&self) -> Vec<C::NodeId> {
        lock(&self.shared.awaited).clone()
    }

    /// Waits until all nodes have agreed to the new cluster. Returns false if none must be created.
    async fn gather(
        &self,
        raft: &RaftOf<C>,
        nodes: &BTreeMap<C::NodeId, C::Node>,
    ) -> Result<bool, Failure<C>> {
        let (shared, awaited) = (&self.shared, Awaited(&self.shared.awaited));
        let mut report_at = Some(shared.clock.now() + REPORT_AFTER);
        let contacted_by = Time::ZERO + shared.settings.backoff_max * 4;
        loop {
            let is_established = shared
                .gate()
                .is_some_and(|it| it.read(IdentityRecord::is_established));
            if is_established || raft.is_initialized().await? {
                return Ok(false);
            }
            let Some(empty) = self.find_empty_nodes(nodes).await else {
                return Ok(false);
            };
            let reserved = match self.reserve(nodes, empty).await {
                Ok(reserved) => reserved,
                Err(rival) => {
                    if let Some(gate) = shared.gate() {
                        gate.stop(RefusalCause::Contradicted, &rival);
                    }
                    return Ok(false);
                }
            };
            let is_missing = |id: &&C::NodeId| **id != shared.id && !reserved.contains(id);
            let missing: Vec<_> = nodes.keys().filter(is_missing).cloned().collect();
            let now = shared.clock.now();
            if missing.is_empty() && now >= contacted_by {
                return Ok(true);
            }
            if !missing.is_empty() && report_at.take_if(|at| now >= *at).is_some() {
                tracing::info!("the cluster is created once the nodes {missing:?} have answered");
            }
            *lock(awaited.0) = missing;
            tokio::time::sleep(BACKOFF_MIN / 2).await;
        }
    }

    /// Returns the other nodes that report an empty log, or `None` if any node has a log.
    async fn find_empty_nodes(
        &self,
        nodes: &BTreeMap<C::NodeId, C::Node>,
    ) -> Option<BTreeSet<C::NodeId>> {
        let mut responses = JoinSet::new();
        for (id, node) in nodes.iter().filter(|(id, _)| **id != self.shared.id) {
            let (net, id, node) = (self.clone(), id.clone(), node.clone());
            let request = VoteRequest::new(Vote::new(1, self.shared.id.clone()), None);
            responses.spawn(async move { Some((id.clone(), net.ask(id, node, request).await?)) });
        }
        let responses = responses.join_all().await.into_iter().flatten();
        responses
            .map(|(id, response)| response.last_log_id.is_none().then_some(id))
            .collect()
    }

    /// Asks this node and the nodes in `empty` to promise that they will join no other new cluster.
    /// Returns the others that agreed, or the ID of another node that is creating a cluster.
    async fn reserve(
        &self,
        nodes: &BTreeMap<C::NodeId, C::Node>,
        empty: BTreeSet<C::NodeId>,
    ) -> Result<BTreeSet<C::NodeId>, EncodedId> {
        let shared = &self.shared;
        let voters = crc32c::crc32c(&encode_id(&nodes.keys().collect::<Vec<_>>()));
        let (Some(identifier), Ok(request)) =
            (&shared.identifier, shared.header().request(&voters))
        else {
            return Ok(empty);
        };
        identifier.reserve(&encode_id(&shared.id), voters)?;
        let (mut responses, timeout) = (JoinSet::new(), shared.settings.election_max / 4);
        for (id, node) in nodes.iter().filter(|(id, _)| empty.contains(id)) {
            let (peer, request) = (shared.peer(id, &node.addr()), request.clone());
            let id = id.clone();
            responses
                .spawn(async move { (id, peer.call_with_retry(RESERVE, request, timeout).await) });
        }
        let mut reserved = BTreeSet::new();
        for (id, response) in responses.join_all().await {
            match response {
                Ok(Some(rival)) => return Err(rival),
                Ok(None) => _ = reserved.insert(id),
                Err(_) => {}
            }
        }
        Ok(reserved)
    }
}
