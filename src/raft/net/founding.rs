//! Creates a cluster only after checking that its members do not belong to one already.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aqueduct_proto::time::Time;
use openraft::error::{InitializeError, RaftError};
use openraft::raft::VoteRequest;
use openraft::{Raft, RaftTypeConfig, Vote};
use tokio::task::JoinSet;

use super::{NodeAddr, PAUSE_MIN, RaftNet};
use crate::admission::Card;
use crate::elections::Electorate;

/// How long to wait for all members, before a majority is enough.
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
    /// members whether they have data, and gives an existing leader time to make contact. It waits
    /// 8 s for all members, and after that for a majority. The node must be serving Raft requests.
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
        let contacted_by = Time::ZERO + shared.settings.pause_max * 4;
        let mut empty = BTreeSet::from([shared.id.clone()]);
        // If this node is not listed, openraft reports the error.
        while nodes.contains_key(&shared.id) {
            let is_established = shared
                .gate()
                .is_some_and(|it| it.read(Card::is_established));
            if is_established || raft.is_initialized().await? {
                return Ok(false);
            }
            let now = shared.clock.now();
            let is_overdue = now - begun >= WAIT_FOR_ALL && empty.len() * 2 > nodes.len();
            if now >= contacted_by && (empty.len() == nodes.len() || is_overdue) {
                break;
            }
            if self.survey(&nodes, &mut empty).await {
                return Ok(false);
            }
            tokio::time::sleep(PAUSE_MIN / 2).await;
        }
        match raft.initialize(nodes).await {
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(false),
            initialized => initialized.map(|()| true),
        }
    }

    /// Adds the nodes that report an empty log to `empty`. Returns whether any node has a log.
    async fn survey(
        &self,
        nodes: &BTreeMap<C::NodeId, C::Node>,
        empty: &mut BTreeSet<C::NodeId>,
    ) -> bool {
        let mut responses = JoinSet::new();
        for (id, node) in nodes.iter().filter(|(id, _)| !empty.contains(id)) {
            let (net, id, node) = (self.clone(), id.clone(), node.clone());
            let request = VoteRequest::new(Vote::new(1, self.shared.id.clone()), None);
            responses.spawn(async move { (id.clone(), net.ask(id, node, request).await) });
        }
        for (id, response) in responses.join_all().await {
            match response {
                Some(response) if response.last_log_id.is_some() => return true,
                Some(_) => _ = empty.insert(id),
                None => {}
            }
        }
        false
    }
}
