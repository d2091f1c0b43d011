//! Validates and proposes membership changes. A change that would stall the cluster is rejected.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::{BasicNode, ChangeMembers};
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedSemaphorePermit;

use super::term::Term;
use super::unserved::Unserved;
use super::{BasicTypes, LocalNode};
use crate::net::Contact;
use crate::types::address::{ADDR_BYTES_MAX, check_addresses};

/// The maximum number of members, including learners.
pub(crate) const MEMBERS_MAX: usize = 256;
/// How long a newly added node has to respond for the first time.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to look for another node at a member's new address. Nothing needs to run there yet.
const DESTINATION_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval at which a node's reachability is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The exclusive right to change the membership. Holding it ensures that no other change happens
/// between validating a request and proposing it.
type Permit = Arc<OwnedSemaphorePermit>;

/// A membership change request. Its encoding is part of the store's protocol.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the variants describe their fields")]
pub enum Members {
    /// Adds a node that receives the log but does not vote.
    AddLearner { id: u64, addr: String },
    /// Sets the voters, which must already be members. Unlisted voters are removed.
    Change { voters: Vec<u64> },
    /// Removes a non-voting node.
    RemoveLearner { id: u64 },
    /// Changes the address of a voter or learner.
    SetAddress { id: u64, addr: String },
}

/// What the leader finds of a member. Its encoding is part of the store's protocol.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemberState {
    /// How the member has reacted to a request that the leader has just sent.
    pub contact: Contact,
    /// The index of the last entry that the member is known to have.
    pub matched: Option<u64>,
}

impl<C: BasicTypes> LocalNode<C> {
    /// On the leader, contacts a member, for at most half of `timeout`. Returns `None` for a node that
    /// is no member.
    ///
    /// # Errors
    /// As [`LocalNode::check_leading`], because a leader that is cut off cannot judge a member.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn member_state(
        &self,
        id: u64,
        timeout: Duration,
    ) -> Result<Option<MemberState>, Unserved> {
        self.check_leading()?;
        let Some(BasicNode { addr }) = self.members().get_node(&id).cloned() else {
            return Ok(None);
        };
        let limit = (FIRST_RESPONSE_TIMEOUT + self.net.timeout_extension()).min(timeout / 2);
        let contact = match id == self.id {
            true => Contact::Working,
            false => self.net.contact(&id, &addr, limit).await,
        };
        self.check_leading()?;
        let matched = self.net.matched_index(&id);
        Ok(Some(MemberState { contact, matched }))
    }

    /// Validates a change and commits it. `timeout` bounds each wait for other nodes to respond.
    ///
    /// # Cancel safety
    /// A change that has been proposed continues.
    pub async fn change_members(
        &self,
        members: Members,
        timeout: Duration,
    ) -> Result<(), Unserved> {
        self.check_leading()?;
        let Ok(permit) = self.changes.clone().try_acquire_owned().map(Arc::new) else {
            return Err(Unserved::Failed(
                "another membership change is in progress".to_owned(),
            ));
        };
        if !self.is_member() {
            // A removed leader is about to step down. If it added itself as a learner, it would not.
            return Err(Unserved::NotLeader(None));
        }
        if let Some(exceeded_limit) = exceeded_limit(&members, self.members().nodes().count()) {
            return Err(Unserved::Invalid(exceeded_limit));
        }
        if let Members::AddLearner { id, addr } | Members::SetAddress { id, addr } = &members {
            check_addresses([(id, addr)]).map_err(Unserved::Invalid)?;
        }
        match members {
            Members::AddLearner { id, addr } => {
                self.check_destination(id, &addr, timeout).await?;
                self.add_learner(&permit, id, addr).await
            }
            Members::Change { voters } => {
                let voters = voters.into_iter().collect();
                self.change_voters(&permit, voters, timeout).await
            }
            Members::RemoveLearner { id } => self.remove_learner(&permit, id).await,
            Members::SetAddress { id, addr } => self.set_address(&permit, id, addr, timeout).await,
        }
    }

    /// Fails if another node than `id` answers at an address. Returns whether `id` does.
    async fn check_destination(
        &self,
        id: u64,
        addr: &str,
        timeout: Duration,
    ) -> Result<bool, Unserved> {
        let limit = DESTINATION_TIMEOUT + self.net.timeout_extension();
        let there = self.net.node_at(addr, limit.min(timeout / 4)).await;
        match there {
            Some(other) if other != id => Err(taken(addr, other, id)),
            _ => Ok(there.is_some()),
        }
    }

    async fn add_learner(&self, permit: &Permit, id: u64, addr: String) -> Result<(), Unserved> {
        let members = self.members();
        // An existing learner is removed and added again if its address differs or this leader
        // refuses it as a peer because of the data that it holds.
        let is_refused = self.net.peer_health(&id).is_some_and(|it| it.is_refused);
        let known = members
            .get_node(&id)
            .filter(|known| known.addr != addr || is_refused);
        if let Some(BasicNode { addr }) = known {
            if members.voter_ids().any(|voter| voter == id) {
                let what = format!(
                    "node {id} is a voter at {addr}; change its address or replace it instead"
                );
                return Err(Unserved::Invalid(what));
            }
            // Remove the learner first, because openraft would keep the old address.
            self.change(permit, ChangeMembers::RemoveNodes([id].into()))
                .await?;
        }
        if known.is_some() || members.get_node(&id).is_none() {
            // The removal of an earlier member with this ID must be committed first.
            self.await_committed_membership().await?;
            let readmitted = self.net.readmit(&id).await;
            readmitted.map_err(|error| Unserved::Failed(error.to_string()))?;
        }
        let learner = ChangeMembers::AddNodes([(id, BasicNode { addr })].into());
        self.change(permit, learner).await
    }

    async fn await_committed_membership(&self) -> Result<(), Unserved> {
        let entry = *self.monitor.server().membership_config.log_id();
        let applied = self.monitor.until_data(|it| it.last_applied >= entry);
        Term::current(&self.monitor).wait(applied).await?;
        self.check_leading()
    }

    async fn set_address(
        &self,
        permit: &Permit,
        id: u64,
        addr: String,
        timeout: Duration,
    ) -> Result<(), Unserved> {
        let members = self.members();
        if members.get_node(&id).is_none() {
            return Err(Unserved::Invalid(format!("node {id} is not a member")));
        }
        let mut others = members.nodes().filter(|(other, _)| **other != id);
        if let Some((other, _)) = others.find(|(_, it)| it.addr == addr) {
            return Err(taken(&addr, *other, id));
        }
        let has_moved = self.check_destination(id, &addr, timeout).await?;
        // The new address takes effect before the change is committed, and it may be wrong. The
        // other voters must therefore form a majority without the node that moves.
        let is_unavailable = |voter| voter != self.id && (voter == id || !self.is_reachable(voter));
        self.check_majority(is_unavailable, timeout).await?;
        // The followers and their clients could no longer reach a leader that has yet to move. So its
        // successor must make the change.
        let is_unavailable = |voter| voter == id || !self.is_reachable(voter);
        if id == self.id && !has_moved && self.check_majority(is_unavailable, timeout).await.is_ok()
        {
            self.hand_over().await;
            self.check_leading()?;
            return Err(Unserved::NotLeader(None));
        }
        let change = ChangeMembers::SetNodes([(id, BasicNode { addr })].into());
        self.change(permit, change).await
    }

    /// Fails unless the available voters are a quorum.
    async fn check_majority(
        &self,
        is_unavailable: impl Fn(u64) -> bool + Copy,
        timeout: Duration,
    ) -> Result<(), Unserved> {
        for voters in self.members().get_joint_config() {
            if let Some(unavailable) = still_missing(voters, is_unavailable, timeout).await {
                return Err(Unserved::Invalid(format!(
                    "without {unavailable:?}, voters {voters:?} have no majority; bring the others back or add a voter, and try again (a store can also restart with `--readdress`)"
                )));
            }
        }
        Ok(())
    }

    async fn change_voters(
        &self,
        permit: &Permit,
        voters: BTreeSet<u64>,
        timeout: Duration,
    ) -> Result<(), Unserved> {
        let members = self.members();
        if let Some(id) = voters.iter().find(|id| members.get_node(id).is_none()) {
            let what = format!("node {id} is not a member; add it as a learner first");
            return Err(Unserved::Invalid(what));
        }
        if let Some(silent) = self.silent_majority(&voters, timeout).await {
            return Err(Unserved::Invalid(format!(
                "nodes {silent:?} are unreachable, and the rest are not a majority of {voters:?}"
            )));
        }
        self.check_caught_up(&voters, timeout).await?;
        self.change(permit, ChangeMembers::ReplaceAllVoters(voters))
            .await
    }

    /// Refuses to promote a learner that has rejoined the cluster and has not caught up enough to
    /// vote.
    async fn check_caught_up(
        &self,
        voters: &BTreeSet<u64>,
        timeout: Duration,
    ) -> Result<(), Unserved> {
        let members = self.members();
        for id in members
            .non_write_voter_ids()
            .filter(|id| voters.contains(id))
        {
            let is_behind = |id| !self.net.may_promote(&id);
            if still_missing(&[id].into(), is_behind, timeout)
                .await
                .is_some()
            {
                let what = format!("node {id} has rejoined the cluster and has not caught up yet");
                return Err(Unserved::Invalid(what));
            }
        }
        Ok(())
    }

    async fn remove_learner(&self, permit: &Permit, id: u64) -> Result<(), Unserved> {
        if self.members().voter_ids().any(|voter| voter == id) {
            let what = format!("node {id} is a voter; remove it with a membership change");
            return Err(Unserved::Invalid(what));
        }
        self.change(permit, ChangeMembers::RemoveNodes([id].into()))
            .await
    }

    /// Commits one change in a separate task, so that it completes even if the request is
    /// cancelled. A change of voters may take two entries, and openraft proposes the second from the
    /// caller's future.
    async fn change(
        &self,
        permit: &Permit,
        change: ChangeMembers<u64, BasicNode>,
    ) -> Result<(), Unserved> {
        let (raft, mut is_partitioned) = (self.raft.clone(), self.is_partitioned.clone());
        let (permit, term) = (permit.clone(), Term::current(&self.monitor));
        // openraft accepts no change before that.
        term.wait(self.monitor.own_commit()).await?;
        let changing = tokio::spawn(async move {
            let _permit = permit;
            tokio::select! {
                changed = term.wait(raft.change_membership(change, false)) => {
                    changed?.map(drop).map_err(Unserved::of_change)
                }
                // The sender is dropped when the node stops. This task must then release its Raft
                // handle.
                _ = is_partitioned.wait_for(|_| false) => Err(Unserved::stopped()),
            }
        });
        changing.await.unwrap_or_else(|_| Err(Unserved::stopped()))
    }

    /// Returns the unreachable voters if the reachable ones do not form a majority. openraft would
    /// start a change to such voters anyway, and could then neither commit nor undo it.
    async fn silent_majority(&self, voters: &BTreeSet<u64>, timeout: Duration) -> Option<Vec<u64>> {
        let is_silent = |id: u64| id != self.id && !self.is_reachable(id);
        still_missing(voters, is_silent, timeout).await
    }
}

fn taken(addr: &str, other: u64, id: u64) -> Unserved {
    Unserved::Invalid(format!(
        "{addr} is the address of node {other}, not of node {id}"
    ))
}

/// Gives the nodes time to respond, and returns the unavailable voters if the rest still do not
/// form a majority.
async fn still_missing(
    voters: &BTreeSet<u64>,
    is_silent: impl Fn(u64) -> bool + Copy,
    timeout: Duration,
) -> Option<Vec<u64>> {
    let silent = || missing(voters, is_silent);
    let has_majority = async {
        while silent().is_some() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let _ = tokio::time::timeout(FIRST_RESPONSE_TIMEOUT.min(timeout / 2), has_majority).await;
    silent()
}

fn missing(voters: &BTreeSet<u64>, is_silent: impl Fn(u64) -> bool) -> Option<Vec<u64>> {
    let silent = voters.iter().copied().filter(|id| is_silent(*id));
    let silent: Vec<u64> = silent.collect();
    (!silent.is_empty() && silent.len() * 2 >= voters.len()).then_some(silent)
}

/// Returns the size limit that a membership change exceeds, if any. Every snapshot carries the
/// whole membership, so one that is too large must not enter the log.
fn exceeded_limit(members: &Members, nodes: usize) -> Option<String> {
    match members {
        Members::AddLearner { addr, .. } | Members::SetAddress { addr, .. }
            if addr.len() > ADDR_BYTES_MAX =>
        {
            Some(format!(
                "the member address has {} bytes; the limit is {ADDR_BYTES_MAX}",
                addr.len()
            ))
        }
        Members::AddLearner { .. } if nodes >= MEMBERS_MAX => Some(format!(
            "the cluster has {nodes} members; the limit is {MEMBERS_MAX}"
        )),
        Members::Change { voters } if voters.len() > MEMBERS_MAX => Some(format!(
            "the request lists {} voters; the limit is {MEMBERS_MAX}",
            voters.len()
        )),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If an address of several megabytes were committed, no node could apply it or restart.
    #[test]
    fn oversized_membership_change_is_refused() {
        let learner = |len: usize| Members::AddLearner {
            id: 9,
            addr: "x".repeat(len),
        };
        let voters = |count: u64| Members::Change {
            voters: (0..count).collect(),
        };
        for (members, nodes, is_allowed) in [
            (learner(ADDR_BYTES_MAX), MEMBERS_MAX - 1, true),
            (learner(ADDR_BYTES_MAX + 1), 3, false),
            (learner(14), MEMBERS_MAX, false),
            (voters(256), MEMBERS_MAX, true),
            (voters(257), MEMBERS_MAX, false),
        ] {
            assert_eq!(
                exceeded_limit(&members, nodes).is_none(),
                is_allowed,
                "{members:?} of {nodes}"
            );
        }
        // The largest membership, with two voter sets during a change, fits in a snapshot's
        // metadata.
        const { assert!(MEMBERS_MAX * (ADDR_BYTES_MAX + 64) < 1 << 20) };
    }

    #[test]
    fn unreachable_voters_are_reported_only_when_quorum_is_lost() {
        let silent = |voters: &[u64], silent: &[u64]| {
            missing(&voters.iter().copied().collect(), |id| silent.contains(&id))
        };
        assert_eq!(silent(&[1, 2], &[2]), Some(vec![2]));
        assert_eq!(silent(&[1, 2, 3], &[3, 4, 5]), None);
        assert_eq!(silent(&[1, 2, 3, 4], &[3, 4]), Some(vec![3, 4]));
        assert_eq!(silent(&[1], &[]), None);
        assert_eq!(silent(&[], &[]), None);
    }
}
