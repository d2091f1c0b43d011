//! Stores the addresses of [`NodeConfig::moved`](crate::NodeConfig::moved) in the membership.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::{BasicNode, ChangeMembers};

use super::shared::{Leader, NodeShared};

const RETRY: Duration = Duration::from_millis(50);

/// Proposes the new addresses while this node is the leader. Once the membership has a node's new
/// address, removes the local override for that node, so that later address changes take effect.
pub(super) async fn run(shared: Arc<NodeShared>, mut moved: BTreeMap<u64, String>) {
    while !moved.is_empty() && !shared.has_stopped() {
        tokio::time::sleep(RETRY).await;
        let members = shared.members();
        moved.retain(|id, address| {
            let differs = members
                .get_node(id)
                .is_some_and(|node| node.addr != *address);
            if !differs {
                shared.net.override_address(*id, None);
            }
            differs
        });
        if !moved.is_empty() && shared.leader() == Leader::Here {
            let nodes = moved
                .iter()
                .map(|(id, address)| (*id, BasicNode::new(address)));
            let change = ChangeMembers::SetNodes(nodes.collect());
            if let Err(error) = shared.raft.change_membership(change, false).await {
                tracing::debug!(%error, "the new addresses were not stored");
            }
        }
    }
}
