//! Chooses a successor, and asks it to take over.
//!
//! The leader does not use `Trigger::transfer_leader`, after which it would refuse writes and send no
//! heartbeats even if the successor fails.

use std::cmp::Reverse;

use openraft::raft::VoteRequest;
use openraft::type_config::alias::{LogIdOf, VoteOf};
use openraft::vote::{RaftLeaderId, RaftVote};
use openraft::{ServerState, Vote};
use tokio::time::timeout;

use super::failure::Failure;
use super::peer::{Class, Peer};
use super::votes::Retried;
use super::{RaftNet, Shared};
use crate::monitor::Monitor;
use crate::timing::leader_lease::replaced_lease;
use crate::types::{NetTypes, NodeAddr, RaftOf};
use crate::wire::CAMPAIGN;

type MayLead<'a, Id> = &'a (dyn Fn(&Id) -> bool + Sync);

impl<C: NetTypes> RaftNet<C> {
    /// Makes another voter the leader, and returns its ID. Call it before a planned shutdown.
    ///
    /// Stop proposing entries first, and keep serving Raft requests until this returns. The result
    /// is `None` if this node is not the leader, or if no successor is elected in time. A successor
    /// has two election timeouts to get this node's vote, and two more to become the leader. Each
    /// is the maximum election timeout plus [its extension](RaftNet::timeout_extension).
    ///
    /// With a fixed [`RaftProfile::config`](crate::RaftProfile::config), this node steps down before
    /// the successor campaigns, so that reads by its lease stay correct.
    ///
    /// # Cancel safety
    /// An election that has started continues.
    #[doc(alias = "transfer_leadership")]
    pub async fn hand_over(&self, raft: &RaftOf<C>) -> Option<C::NodeId> {
        self.hand_over_to(raft, &|_| true).await
    }

    /// Like [`RaftNet::hand_over`], to a voter for which `may_lead` holds.
    pub(crate) async fn hand_over_to(
        &self,
        raft: &RaftOf<C>,
        may_lead: MayLead<'_, C::NodeId>,
    ) -> Option<C::NodeId> {
        let (monitor, me) = (Monitor::of(raft), &self.shared.id);
        if !raft.is_leader() || raft.voter_ids().all(|id| id == *me || !may_lead(&id)) {
            return None;
        }
        // The phases are timed separately. In the first, the successor may have to connect to the
        // voters, and the IDENTIFY exchange adds up to three disk writes to those of the election.
        let limit = (self.shared.settings.election_max + self.timeout_extension()) * 2;
        let elected = async {
            let deposed = monitor.until(|it| (it.state != ServerState::Leader).then_some(()));
            timeout(limit, deposed).await.ok()??;
            let elected = monitor.until(|it| it.current_leader.clone().filter(|id| id != me));
            timeout(limit, elected).await.ok()?
        };
        tokio::select! {
            successor = elected => successor,
            () = self.nominate_while_leading(raft, &monitor, may_lead) => None,
        }
    }

    /// Asks a successor to campaign, at most once per heartbeat interval. Never returns.
    ///
    /// A successor that has accepted gets an election timeout to win. This node still appears to
    /// lead while it stores its vote, and a second successor would compete with the first.
    async fn nominate_while_leading(
        &self,
        raft: &RaftOf<C>,
        monitor: &Monitor<C>,
        may_lead: MayLead<'_, C::NodeId>,
    ) {
        let settings = &self.shared.settings;
        loop {
            let is_ready = |data: &_| !self.successors(monitor, data, may_lead).is_empty();
            monitor.until_data(is_ready).await;
            let (data, server) = (monitor.data().clone(), monitor.server().clone());
            let vote = VoteOf::<C>::from_leader_id(server.vote.leader_id, true);
            let mut delay = settings.heartbeat;
            for (id, node) in self.successors(monitor, &data, may_lead) {
                if !release_lease(raft, &vote, &id, &data.last_log).await {
                    break;
                }
                let peer = self.shared.peer(&id, &node.addr());
                if self.shared.nominate(&peer, &vote).await.is_ok() {
                    delay = settings.election_max + self.timeout_extension();
                    break;
                }
            }
            tokio::time::sleep(delay).await;
        }
    }

    /// Returns the connected voters that may lead, ordered from the longest log to the shortest. Returns none unless
    /// this node is the leader and the first voter has all of its entries.
    fn successors(
        &self,
        monitor: &Monitor<C>,
        data: &openraft::metrics::RaftDataMetrics<C>,
        may_lead: MayLead<'_, C::NodeId>,
    ) -> Vec<(C::NodeId, C::Node)> {
        let matched = |id: &C::NodeId| data.replication.as_ref()?.get(id)?.as_ref();
        let is_connected =
            |id: &C::NodeId| self.peer_health(id).is_some_and(|it| it.control.is_open);
        let members = monitor.server().membership_config.clone();
        let mut voters = Vec::from_iter(members.voter_ids().filter(is_connected).filter(may_lead));
        voters.sort_by_key(|id| Reverse(matched(id)));
        if voters.first().and_then(matched) < data.last_log.as_ref() {
            voters.clear();
        }
        let with_node = |id: C::NodeId| Some((id.clone(), members.get_node(&id)?.clone()));
        voters.into_iter().filter_map(with_node).collect()
    }
}

/// Ends the lease with which the leader of `vote` may serve `ReadPolicy::LeaseRead`, because the
/// successor's requests end the followers' part of it. The leader does that by voting for the
/// successor first. Returns false if it has newer entries than `last_log`, and still leads.
async fn release_lease<C: NetTypes>(
    raft: &RaftOf<C>,
    vote: &C::Vote,
    successor: &C::NodeId,
    last_log: &Option<LogIdOf<C>>,
) -> bool {
    if replaced_lease(raft.config()).is_some() {
        return true;
    }
    let ballot = Vote::new(vote.leader_id().term() + 1, successor.clone());
    let request = VoteRequest {
        leadership_transfer_from: Some(vote.clone()),
        ..VoteRequest::new(ballot, last_log.clone())
    };
    raft.vote(request).await.is_ok_and(|it| it.vote != *vote)
}

impl<C: NetTypes> Shared<C> {
    /// Asks a follower to start an election, with the consent of the leader of `vote`.
    pub(super) async fn nominate(&self, peer: &Peer, vote: &C::Vote) -> Retried<()> {
        let unsent = |why: String| peer.classify(Class::Control, (Failure::Refused(why), None));
        let request = self.header().request(&(vote, 1_u8));
        let request = request.map_err(|error| unsent(error.to_string()))?;
        let silence = self.settings.election_max / 2;
        peer.call_with_retry(CAMPAIGN, request, silence).await
    }
}
