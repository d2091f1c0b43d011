//! Items for the other crates of this project. They are not part of the public API.

pub use aqueduct_raft::internal::{Contact, MemberState};

pub use crate::answer::Change;
pub use crate::clock::{ExpiryId, LeaseClock, NotHeld, Renewal};
pub use crate::lease::LeaseView;
pub use crate::machine::{KvTypes, Requests};
pub use crate::snapshot::{read_snapshot, write_snapshot};
pub use crate::state::Applied;
use crate::{KvClient, KvError, NodeConfig, NodeStatus};

/// Returns the founding ID of the client's cluster, once that has answered a request.
pub fn founding_id(client: &KvClient) -> Option<u128> {
    client.founding_id()
}

/// Returns a node's reason for not serving the client's latest call that ended in
/// [`KvError::Unknown`], if a node gave one.
pub fn last_refusal(client: &KvClient) -> Option<String> {
    client.last_refusal()
}

/// Returns the status of a node that has applied everything committed so far.
///
/// # Cancel safety
/// This function is cancel safe.
pub async fn current_status(client: &KvClient) -> Result<NodeStatus, KvError> {
    client.current_status().await
}

/// Lets the leader contact a member. Returns `None` for a node that is no member.
///
/// # Cancel safety
/// This function is cancel safe.
pub async fn member_state(client: &KvClient, id: u64) -> Result<Option<MemberState>, KvError> {
    client.member_state(id).await
}

/// Sets the number of connections at which the node refuses clients, for tests.
pub fn limit_connections(config: &mut NodeConfig, connections: usize) {
    config.connections = connections;
}

/// Makes a node reach a member at this address, without changing the stored one.
pub fn override_address(node: &crate::KvNode, id: u64, address: String) {
    node.shared.local.net.override_address(id, Some(address));
}

/// Returns a receiver that gets a warning each time the node stops leading because of its disk.
pub fn gave_way(node: &crate::KvNode) -> tokio::sync::watch::Receiver<String> {
    node.shared.local.net.gave_way()
}

/// Returns the entries of [`NodeConfig::moved`] that the node has yet to find in the membership.
pub fn pending_addresses(node: &crate::KvNode) -> std::collections::BTreeMap<u64, String> {
    node.moving.borrow().clone()
}
