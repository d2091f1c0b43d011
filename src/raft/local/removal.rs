//! Finds out that this node was removed while it was down or cut off. No leader tells such a node.

use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{BasicTypes, LocalNode};
use crate::types::leader_mode::LogId;

/// How often a node without a leader asks the other members.
const ASK_INTERVAL: Duration = Duration::from_secs(1);

impl<C: BasicTypes> LocalNode<C> {
    /// Returns whether a member has shown a committed membership that lacks this node, and that is
    /// later than this node's own. That ends when the node is added again and catches up.
    pub(super) fn was_removed(&self) -> bool {
        let removal = *self.removal.borrow();
        removal > *self.monitor.server().membership_config.log_id()
    }

    /// Fails if this node knows of a cluster that it is no member of. No leader sends it entries then.
    ///
    /// # Errors
    /// A message for the node's clients.
    pub fn check_not_removed(&self) -> Result<(), String> {
        let has_cluster = self.monitor.server().membership_config.log_id().is_some();
        match has_cluster && !self.is_member() {
            true => Err(self.not_a_member()),
            false => Ok(()),
        }
    }

    pub(super) fn not_a_member(&self) -> String {
        let id = self.id;
        format!("node {id} is not a member; it was removed, or has not joined yet")
    }

    /// Asks the other members whenever this node has no leader, until Raft stops.
    pub(super) async fn watch_removal(self, removal: watch::Sender<Option<LogId>>) {
        let mut is_partitioned = self.is_partitioned.clone();
        while is_partitioned.wait_for(|is| *is).await.is_ok() && !self.has_stopped() {
            if self.is_member() {
                self.ask_for_removal(&removal).await;
            }
            tokio::time::sleep(ASK_INTERVAL).await;
        }
    }

    async fn ask_for_removal(&self, removal: &watch::Sender<Option<LogId>>) {
        let mut asking = JoinSet::new();
        for (id, node) in self.members().nodes().filter(|(id, _)| **id != self.id) {
            let (net, id, address) = (self.net.clone(), *id, node.addr.clone());
            asking.spawn(async move { net.removal_at(&id, &address).await });
        }
        while let Some(answer) = asking.join_next().await {
            removal.send_modify(|known| *known = answer.ok().flatten().max(*known));
            if self.was_removed() {
                return tracing::warn!(
                    "this node was removed from the cluster, and serves no reads"
                );
            }
        }
    }
}
