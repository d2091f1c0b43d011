//! What a member needs to hand a request to its leader.

use std::time::Duration;

use openraft::LogIdOptionExt;

use super::unserved::{Leader, Unserved};
use super::{BasicTypes, LocalNode};
use crate::net::{Errand, Link};

/// The pause after a failed attempt, unless the leader changes first.
const RETRY_DELAY: Duration = Duration::from_millis(20);

impl<C: BasicTypes> LocalNode<C> {
    /// Serves a request with `here` while this node leads, and otherwise with `there`, until one gives
    /// a result. `on_wait` learns why neither can be tried. An attempt is abandoned as soon as the leader
    /// or the membership changes, because a dead leader sends no error. Returns `None` once Raft has
    /// stopped.
    ///
    /// # Cancel safety
    /// As that of the attempts.
    pub async fn at_leader<T, Here, There>(
        &self,
        here: impl Fn() -> Here,
        there: impl Fn(Leader) -> There,
        on_wait: impl Fn(Unserved),
    ) -> Option<T>
    where
        Here: Future<Output = Option<T>>,
        There: Future<Output = Option<T>>,
    {
        let attempt = || async {
            match self.check_leading() {
                Ok(()) => here().await,
                Err(Unserved::NotLeader(Some(leader))) => there(leader).await,
                Err(unserved) => {
                    on_wait(unserved);
                    None
                }
            }
        };
        while !self.has_stopped() {
            let mut changes = self.monitor.subscribe();
            let attempts = async {
                loop {
                    match attempt().await {
                        Some(served) => return served,
                        None => tokio::time::sleep(RETRY_DELAY).await,
                    }
                }
            };
            tokio::select! {
                biased;
                served = attempts => return Some(served),
                _ = changes.changed() => {}
            }
        }
        None
    }

    /// Returns a connection to the leader. It also opens one to each other voter, so that an election
    /// is not followed by a handshake.
    ///
    /// # Errors
    /// Why there is no connection.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn link(&self, leader: &Leader, errand: Errand) -> Result<Link, String> {
        let members = self.monitor.server().membership_config.clone();
        for id in members.voter_ids().filter(|id| *id != self.id) {
            if let Some(voter) = members.membership().get_node(&id) {
                self.net.prepare_link(&id, &voter.addr, errand);
            }
        }
        self.net.link(&leader.id, &leader.address, errand).await
    }

    /// On the leader, returns the index that a linearizable read must wait for.
    ///
    /// # Errors
    /// If this node does not lead, or has no quorum.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn read_index(&self) -> Result<u64, Unserved> {
        self.check_leading()?;
        let read = self.reads.read_log_id().await.map_err(Unserved::of_read)?;
        Ok(read.index().unwrap_or(0))
    }

    /// Waits until this node has applied an entry, or Raft has stopped.
    pub(crate) async fn wait_applied(&self, index: u64) {
        self.monitor
            .until_data(|it| it.last_applied.index() >= Some(index))
            .await;
    }
}
