//! Sends vote and pre-vote requests.

use std::time::Duration;

use bytes::Bytes;
use openraft::raft::{VoteRequest, VoteResponse};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::failure::{Failure, FailureHandling, ReportedError};
use super::peer::{Class, Peer};
use super::{RaftNet, Shared};
use crate::timing::elections::PreVoteTransport;
use crate::types::{NetTypes, NodeAddr};
use crate::wire::{Ballot, PRE_VOTE, RELEASED_VOTE, VOTE};

/// The result of a call whose failure has been recorded.
pub(super) type Retried<T> = Result<T, (Failure, FailureHandling)>;

impl Peer {
    /// Sends a request, and retries if the connection breaks.
    ///
    /// A peer that has restarted resets the old connection at once, but can vote on a new one.
    /// openraft asks each node only once per election, so without the retry the lost vote could
    /// cost another election.
    pub(super) async fn call_with_retry<T: DeserializeOwned>(
        &self,
        method: u16,
        body: Bytes,
        timeout: Duration,
    ) -> Retried<T> {
        let begun = self.clock.now();
        loop {
            let left = timeout.saturating_sub(self.clock.now() - begun);
            let (failure, handling) =
                match self.call_while_alive(method, body.clone(), timeout).await {
                    Ok(response) => return Ok(response),
                    Err(failed) => self.classify(Class::Control, failed),
                };
            let is_restarted = matches!(failure, Failure::Broken(_)) && !left.is_zero();
            if !is_restarted || handling.error != ReportedError::Network {
                return Err((failure, handling));
            }
        }
    }
}

impl<C: NetTypes> Shared<C> {
    /// Waits for a vote for as long as the peer is never silent for `silence`.
    pub(super) async fn request_vote(
        &self,
        peer: &Peer,
        request: VoteRequest<C>,
        silence: Duration,
    ) -> Retried<VoteResponse<C>> {
        let opened = peer.connection(Class::Control);
        let opened = opened.client(self.settings.connect_timeout).await;
        opened.map_err(|it| peer.classify(Class::Control, (it, None)))?;
        let (ballot, begun) = (Ballot::of(&request), peer.clock.now());
        let response = match request.leadership_transfer_from {
            Some(leader) => {
                self.canvass(peer, RELEASED_VOTE, &(ballot, leader), silence)
                    .await?
            }
            None => self.canvass(peer, VOTE, &ballot, silence).await?,
        };
        if response.vote_granted {
            peer.record_write(begun);
        }
        Ok(response)
    }

    pub(super) async fn request_pre_vote(
        &self,
        peer: &Peer,
        request: VoteRequest<C>,
        silence: Duration,
    ) -> Retried<VoteResponse<C>> {
        self.canvass(peer, PRE_VOTE, &Ballot::of(&request), silence)
            .await
    }

    async fn canvass(
        &self,
        peer: &Peer,
        method: u16,
        request: &(impl Serialize + Sync),
        silence: Duration,
    ) -> Retried<VoteResponse<C>> {
        let unsent = |why| peer.classify(Class::Control, (Failure::Refused(why), None));
        if !self.may_vote() {
            return Err(unsent("this node is catching up".into()));
        }
        let body = self.header().request(request);
        let body = body.map_err(|error| unsent(error.to_string()))?;
        peer.call_with_retry(method, body, silence).await
    }
}

impl<C: NetTypes> PreVoteTransport<C> for RaftNet<C> {
    async fn ask(
        &self,
        target: C::NodeId,
        node: C::Node,
        request: VoteRequest<C>,
    ) -> Option<VoteResponse<C>> {
        let (shared, peer) = (self.shared.clone(), self.shared.peer(&target, &node.addr()));
        // The caller waits at most one election timeout. Use a shorter limit here, so that a
        // stalled connection is detected and closed within that time.
        let silence = shared.settings.election_max / 4;
        // Spawn the call, so that a response that is too late for the caller still gives an RTT
        // sample.
        let call = async move { shared.request_pre_vote(&peer, request, silence).await };
        let call = tokio::spawn(call).await.ok()?;
        call.inspect_err(
            |(failure, _)| tracing::debug!(%target, %failure, "the pre-vote was not sent"),
        )
        .ok()
    }

    fn election_extension(&self) -> Duration {
        self.shared.latency.election_extension()
    }

    fn may_campaign(&self) -> bool {
        self.shared.may_vote()
    }
}
