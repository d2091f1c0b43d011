//! Finds out whether a node runs at an address, for commands that must not act beside one.

use aqueduct_raft::internal::probe;

use super::{KvClient, KvError};
use crate::protocol::NodeStatus;

/// What [`KvClient::probe`] found at an address.
pub type Probe = aqueduct_raft::internal::Probe<NodeStatus>;

impl KvClient {
    /// Like [`KvClient::status`], but tells apart the reasons why a node gave no status.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn probe(&self, address: &str) -> Probe {
        self.probe_with(address, || self.status(address)).await
    }

    pub(crate) async fn probe_with<T, F: Future<Output = Result<T, KvError>>>(
        &self,
        address: &str,
        ask: impl Fn() -> F,
    ) -> aqueduct_raft::internal::Probe<T> {
        let ask = |_| async {
            ask().await.map_err(|error| match error {
                KvError::Unavailable { why, .. } => why,
                error => error.to_string(),
            })
        };
        probe(
            address,
            self.shared.router.transport(),
            self.shared.attempt,
            ask,
        )
        .await
    }
}
