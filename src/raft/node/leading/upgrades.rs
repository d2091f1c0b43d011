//! Moves a cluster to the last stage that the programs of all its members can read.

use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use tokio::task::JoinSet;

use super::Leading;
use crate::local::Term;
use crate::node::entry::{Operation, Payload, Stage};
use crate::node::error::RequestError;
use crate::node::program::describe;

/// How often a leader asks the members while one of them holds the cluster back.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Leading {
    /// Runs until the cluster has reached this program's last stage, or Raft has stopped.
    pub(in crate::node) async fn upgrade_cluster(self: Arc<Self>) {
        let newest = Stage::Version(self.store.format.versions.newest());
        let (monitor, mut stage) = (&self.local.monitor, self.store.stage.subscribe());
        let upgrading = async {
            while let Some(()) = monitor
                .until(|it| (it.state == ServerState::Leader).then_some(()))
                .await
            {
                let _ = Term::current(monitor).wait(self.upgrade_to(newest)).await;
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
        loop {
            // The next round repeats a step that has failed.
            if let Ok(next) = self.next_stage(newest).await
                && next > *self.store.stage.borrow()
            {
                let upgrade = Payload::V1(Operation::Upgrade(next.version()));
                if self.propose(upgrade).await.is_ok() {
                    continue;
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the last stage that the cluster may enter, and records what keeps it from `newest`.
    async fn next_stage(&self, newest: Stage) -> Result<Stage, RequestError> {
        let is_bare = *self.store.stage.borrow() == Stage::Bare;
        if is_bare && (newest == Stage::FIRST || self.has_commands().await?) {
            return Ok(Stage::FIRST);
        }
        // A new cluster has nothing to go back to, so a member that is down does not hold it up.
        let obstacle = self.slowest_member(is_bare).await;
        let obstacle = obstacle.filter(|(limit, _)| *limit < newest);
        if self.obstacle.send_replace(obstacle.clone()) != obstacle
            && let Some((_, why)) = &obstacle
        {
            tracing::info!(why, "the cluster cannot be upgraded yet");
        }
        Ok(obstacle.map_or(newest, |(limit, _)| limit))
    }

    /// Returns whether the log has a command. None is added before the first upgrade.
    async fn has_commands(&self) -> Result<bool, RequestError> {
        self.local
            .wait_applied(self.read_index(Stage::Bare).await?)
            .await;
        let state = self.store.state().await.map_err(RequestError::stopped)?;
        Ok(state.has_commands)
    }

    /// Asks the other members, and returns the last stage that all can read, and who sets that limit.
    async fn slowest_member(&self, skips_absent: bool) -> Option<(Stage, String)> {
        let (members, mut asking) = (self.local.members(), JoinSet::new());
        for (id, node) in members.nodes().filter(|(id, _)| **id != self.local.id) {
            let (net, id, address) = (self.local.net.clone(), *id, node.addr.clone());
            asking.spawn(async move {
                match net.schema_of(&id, &address).await {
                    Ok(schema) => {
                        let version = schema.newest();
                        Some((
                            Stage::Version(version),
                            format!("node {id} {}", describe(version)),
                        ))
                    }
                    Err(_) if skips_absent => None,
                    Err(why) => Some((Stage::FIRST, format!("node {id} cannot be asked: {why}"))),
                }
            });
        }
        asking.join_all().await.into_iter().flatten().min()
    }
}
