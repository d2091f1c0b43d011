//! Asks other nodes about themselves and about the membership, outside of Raft's own messages.

use std::time::Duration;

use aqueduct_rpc::msg::{Codec, Postcard};
use bytes::Bytes;
use openraft::Vote;
use openraft::raft::VoteResponse;
use openraft::type_config::alias::LogIdOf;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::failure::Failure;
use super::{BACKOFF_MIN, RaftNet};
use crate::types::NetTypes;
use crate::wire::{Ballot, FaultKind, PRE_VOTE, REMOVAL};

/// How a member has reacted to a request. Its encoding is part of the store's protocol.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Contact {
    /// Its Raft has answered.
    Working,
    /// It runs, but its data contradicts the cluster's records in this way.
    Refused(String),
    /// It has not answered, for this reason.
    Silent(String),
}

impl<C: NetTypes> RaftNet<C> {
    /// Sends a member a request that changes nothing, and repeats it for up to `limit`.
    pub(crate) async fn contact(&self, id: &C::NodeId, address: &str, limit: Duration) -> Contact {
        let (shared, mut why) = (&self.shared, "no response".to_owned());
        let request = Ballot::<C> {
            vote: Vote::new(1, shared.id.clone()),
            last_log_id: None,
        };
        let request = shared.header().request(&request).unwrap_or_default();
        let contacting = async {
            loop {
                let peer = shared.peer(id, address);
                let silence = shared.settings.election_max;
                let response: Result<VoteResponse<C>, _> = peer
                    .call_with_retry(PRE_VOTE, request.clone(), silence)
                    .await;
                let health = peer.health();
                why = match response.map_err(|(failure, _)| failure) {
                    Ok(_) => return Contact::Working,
                    Err(Failure::Fault(it)) if it.kind == FaultKind::CatchingUp => {
                        return Contact::Working;
                    }
                    Err(failure) => health.problem.unwrap_or(failure.to_string()),
                };
                if health.is_refused {
                    return Contact::Refused(why.clone());
                }
                sleep(BACKOFF_MIN).await;
            }
        };
        let contact = timeout(limit, contacting).await;
        contact.unwrap_or(Contact::Silent(why))
    }

    /// Returns the ID of the node that answers at an address within `limit`.
    pub(crate) async fn node_at(&self, address: &str, limit: Duration) -> Option<C::NodeId> {
        let handshake = self.shared.target(address, Bytes::new()).handshake();
        let client = timeout(limit, handshake).await.ok()?.ok()?;
        Postcard.decode(&client.peer().node).ok()
    }

    /// Returns the entry of a member's committed membership, if that lacks this node.
    pub(crate) async fn removal_at(&self, id: &C::NodeId, address: &str) -> Option<LogIdOf<C>> {
        let (peer, request) = (
            self.shared.peer(id, address),
            self.shared.header().request(&()).ok()?,
        );
        let silence = self.shared.settings.election_max;
        peer.call_with_retry(REMOVAL, request, silence).await.ok()?
    }

    /// On the leader, returns the index of the last entry that a member is known to have.
    pub(crate) fn matched_index(&self, id: &C::NodeId) -> Option<u64> {
        self.shared.matched(id).map(|it| it.index)
    }
}
