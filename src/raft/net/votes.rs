//! Sends vote and pre-vote requests.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::{Raft, RaftTypeConfig};
use serde::de::DeserializeOwned;

use super::failure::{Failure, FailureHandling, ReportedError};
use super::peer::{Class, Peer};
use super::{NodeAddr, RaftNet, lock};
use crate::elections::PreVoteTransport;
use crate::wire::PRE_VOTE;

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
    ) -> Result<T, (Failure, FailureHandling)> {
        let begun = self.clock.now();
        loop {
            let left = timeout.saturating_sub(self.clock.now() - begun);
            let called = self.call_while_alive(method, body.clone(), timeout);
            let (failure, number) = match called.await {
                Ok(response) => return Ok(response),
                Err(failed) => failed,
            };
            let is_restarted = matches!(failure, Failure::Broken(_)) && !left.is_zero();
            let handling = self.connection(Class::Control).on_failure(&failure, number);
            if !is_restarted || handling.error != ReportedError::Network {
                return Err((failure, handling));
            }
        }
    }
}

impl<C: RaftTypeConfig> PreVoteTransport<C> for RaftNet<C>
where
    C::Node: NodeAddr,
{
    async fn ask(
        &self,
        target: C::NodeId,
        node: C::Node,
        request: VoteRequest<C::NodeId>,
    ) -> Option<VoteResponse<C::NodeId>> {
        let body = self.shared.header().request(&request).ok();
        let body = body.filter(|_| self.shared.may_vote())?;
        let peer = self.shared.peer(&target, &node.addr());
        // The caller waits at most one election timeout. Use a shorter limit here, so that a
        // stalled connection is detected and closed within that time.
        let timeout = self.shared.settings.election_max / 4;
        // Spawn the call, so that a response that is too late for the caller still gives an RTT
        // sample.
        let call = tokio::spawn(async move { peer.call_with_retry(PRE_VOTE, body, timeout).await });
        let call = call.await.ok()?;
        call.inspect_err(
            |(failure, _)| tracing::debug!(%target, %failure, "the pre-vote was not sent"),
        )
        .ok()
    }

    fn election_extension(&self) -> Duration {
        self.shared.latency.election_extension()
    }

    fn attach(&self, raft: &Arc<Raft<C>>) {
        let mut attached = lock(&self.shared.raft);
        if attached.strong_count() == 0 {
            *attached = Arc::downgrade(raft);
        }
    }
}
