//! Confirms leadership for reads in one round trip.
//!
//! This is the read index protocol (Ongaro's thesis, section 6.4). Only responses to heartbeats
//! that were sent after the read began count, so it does not depend on clocks. openraft's own reads
//! first wait for the heartbeat in flight, which takes up to another round trip.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::ServerState;
use openraft::errors::{Fatal, ForwardToLeader, QuorumNotEnough, RaftError};
use openraft::raft::AppendEntriesRequest;
use openraft::type_config::alias::StoredMembershipOf;
use openraft::vote::RaftLeaderId;
use tokio::time::timeout;

use super::RaftNet;
use crate::monitor::{Monitor, read_state};
use crate::net::reads::{Confirmed, ReadBatcher, ReadError};
use crate::timing::elections::is_quorum;
use crate::types::{NetTypes, NodeAddr, RaftOf};
use crate::wire::{APPEND, AppendResponse};

impl<C: NetTypes> RaftNet<C> {
    /// Returns a [`ReadBatcher`] for this network's Raft, whose timeouts grow with the network's.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    pub fn read_batcher(&self, raft: RaftOf<C>) -> ReadBatcher<C> {
        let (net, monitor) = (self.clone(), Monitor::of(&raft));
        let watched = monitor.clone();
        let confirm = move || {
            let (net, raft, monitor) = (net.clone(), raft.clone(), watched.clone());
            Box::pin(async move { net.read_log_id(&raft, &monitor).await }) as _
        };
        ReadBatcher::with_confirmation(monitor, Arc::new(confirm))
    }

    async fn read_log_id(&self, raft: &RaftOf<C>, monitor: &Monitor<C>) -> Confirmed<C> {
        if monitor.server().state == ServerState::Leader {
            let _ = timeout(self.quorum_timeout(), monitor.own_commit()).await;
        }
        let state = read_state(raft, |state| {
            let membership = state.membership_state.effective().clone();
            let (vote, committed) = (state.vote_ref().clone(), state.local_committed().cloned());
            (state.server_state.is_leader(), vote, committed, membership)
        });
        let state = self.until_closing(state).await;
        let (is_leader, vote, committed, membership) = state.unwrap_or(Err(Fatal::Stopped))?;
        if !is_leader {
            let forward = raft
                .as_leader()
                .err()
                .unwrap_or_else(ForwardToLeader::empty);
            return Err(RaftError::APIError(forward.into()));
        }
        let own = vote.leader_id().to_committed();
        if committed.as_ref().is_none_or(|it| it.leader_id != own) {
            return Err(no_quorum(&membership, BTreeSet::new()));
        }
        self.confirm(vote, &membership).await.map(|()| committed)
    }

    fn quorum_timeout(&self) -> Duration {
        self.shared.settings.election_max * 2 + self.timeout_extension()
    }

    /// Succeeds once a quorum has accepted a new heartbeat with this vote.
    async fn confirm(
        &self,
        vote: C::Vote,
        membership: &StoredMembershipOf<C>,
    ) -> Result<(), ReadError<C>> {
        let shared = &self.shared;
        let request = shared.header().request(&AppendEntriesRequest::<C> {
            vote,
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        });
        let body = request.ok().filter(|_| shared.may_send());
        let mut responses = FuturesUnordered::new();
        for id in membership.voter_ids().filter(|id| *id != shared.id) {
            let (Some(node), Some(body)) = (membership.get_node(&id), body.clone()) else {
                continue;
            };
            let (peer, silence) = (shared.peer(&id, &node.addr()), shared.settings.election_max);
            responses.push(async move { (id, peer.call_while_alive(APPEND, body, silence).await) });
        }
        let mut got = BTreeSet::from([shared.id.clone()]);
        while !is_quorum::<C>(membership, &got) {
            match timeout(self.quorum_timeout(), responses.next()).await {
                Ok(Some((id, Ok(AppendResponse::<C>::Success)))) => _ = got.insert(id),
                Ok(Some((_, Ok(AppendResponse::HigherVote(_))))) => {
                    return Err(RaftError::APIError(ForwardToLeader::empty().into()));
                }
                Ok(Some(_)) => {}
                Ok(None) | Err(_) => return Err(no_quorum(membership, got)),
            }
        }
        Ok(())
    }
}

fn no_quorum<C: NetTypes>(
    members: &StoredMembershipOf<C>,
    got: BTreeSet<C::NodeId>,
) -> ReadError<C> {
    let cluster = members.membership().to_string();
    RaftError::APIError(QuorumNotEnough { cluster, got }.into())
}
