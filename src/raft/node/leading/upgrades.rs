//! Moves a cluster to the last stage that the programs of all its members can read.

use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use tokio::task::JoinSet;

use super::Leading;
use crate::local::Term;
use crate::node::entry::{Operation, Payload, Stage};
use crate::node::program::{describe, last_stage};

/// How often a leader asks the members while one of them holds the cluster back.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Leading {
    /// Runs until the cluster has reached this program's last stage, or Raft has stopped.
    pub(in crate::node) async fn upgrade_cluster(self: Arc<Self>) {
        let newest = Stage::Version(self.store.format.versions.newest());
        let (mut metrics, mut stage) = (
            self.local.raft.server_metrics(),
            self.store.stage.subscribe(),
        );
        let upgrading = async {
            while metrics
                .wait_for(|it| it.state == ServerState::Leader)
                .await
                .is_ok()
            {
                let _ = Term::current(&self.local.raft)
                    .wait(self.upgrade_to(newest))
                    .await;
                self.obstacle.send_replace(None);
            }
        };
        tokio::select! {
            biased;
            _ = stage.wait_for(|it| *it >= newest) => {}
            () = upgrading => {}
        }
    }

    async fn upgrade_to(&self, newest: Stage) {
        // The leader of the first term has just created the cluster. A member that was absent has no
        // data, and will be compared when it arrives.
        let vote = self.local.raft.server_metrics().borrow().vote;
        let mut skips_absent = vote.leader_id().get_term() == 1;
        loop {
            let obstacle = self.slowest_member(std::mem::take(&mut skips_absent)).await;
            let obstacle = obstacle.filter(|(limit, _)| *limit < newest);
            let next = obstacle.as_ref().map_or(newest, |(limit, _)| *limit);
            if self.obstacle.send_replace(obstacle.clone()) != obstacle
                && let Some((_, why)) = obstacle
            {
                tracing::info!(why, "the cluster cannot be upgraded yet");
            }
            if next > *self.store.stage.borrow() {
                let upgrade = Payload::V1(Operation::Upgrade(next.version()));
                // The next round repeats it after a failure.
                let _ = self.propose(upgrade).await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Asks the other members, and returns the last stage that all can read, and who sets that limit.
    async fn slowest_member(&self, skips_absent: bool) -> Option<(Stage, String)> {
        let (members, mut asking) = (self.local.members(), JoinSet::new());
        for (id, node) in members.nodes().filter(|(id, _)| **id != self.local.id) {
            let (net, id, address) = (self.local.net.clone(), *id, node.addr.clone());
            asking.spawn(async move {
                match net.schema_of(&id, &address).await {
                    Ok(schema) => {
                        let limit = last_stage(schema.as_ref());
                        Some((limit, format!("node {id} {}", describe(limit))))
                    }
                    Err(_) if skips_absent => None,
                    Err(why) => Some((Stage::Bare, format!("node {id} cannot be asked: {why}"))),
                }
            });
        }
        asking.join_all().await.into_iter().flatten().min()
    }
}
