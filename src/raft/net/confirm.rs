//! Confirms leadership for reads, without openraft's deadline of one heartbeat interval.
//!
//! This is the read index protocol (Ongaro's thesis, section 6.4). Only responses to heartbeats
//! that were sent after the read began count, so it does not depend on clocks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::error::{CheckIsLeaderError, ForwardToLeader, QuorumNotEnough, RaftError};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use openraft::{
    CommittedLeaderId, EffectiveMembership, LogId, Raft, RaftTypeConfig, ServerState, Vote,
};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{NodeAddr, RaftNet};
use crate::elections::is_quorum;
use crate::reads::{Confirmed, ReadBatcher, ReadError};
use crate::wire::APPEND;

impl<C: RaftTypeConfig> RaftNet<C>
where
    C::Node: NodeAddr,
{
    /// Returns a [`ReadBatcher`] for this network's Raft that also works when a quorum takes longer
    /// than one heartbeat interval to respond.
    pub fn read_batcher(&self, raft: Raft<C>) -> ReadBatcher<C> {
        let net = self.clone();
        ReadBatcher::with_confirmation(
            raft,
            Arc::new(move |raft| Box::pin(net.clone().read_log_id(raft))),
        )
    }

    async fn read_log_id(self, raft: Raft<C>) -> Confirmed<C> {
        if self.shared.latency.election_extension().is_zero() {
            match raft.get_read_log_id().await {
                Err(RaftError::APIError(CheckIsLeaderError::QuorumNotEnough(_))) => {}
                result => return result.map(|(read, _)| read),
            }
        }
        // Until it has committed an entry of its own term, a leader's commit index may be too low.
        let mut metrics = raft.metrics();
        let is_ready = metrics.wait_for(|it| {
            it.state != ServerState::Leader || self.is_own(it.last_applied.as_ref(), &it.vote)
        });
        let _ = timeout(self.quorum_timeout(), is_ready).await;
        let state = raft.with_raft_state(|state| {
            let membership = state.membership_state.effective().clone();
            let (vote, committed) = (state.vote_ref().clone(), state.committed.clone());
            (state.server_state.is_leader(), vote, committed, membership)
        });
        let (is_leader, vote, committed, membership) = state.await?;
        if !is_leader || !self.is_own(committed.as_ref(), &vote) {
            return raft.get_read_log_id().await.map(|(read, _)| read);
        }
        self.confirm(vote, &membership).await.map(|()| committed)
    }

    /// Returns whether this node appended the entry as the leader of `vote`. Without
    /// `single-term-leader`, a term can have several leaders.
    fn is_own(&self, entry: Option<&LogId<C::NodeId>>, vote: &Vote<C::NodeId>) -> bool {
        let own = CommittedLeaderId::new(vote.leader_id().get_term(), self.shared.id.clone());
        entry.is_some_and(|entry| entry.leader_id == own)
    }

    fn quorum_timeout(&self) -> Duration {
        self.shared.settings.election_max * 2 + self.timeout_extension()
    }

    /// Succeeds once a quorum has accepted a new heartbeat with this vote.
    async fn confirm(
        &self,
        vote: Vote<C::NodeId>,
        membership: &EffectiveMembership<C::NodeId, C::Node>,
    ) -> Result<(), ReadError<C>> {
        let shared = &self.shared;
        let request = shared.header().request(&AppendEntriesRequest::<C> {
            vote,
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        });
        let body = request.ok().filter(|_| shared.may_send());
        let mut responses = JoinSet::new();
        for id in membership.voter_ids().filter(|id| *id != shared.id) {
            let (Some(node), Some(body)) = (membership.get_node(&id), body.clone()) else {
                continue;
            };
            let (peer, silence) = (shared.peer(&id, &node.addr()), shared.settings.heartbeat);
            responses
                .spawn(async move { (id, peer.call_while_alive(APPEND, body, silence).await) });
        }
        let mut got = BTreeSet::from([shared.id.clone()]);
        while !is_quorum::<C>(membership, &got) {
            match timeout(self.quorum_timeout(), responses.join_next()).await {
                Ok(Some(Ok((id, Ok(AppendEntriesResponse::<C::NodeId>::Success))))) => {
                    got.insert(id);
                }
                Ok(Some(Ok((_, Ok(AppendEntriesResponse::HigherVote(_)))))) => {
                    return Err(RaftError::APIError(ForwardToLeader::empty().into()));
                }
                Ok(Some(_)) => {}
                Ok(None) | Err(_) => {
                    let cluster = membership.membership().to_string();
                    return Err(RaftError::APIError(QuorumNotEnough { cluster, got }.into()));
                }
            }
        }
        Ok(())
    }
}
