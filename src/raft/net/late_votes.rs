//! Counts the votes that arrive after openraft has stopped waiting for them.
//!
//! openraft waits only `election_timeout_min` for a vote. With a slow disk or a long path, the
//! votes take longer than that in every term. A vote is a durable promise for its term, so it is
//! valid however late it arrives. Once a quorum has granted its vote, the candidate marks the vote
//! as committed and passes it to its own Raft. The candidate then becomes the leader, unless it has
//! seen a higher vote.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::{Raft, RaftTypeConfig, Vote};
use tokio::sync::oneshot;

use super::failure::{Failure, FailureHandling};
use super::peer::{Class, Peer};
use super::{Shared, lock};
use crate::elections::is_quorum;
use crate::wire::VOTE;

type VoteResult<C> =
    Result<VoteResponse<<C as RaftTypeConfig>::NodeId>, (Failure, FailureHandling)>;

/// The votes for this node's latest candidacy.
pub(super) struct VoteTally<C: RaftTypeConfig> {
    vote: Vote<C::NodeId>,
    granted: BTreeSet<C::NodeId>,
    has_late_votes: bool,
}

impl<C: RaftTypeConfig> Shared<C> {
    /// Requests a vote in the background. If the returned receiver has been dropped by the time the
    /// vote arrives, the vote is counted here as late.
    pub(super) fn request_vote(
        self: &Arc<Self>,
        (voter, peer): (C::NodeId, Arc<Peer>),
        (request, body): (VoteRequest<C::NodeId>, Bytes),
        silence: Duration,
    ) -> oneshot::Receiver<VoteResult<C>> {
        let (shared, (done, result)) = (self.clone(), oneshot::channel());
        tokio::spawn(async move {
            let control = peer.connection(Class::Control);
            // Ignore errors, because the request below reports a failure to connect.
            let _ = control.client(shared.settings.connect_timeout).await;
            let begun = peer.clock.now();
            let voted: VoteResult<C> = peer.call_with_retry(VOTE, body, silence).await;
            let response = voted.as_ref().ok().cloned();
            if response.as_ref().is_some_and(|it| it.vote_granted) {
                peer.record_write(begun);
            }
            let is_late = done.send(voted).is_err();
            if let Some(response) = response {
                shared.on_vote(voter, request, response, is_late).await;
            }
        });
        result
    }

    async fn on_vote(
        &self,
        voter: C::NodeId,
        mut request: VoteRequest<C::NodeId>,
        response: VoteResponse<C::NodeId>,
        is_late: bool,
    ) {
        let Some(raft) = lock(&self.raft).upgrade() else {
            return;
        };
        if response.vote_granted && response.vote == request.vote {
            let granted = self.count(&request.vote, voter, is_late);
            if !has_won(&raft, request.vote.clone(), granted).await {
                return;
            }
            request.vote.committed = true;
        } else if is_late && response.vote.leader_id().get_term() > request.vote.leader_id().term {
            // The voter refused and has a higher term. Pass that term on to this node's Raft, as
            // openraft does for a refusal that arrives in time.
            request.vote = response.vote;
            request.vote.committed = false;
        } else {
            return;
        }
        // This fails only if Raft has stopped.
        let _ = raft.vote(request).await;
    }

    /// Records that `voter` granted `vote`, and returns all nodes that have granted it. Returns
    /// `None` if `vote` is outdated, or if no vote was late, so that openraft can count them
    /// itself.
    fn count(
        &self,
        vote: &Vote<C::NodeId>,
        voter: C::NodeId,
        is_late: bool,
    ) -> Option<BTreeSet<C::NodeId>> {
        let mut tally = lock(&self.tally);
        tally.take_if(|it| it.vote < *vote);
        // A new tally starts with this node's own vote, which openraft stores before it requests
        // the others.
        let tally = tally.get_or_insert_with(|| VoteTally {
            vote: vote.clone(),
            granted: BTreeSet::from([self.id.clone()]),
            has_late_votes: false,
        });
        if tally.vote != *vote {
            return None;
        }
        tally.granted.insert(voter);
        tally.has_late_votes |= is_late;
        tally.has_late_votes.then(|| tally.granted.clone())
    }
}

/// Returns whether the node is still the candidate of `vote`, and `granted` is a quorum. The node's
/// log and membership cannot change while its vote stays the same.
async fn has_won<C: RaftTypeConfig>(
    raft: &Raft<C>,
    vote: Vote<C::NodeId>,
    granted: Option<BTreeSet<C::NodeId>>,
) -> bool {
    let Some(granted) = granted else {
        return false;
    };
    let has_won = raft.with_raft_state(move |state| {
        *state.vote_ref() == vote && is_quorum::<C>(state.membership_state.effective(), &granted)
    });
    has_won.await.unwrap_or(false)
}
