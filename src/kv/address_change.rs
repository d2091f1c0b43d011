//! Stores the addresses of [`NodeConfig::moved`](crate::NodeConfig::moved) in the membership.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aqueduct_raft::internal::{Leadership, Membership, Term};
use openraft::{BasicNode, ChangeMembers};

use super::shared::NodeShared;

const RETRY: Duration = Duration::from_millis(50);

/// Proposes the new addresses while this node is the leader. Once a node's new address is
/// committed, removes the local override for that node, so that later address changes take effect.
pub(super) async fn run(shared: Arc<NodeShared>, mut moved: BTreeMap<u64, String>) {
    while !moved.is_empty() && !shared.local.has_stopped() {
        tokio::time::sleep(RETRY).await;
        let Some(members) = committed_members(&shared) else {
            continue;
        };
        moved.retain(|id, address| {
            let differs = members
                .get_node(id)
                .is_some_and(|node| node.addr != *address);
            if !differs {
                shared.local.net.override_address(*id, None);
            }
            differs
        });
        if !moved.is_empty() && shared.local.leader() == Leadership::Here {
            let nodes = moved
                .iter()
                .map(|(id, address)| (*id, BasicNode::new(address)));
            let change = ChangeMembers::SetNodes(nodes.collect());
            let term = Term::current(&shared.local.monitor);
            let changing = shared.local.raft.change_membership(change, false);
            match term.wait(changing).await {
                Ok(Ok(_)) => {}
                Ok(Err(error)) => tracing::debug!(%error, "the new addresses were not stored"),
                Err(outcome) => tracing::debug!(?outcome, "the new addresses may not be stored"),
            }
        }
    }
}

/// Returns the latest membership, unless another leader may still replace it.
fn committed_members(shared: &NodeShared) -> Option<Membership> {
    let server = shared.local.monitor.server();
    let latest = &server.membership_config;
    (*latest == server.committed_membership_config).then(|| latest.membership().clone())
}
