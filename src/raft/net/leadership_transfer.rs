//! Transfers leadership, which openraft 0.9 cannot do by itself.
//!
//! A follower refuses to vote during its leader's lease, unless the follower has itself campaigned
//! since the lease began. With up to three voters, the votes of the successor and the old leader
//! suffice. With more voters, the leader first asks enough other followers to campaign, which frees
//! them to vote. The successor then campaigns in a later term.

use std::cmp::Reverse;
use std::time::Duration;

use openraft::{Instant, Raft, RaftMetrics, RaftTypeConfig, ServerState};
use tokio::time::timeout;

use super::{NodeAddr, RaftNet};
use crate::wire::CAMPAIGN;

type Metrics<C> = RaftMetrics<<C as RaftTypeConfig>::NodeId, <C as RaftTypeConfig>::Node>;

impl<C: RaftTypeConfig> RaftNet<C>
where
    C::Node: NodeAddr,
{
    /// Makes another voter the leader, and returns its ID. Call it before a planned shutdown.
    ///
    /// Stop proposing entries first, and keep serving Raft requests until this returns. The result
    /// is `None` if this node is not the leader, or if no successor is elected in time. A successor
    /// has two election timeouts to get this node's vote, and two more to become the leader. Each
    /// is the maximum election timeout plus [its extension](RaftNet::timeout_extension). A newly
    /// elected leader first waits until one election timeout has passed since its election.
    ///
    /// With more than three voters, the term grows by two. Some followers must campaign before the
    /// successor does, because openraft 0.9 has no other way to end their leader lease early.
    ///
    /// # Cancel safety
    /// An election that has started continues.
    #[doc(alias = "transfer_leadership")]
    pub async fn hand_over(&self, raft: &Raft<C>) -> Option<C::NodeId> {
        let (mut metrics, me) = (raft.server_metrics(), &self.shared.id);
        {
            let metrics = metrics.borrow();
            let mut voters = metrics.membership_config.membership().voter_ids();
            if metrics.state != ServerState::Leader || voters.all(|id| id == *me) {
                return None;
            }
        }
        wait_until_able_to_vote(raft).await;
        // The phases are timed separately. In the first, the successor may have to connect to the
        // voters, and the IDENTIFY exchange adds up to three disk writes to those of the election.
        let limit = (self.shared.settings.election_max + self.timeout_extension()) * 2;
        let elected = async {
            let deposed = metrics.wait_for(|it| it.state != ServerState::Leader);
            drop(timeout(limit, deposed).await.ok()?.ok()?);
            let elected =
                metrics.wait_for(|it| it.current_leader.as_ref().is_some_and(|id| id != me));
            let elected = timeout(limit, elected).await.ok()?.ok()?;
            elected.current_leader.clone()
        };
        tokio::select! {
            successor = elected => successor,
            () = self.nominate_while_leading(raft) => None,
        }
    }

    /// Asks a successor to campaign, at most once per heartbeat interval. Never returns.
    ///
    /// A successor that has accepted gets an election timeout to win. This node still appears to
    /// lead while it stores its vote, and a second successor would compete with the first.
    async fn nominate_while_leading(&self, raft: &Raft<C>) {
        let heartbeat = Duration::from_millis(raft.config().heartbeat_interval);
        loop {
            let is_ready = |metrics: &Metrics<C>| self.up_to_date(metrics).is_some();
            let ready = raft.metrics().wait_for(is_ready).await.map(|it| it.clone());
            let delay = match ready {
                Ok(metrics) if self.nominate(&metrics).await => {
                    self.shared.settings.election_max + self.timeout_extension()
                }
                _ => heartbeat,
            };
            tokio::time::sleep(delay).await;
        }
    }

    /// Returns the connected voters, ordered from the longest log to the shortest. Returns `None`
    /// unless this node is the leader and the first voter has all of its entries.
    fn up_to_date(&self, metrics: &Metrics<C>) -> Option<Vec<C::NodeId>> {
        let matched = |id: &C::NodeId| {
            metrics
                .replication
                .as_ref()?
                .get(id)?
                .as_ref()
                .map(|it| it.index)
        };
        let is_connected =
            |id: &C::NodeId| self.peer_health(id).is_some_and(|it| it.control.is_open);
        let voters = metrics.membership_config.membership().voter_ids();
        let mut voters: Vec<_> = voters.filter(is_connected).collect();
        voters.sort_by_key(|id| Reverse(matched(id)));
        let is_ready = metrics.state == ServerState::Leader
            && matched(voters.first()?) >= metrics.last_log_index;
        is_ready.then_some(voters)
    }

    /// Returns whether a successor has accepted.
    async fn nominate(&self, metrics: &Metrics<C>) -> bool {
        let voters = self.up_to_date(metrics).unwrap_or_default();
        let quorum = metrics.membership_config.membership().voter_ids().count() / 2 + 1;
        let helpers = quorum.saturating_sub(2);
        if voters.len() <= helpers {
            return false;
        }
        for helper in &voters[voters.len() - helpers..] {
            self.ask_to_campaign(metrics, helper, 1).await;
        }
        let rounds = if helpers == 0 { 1 } else { 2 };
        for successor in &voters[..voters.len() - helpers] {
            // If the call fails, try the next successor.
            if self
                .ask_to_campaign(metrics, successor, rounds)
                .await
                .is_some()
            {
                return true;
            }
        }
        false
    }

    /// Asks a follower to start `rounds` elections in a row, each of which raises its term by one.
    async fn ask_to_campaign(
        &self,
        metrics: &Metrics<C>,
        id: &C::NodeId,
        rounds: u8,
    ) -> Option<()> {
        let node = metrics.membership_config.membership().get_node(id)?;
        let request = self
            .shared
            .header()
            .request(&(&metrics.vote, rounds))
            .ok()?;
        let peer = self.shared.peer(id, &node.addr());
        let limit = self.shared.settings.election_max / 2;
        peer.call_while_alive(CAMPAIGN, request, limit).await.ok()
    }
}

/// Waits for the end of the lease that follows this leader's election. An openraft leader refuses
/// votes during that lease, so a successor would depose the leader without being elected.
async fn wait_until_able_to_vote<C: RaftTypeConfig>(raft: &Raft<C>) {
    let lease = Duration::from_millis(raft.config().election_timeout_max);
    let age = raft.with_raft_state(|state| state.vote_last_modified().map(|at| at.elapsed()));
    if let Some(left) = age
        .await
        .ok()
        .flatten()
        .and_then(|age| lease.checked_sub(age))
    {
        tokio::time::sleep(left).await;
    }
}
