//! Creates a cluster only after checking that its members do not belong to one already.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aqueduct_proto::time::Time;
use openraft::error::{InitializeError, RaftError};
use openraft::raft::VoteRequest;
use openraft::{Raft, RaftTypeConfig, Vote};
use tokio::task::JoinSet;

use super::{BACKOFF_MIN, NodeAddr, RaftNet};
use crate::admission::IdentityRecord;
use crate::elections::PreVoteTransport;
use crate::gate::encode_id;
use crate::history::EncodedId;
use crate::refusal::RefusalCause;
use crate::wire::RESERVE;

/// How long to wait for every member to respond. After this time, responses from a majority are
/// enough to create the cluster.
const WAIT_FOR_ALL: Duration = Duration::from_secs(8);

type Failure<C> = RaftError<
    <C as RaftTypeConfig>::NodeId,
    InitializeError<<C as RaftTypeConfig>::NodeId, <C as RaftTypeConfig>::Node>,
>;

impl<C: RaftTypeConfig> RaftNet<C>
where
    C::Node: NodeAddr,
{
    /// Creates a cluster of these voters unless one exists, and returns whether it did.
    ///
    /// Unlike `Raft::initialize`, this is safe to call at every start. It first asks the other
    /// members whether they have data, and gives an existing leader time to make contact. During
    /// the first 8 s, it creates the cluster only if every member has responded. After 8 s,
    /// responses from a majority are enough. This node must already be serving Raft requests.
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
        raft: &Raft<C>,
        nodes: BTreeMap<C::NodeId, C::Node>,
    ) -> Result<bool, Failure<C>> {
        let shared = &self.shared;
        let begun = shared.clock.now();
        let contacted_by = Time::ZERO + shared.settings.backoff_max * 4;
        // If this node is not listed, openraft reports the error.
        while nodes.contains_key(&shared.id) {
            let is_established = shared
                .gate()
                .is_some_and(|it| it.read(IdentityRecord::is_established));
            if is_established || raft.is_initialized().await? {
                return Ok(false);
            }
            let Some(empty) = self.find_empty_nodes(&nodes).await else {
                return Ok(false);
            };
            let reserved = match self.reserve(&nodes, &empty).await {
                Ok(reserved) => reserved,
                Err(rival) => {
                    if let Some(gate) = shared.gate() {
                        gate.stop(RefusalCause::Contradicted, &rival);
                    }
                    return Ok(false);
                }
            };
            let now = shared.clock.now();
            let is_overdue = now - begun >= WAIT_FOR_ALL && reserved * 2 > nodes.len();
            if now >= contacted_by && (reserved == nodes.len() || is_overdue) {
                break;
            }
            tokio::time::sleep(BACKOFF_MIN / 2).await;
        }
        match raft.initialize(nodes).await {
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(false),
            initialized => initialized.map(|()| true),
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
    /// Returns how many agreed, or the ID of another node that is creating a cluster.
    async fn reserve(
        &self,
        nodes: &BTreeMap<C::NodeId, C::Node>,
        empty: &BTreeSet<C::NodeId>,
    ) -> Result<usize, EncodedId> {
        let shared = &self.shared;
        let voters = crc32c::crc32c(&encode_id(&nodes.keys().collect::<Vec<_>>()));
        let (Some(identifier), Ok(request)) =
            (&shared.identifier, shared.header().request(&voters))
        else {
            return Ok(empty.len() + 1);
        };
        identifier.reserve(&encode_id(&shared.id), voters)?;
        let (mut responses, timeout) = (JoinSet::new(), shared.settings.election_max / 4);
        for (id, node) in nodes.iter().filter(|(id, _)| empty.contains(id)) {
            let (peer, request) = (shared.peer(id, &node.addr()), request.clone());
            responses.spawn(async move { peer.call_with_retry(RESERVE, request, timeout).await });
        }
        let mut reserved = 1;
        for response in responses.join_all().await {
            match response {
                Ok(Some(rival)) => return Err(rival),
                Ok(None) => reserved += 1,
                Err(_) => {}
            }
        }
        Ok(reserved)
    }
}
