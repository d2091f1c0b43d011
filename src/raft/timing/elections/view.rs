//! [`View`]: the state from which a node decides whether to campaign or grant a pre-vote.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use openraft::raft::VoteRequest;
use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::{LogIdOf, StoredMembershipOf};
use openraft::vote::RaftLeaderId;
use openraft::{Config, Instant, Raft, Vote};

use crate::monitor::{read_state, since_quorum};
use crate::timing::latency::EXTENSION_FACTOR;
use crate::timing::leader_lease::lease_of;
use crate::types::StandardTypes;

/// The election timeouts of a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Timeouts {
    /// How long a node refuses other candidates after hearing from the leader. It is 1 ms longer
    /// than the lease itself, which includes its last instant.
    pub(super) lease: Duration,
    /// How long a node refuses other candidates after voting. An election should end in this time.
    pub(super) campaign: Duration,
    /// The delay between the times at which two successive voters start to campaign. It is long
    /// enough for a pre-vote and an election, unless a disk or path is slow.
    pub(super) slot: Duration,
}

impl Timeouts {
    pub(super) fn of(config: &Config) -> Self {
        Timeouts {
            lease: lease_of(config) + Duration::from_millis(1),
            campaign: Duration::from_millis(config.election_timeout_min),
            slot: Duration::from_millis(config.heartbeat_interval) / 2,
        }
    }
}

/// Returns whether these nodes include a majority of each configuration of the membership.
pub(crate) fn is_quorum<C: StandardTypes>(
    membership: &StoredMembershipOf<C>,
    ids: &BTreeSet<C::NodeId>,
) -> bool {
    membership.get_joint_config().iter().all(|voters| {
        let count = voters.iter().filter(|id| ids.contains(id)).count();
        count * 2 > voters.len()
    })
}

/// A copy of a node's election state at one moment.
pub(super) struct View<C: StandardTypes> {
    pub(super) id: C::NodeId,
    pub(super) vote: C::Vote,
    pub(super) last_log: Option<LogIdOf<C>>,
    /// The time since a leader or candidate was last heard, or `None` if none has been.
    since_contact: Option<Duration>,
    /// On a leader, the time since a quorum last responded, if one has.
    since_quorum: Option<Duration>,
    is_leader: bool,
    /// Whether this node is a voter of the latest membership, or of the committed one.
    is_voter: bool,
    membership: Arc<StoredMembershipOf<C>>,
    timeouts: Timeouts,
}

impl<C: StandardTypes> View<C> {
    pub(super) async fn of(raft: &Raft<C, impl RaftStateMachine<C>>) -> Result<Self, Fatal<C>> {
        let (vote, since_contact, is_leader, membership, committed) = read_state(raft, |state| {
            let since_contact = state
                .vote_last_modified()
                .map(|since_contact| since_contact.elapsed());
            let is_leader = state.server_state.is_leader();
            let membership = state.membership_state.effective().clone();
            (
                state.vote_ref().clone(),
                since_contact,
                is_leader,
                membership,
                state.membership_state.committed().clone(),
            )
        })
        .await?;
        let data = raft.data_metrics().borrow_watched().clone();
        let since_quorum = since_quorum(&raft.server_metrics().borrow_watched(), &data);
        let id = raft.node_id().clone();
        // A node may be the only one with the entry that removes it. It then votes for no other, so
        // it must campaign until that entry is committed (Ongaro's thesis, section 4.2.2).
        let is_voter = (membership.voter_ids().chain(committed.voter_ids())).any(|it| it == id);
        Ok(View {
            id,
            vote,
            last_log: data.last_log,
            since_contact,
            since_quorum,
            is_leader,
            is_voter,
            membership,
            timeouts: Timeouts::of(raft.config()),
        })
    }

    /// Adds `extension`, the allowance for slow disks and long paths, to the timeouts. The delay
    /// between two voters' campaigns (`slot`) grows by less: only by the excess latency from which
    /// `extension` was computed.
    pub(super) fn extended(mut self, extension: Duration) -> Self {
        self.timeouts.lease += extension;
        self.timeouts.campaign += extension;
        self.timeouts.slot += extension / EXTENSION_FACTOR;
        self
    }

    /// Returns the time since a leader or candidate was last active.
    pub(super) fn quiet_for(&self) -> Duration {
        let since_contact = if self.is_leader {
            self.since_quorum.or(self.since_contact)
        } else {
            self.since_contact
        };
        since_contact.unwrap_or(Duration::MAX)
    }

    /// Returns how long this node refuses other candidates after its last contact. As in openraft,
    /// contact with a leader starts a full lease.
    fn lease_duration(&self) -> Duration {
        if self.vote.is_committed() {
            self.timeouts.lease
        } else {
            self.timeouts.campaign
        }
    }

    /// Returns how long this node must hear from no leader or candidate before it campaigns.
    pub(super) fn slot_start(&self) -> Duration {
        self.lease_duration() + self.timeouts.slot * self.slot_index()
    }

    /// Returns the timeout for pre-vote responses.
    ///
    /// The failed leader is unlikely to respond, and waiting for it delays the election. The
    /// timeout therefore starts at only twice the delay between two voters' campaigns (`slot`), and
    /// grows with the time since this node became due to campaign.
    pub(super) fn pre_vote_timeout(&self) -> Duration {
        let overdue = self.quiet_for().saturating_sub(self.slot_start());
        overdue.clamp(self.timeouts.slot * 2, self.timeouts.lease)
    }

    /// Returns whether this node grants the pre-vote.
    pub(super) fn would_vote_for(&self, request: &VoteRequest<C>) -> bool {
        let is_lease_over = self.quiet_for() >= self.lease_duration();
        let is_up_to_date = request.last_log_id >= self.last_log;
        // Ignore the candidate's term, because the candidate may be the only node that has all
        // entries. If its term is too low, it learns the higher term by campaigning.
        is_lease_over && is_up_to_date && !self.has_priority_over(request)
    }

    /// Returns whether no leader or candidate has been active since the earlier view `then` was
    /// taken.
    pub(super) fn is_quiet_since(&self, then: &Self) -> bool {
        self.vote == then.vote && self.quiet_for() >= then.quiet_for()
    }

    /// Returns whether this node is about to campaign, and comes before the requester in the
    /// election order.
    fn has_priority_over(&self, request: &VoteRequest<C>) -> bool {
        let other = request.vote.leader_id().node_id();
        self.may_campaign()
            && self.last_log == request.last_log_id
            && self.is_in_own_slot()
            && self.slot_index() < self.slot_index_of(other)
    }

    /// Returns whether this node became due to campaign less than four slots ago. A slot is the
    /// delay between two voters' campaigns.
    ///
    /// Those four slots must cover the start times of other nodes, which may have heard the leader
    /// up to 1.5 heartbeats later than this node. The time is no longer than necessary, because
    /// this node refuses other candidates meanwhile, even if its own pre-votes get no responses.
    pub(super) fn is_in_own_slot(&self) -> bool {
        let slot = self.slot_start()..self.slot_start() + self.timeouts.slot * 4;
        slot.contains(&self.quiet_for())
    }

    /// Returns whether this node is a voter and not the leader.
    pub(super) fn may_campaign(&self) -> bool {
        self.is_voter && !self.is_leader
    }

    /// Returns how many voters campaign before this node. The order rotates each term, and excludes
    /// the failed leader.
    pub(super) fn slot_index(&self) -> u32 {
        self.slot_index_of(&self.id)
    }

    fn slot_index_of(&self, id: &C::NodeId) -> u32 {
        let leader_id = self.vote.leader_id();
        let silent =
            Some(leader_id.node_id()).filter(|id| self.vote.is_committed() && **id != self.id);
        let voters: BTreeSet<_> = self.membership.voter_ids().collect();
        let order: Vec<_> = voters.iter().filter(|id| silent != Some(id)).collect();
        let (count, first) = (order.len().max(1), leader_id.term());
        let first = usize::try_from(first % count as u64).unwrap_or(0);
        let at = order.iter().position(|voter| *voter == id).unwrap_or(0);
        u32::try_from((at + first) % count).unwrap_or(u32::MAX)
    }

    /// Returns all other voters.
    pub(super) fn others(&self) -> impl Iterator<Item = (C::NodeId, C::Node)> {
        let voters: BTreeSet<_> = self.membership.voter_ids().collect();
        let others = voters.into_iter().filter(|id| *id != self.id);
        others.filter_map(|id| {
            let node = self.membership.get_node(&id)?.clone();
            Some((id, node))
        })
    }

    /// Returns whether these nodes include a majority of each configuration of the membership.
    pub(super) fn is_quorum(&self, ids: &BTreeSet<C::NodeId>) -> bool {
        is_quorum::<C>(&self.membership, ids)
    }

    /// Returns this node's pre-vote request.
    pub(super) fn request(&self) -> VoteRequest<C> {
        let term = self.vote.leader_id().term() + 1;
        VoteRequest::new(Vote::new(term, self.id.clone()), self.last_log.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::sync::Arc;
    use std::time::Duration;

    use openraft::{BasicNode, Membership, StoredMembership};

    use super::{Timeouts, View};

    openraft::declare_raft_types!(Types);
    type Vote = openraft::type_config::alias::VoteOf<Types>;

    fn view(id: u64, vote: Vote, configs: &[&[u64]]) -> View<Types> {
        let configs: Vec<BTreeSet<u64>> = configs
            .iter()
            .map(|voters| voters.iter().copied().collect())
            .collect();
        let ids = configs.iter().flatten();
        let nodes: BTreeMap<_, _> = ids.map(|id| (*id, BasicNode::new(id))).collect();
        let membership = Membership::new(configs, nodes).unwrap();
        View {
            id,
            vote,
            last_log: None,
            since_contact: None,
            since_quorum: None,
            is_leader: false,
            is_voter: true,
            timeouts: Timeouts {
                lease: Duration::from_millis(300),
                campaign: Duration::from_millis(150),
                slot: Duration::from_millis(25),
            },
            membership: Arc::new(StoredMembership::new(None, membership)),
        }
    }

    #[test]
    fn voters_campaign_in_distinct_order_excluding_failed_leader() {
        let all = [1, 2, 3, 4, 5];
        let mut first = BTreeSet::new();
        for term in 0..12 {
            let slot_index = |vote: Vote, ids: &[u64]| {
                let mut slots = ids.iter().map(|id| view(*id, vote, &[&all]).slot_index());
                slots.by_ref().collect::<Vec<_>>()
            };
            let mut order = slot_index(Vote::new_committed(term, 2), &[1, 3, 4, 5]);
            first.insert(order.iter().position(|at| *at == 0));
            order.sort_unstable();
            assert_eq!(order, [0, 1, 2, 3]);
            let mut order = slot_index(Vote::new(term, 2), &all);
            order.sort_unstable();
            assert_eq!(order, [0, 1, 2, 3, 4]);
        }
        assert_eq!(first.len(), 4, "each voter goes first in some term");
    }

    /// Two nodes become due to campaign at the same time, because one heard the leader 25 ms later
    /// than the other.
    #[test]
    fn exactly_one_of_two_simultaneous_candidates_votes_for_the_other() {
        let vote = Vote::new_committed(6, 3);
        let mut views = [1, 2].map(|id| view(id, vote, &[&[1, 2, 3]]));
        for view in &mut views {
            view.since_contact = Some(view.slot_start());
        }
        let [one, two] = &views;
        let yes = [(one, two), (two, one)].map(|(of, by)| of.would_vote_for(&by.request()));
        assert!(yes[0] != yes[1], "{yes:?}");
        // The preferred node may receive no responses, so it must not block the other forever.
        for view in &mut views {
            view.since_contact = Some(view.slot_start() + view.timeouts.slot * 4);
        }
        let [one, two] = &views;
        assert!(one.would_vote_for(&two.request()) && two.would_vote_for(&one.request()));
    }

    /// One node has voted in a failed election, so its term is higher. The other may be the only
    /// node with all entries, so it must win the pre-vote: it learns the higher term only by
    /// campaigning.
    #[test]
    fn pre_vote_is_granted_despite_candidates_lower_term() {
        let mut ahead = view(2, Vote::new(4, 2), &[&[1, 2, 3]]);
        let behind = view(3, Vote::new_committed(3, 1), &[&[1, 2, 3]]);
        ahead.since_contact = Some(ahead.timeouts.lease * 9);
        assert!(behind.request().vote < Vote::new(5, 2));
        assert!(ahead.would_vote_for(&behind.request()));
    }

    #[test]
    fn joint_quorum_needs_majority_of_both_configs() {
        let view = view(1, Vote::new(0, 1), &[&[1, 2, 3], &[3, 4, 5]]);
        let is_quorum = |ids: &[u64]| view.is_quorum(&ids.iter().copied().collect());
        assert!(is_quorum(&[1, 3, 4]) && is_quorum(&[1, 2, 4, 5]));
        assert!(!is_quorum(&[1, 2, 3]) && !is_quorum(&[3, 4, 5]) && !is_quorum(&[1]));
        assert_eq!(view.others().count(), 4);
    }

    #[test]
    fn leader_measures_time_since_last_quorum_response() {
        let mut view = view(1, Vote::new_committed(3, 1), &[&[1, 2, 3]]);
        assert_eq!(view.quiet_for(), Duration::MAX);
        view.is_leader = true;
        view.since_contact = Some(Duration::from_secs(9));
        assert_eq!(view.quiet_for(), Duration::from_secs(9));
        view.since_quorum = Some(Duration::from_millis(20));
        assert_eq!(view.quiet_for(), Duration::from_millis(20));
        assert!(!view.may_campaign());
    }
}
