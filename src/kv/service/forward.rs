//! Passes a request to the leader, for a client that cannot reach it.

use aqueduct_raft::Leader;
use aqueduct_raft::internal::{Errand, Unserved};
use aqueduct_rpc::msg::Status;
use bytes::Bytes;

use super::{KvService, encode};
use crate::protocol::{Outcome, RENEW};

impl KvService {
    /// Makes one attempt, and returns the leader's response. The client repeats a request that fails,
    /// and its session keeps a write from being applied twice.
    pub(super) async fn forward(
        &self,
        leader: &Leader,
        method: u16,
        body: Bytes,
    ) -> Result<Bytes, Status> {
        let (local, errand) = (
            &self.node.local,
            if method == RENEW {
                Errand::Read
            } else {
                Errand::Write
            },
        );
        let replaced = local
            .monitor
            .until(|it| (it.current_leader != Some(leader.id)).then_some(()));
        let mut replaced = std::pin::pin!(replaced);
        let link = tokio::select! {
            link = local.link(leader, errand) => link.ok(),
            _ = &mut replaced => None,
        };
        let Some(link) = link else {
            return encode(&Outcome::<()>::NotLeader(None));
        };
        let unserved = tokio::select! {
            biased;
            response = link.call(method, body) => match response {
                Ok(response) => return Ok(response),
                Err(error) if error.maybe_executed() => Unserved::Superseded(None),
                Err(_) => Unserved::NotLeader(None),
            },
            _ = replaced => Unserved::Superseded(None),
        };
        encode(&Outcome::<()>::from(unserved))
    }
}
