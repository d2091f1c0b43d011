//! Changes of the members: only what the cluster survives gets into the log.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::{BasicNode, ChangeMembers};
use tokio::sync::OwnedSemaphorePermit;

use super::KvService;
use super::reads::stopped;
use crate::proposer::write_failed;
use crate::protocol::{Members, Outcome};
use crate::purge::answers;

/// Bytes of a member's address, at most: a name has up to 253 (RFC 1035 s2.3.4), and a port follows.
const ADDR_BYTES_MAX: usize = 260;
/// Members, learners included.
const MEMBERS_MAX: usize = 256;
/// A node that was just added has so long to answer for the first time.
const GREETING: Duration = Duration::from_secs(2);
/// How often to look whether it has.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// The right to change the members. One request at a time has it, so that what it has checked still holds when it proposes.
type Permit = Arc<OwnedSemaphorePermit>;

impl KvService {
    pub(super) async fn change_members(&self, members: Members, patience: Duration) -> Outcome<()> {
        if let Some(refused) = self.refuse() {
            return refused;
        }
        let Ok(permit) = self.changes.clone().try_acquire_owned().map(Arc::new) else {
            return Outcome::Failed("another membership change is in progress".to_owned());
        };
        if self.node.members().get_node(&self.node.id).is_none() {
            // It has left, and leads a moment longer: openraft takes no change from it.
            return Outcome::NotLeader(None);
        }
        if let Some(excess) = excess(&members, self.node.members().nodes().count()) {
            return Outcome::Invalid(excess);
        }
        let changed = match members {
            Members::AddLearner { id, addr } => self.add_learner(&permit, id, addr).await,
            Members::Change { voters } => {
                let voters = voters.into_iter().collect();
                self.change_voters(&permit, voters, patience).await
            }
            Members::RemoveLearner { id } => self.remove_learner(&permit, id).await,
            Members::SetAddress { id, addr } => self.set_address(&permit, id, addr, patience).await,
        };
        changed.map_or_else(|failed| failed, Outcome::Done)
    }

    async fn add_learner(&self, permit: &Permit, id: u64, addr: String) -> Result<(), Outcome<()>> {
        let members = self.node.members();
        // A refused learner starts over too.
        let is_refused = self
            .node
            .net
            .peer_health(&id)
            .is_some_and(|it| it.is_refused);
        let known = members
            .get_node(&id)
            .filter(|known| known.addr != addr || is_refused);
        if let Some(BasicNode { addr }) = known {
            if members.voter_ids().any(|voter| voter == id) {
                let what = format!(
                    "node {id} is a voter at {addr}; change its address or replace it instead"
                );
                return Err(Outcome::Invalid(what));
            }
            // openraft would keep the old address.
            self.change(permit, ChangeMembers::RemoveNodes([id].into()))
                .await?;
        }
        if known.is_some() || members.get_node(&id).is_none() {
            // The removal of an earlier member with this ID must be committed first.
            self.await_committed_membership().await?;
            let readmitted = self.node.net.readmit(&id).await;
            readmitted.map_err(|error| Outcome::Failed(error.to_string()))?;
        }
        let learner = ChangeMembers::AddNodes([(id, BasicNode { addr })].into());
        self.change(permit, learner).await
    }

    async fn await_committed_membership(&self) -> Result<(), Outcome<()>> {
        let entry = *self
            .node
            .raft
            .server_metrics()
            .borrow()
            .membership_config
            .log_id();
        self.node
            .store
            .wait_applied(entry.map_or(0, |id| id.index))
            .await;
        self.refuse().map_or(Ok(()), Err)
    }

    async fn set_address(
        &self,
        permit: &Permit,
        id: u64,
        addr: String,
        timeout: Duration,
    ) -> Result<(), Outcome<()>> {
        let (node, members) = (&self.node, self.node.members());
        if members.get_node(&id).is_none() {
            return Err(Outcome::Invalid(format!("node {id} is not a member")));
        }
        if let Some((other, _)) = members
            .nodes()
            .find(|(other, it)| **other != id && it.addr == addr)
        {
            return Err(Outcome::Invalid(format!(
                "{addr} is the address of node {other}"
            )));
        }
        // The new address applies before it is committed, and it may be wrong.
        for voters in members.get_joint_config() {
            let is_away = |voter| voter != node.id && (voter == id || !answers(node, voter));
            if let Some(away) = still_missing(voters, is_away, timeout).await {
                return Err(Outcome::Invalid(format!(
                    "without {away:?}, voters {voters:?} have no majority; restart the nodes with their new addresses instead"
                )));
            }
        }
        self.change(
            permit,
            ChangeMembers::SetNodes([(id, BasicNode { addr })].into()),
        )
        .await
    }

    async fn change_voters(
        &self,
        permit: &Permit,
        voters: BTreeSet<u64>,
        patience: Duration,
    ) -> Result<(), Outcome<()>> {
        if let Some(silent) = self.silent_majority(&voters, patience).await {
            return Err(Outcome::Invalid(format!(
                "nodes {silent:?} are unreachable, and the rest are not a majority of {voters:?}"
            )));
        }
        self.check_caught_up(&voters, patience).await?;
        if !voters.contains(&self.node.id) {
            self.check_unfinished(&voters)?;
            self.check_leaving(patience).await?;
        }
        self.change(permit, ChangeMembers::ReplaceAllVoters(voters))
            .await
    }

    /// Refuses to promote a readmitted learner that could not vote yet.
    async fn check_caught_up(
        &self,
        voters: &BTreeSet<u64>,
        timeout: Duration,
    ) -> Result<(), Outcome<()>> {
        let members = self.node.members();
        for id in members.learner_ids().filter(|id| voters.contains(id)) {
            let is_behind = |id| !self.node.net.may_promote(&id);
            if still_missing(&[id].into(), is_behind, timeout)
                .await
                .is_some()
            {
                let what = format!("node {id} has rejoined the cluster and has not caught up yet");
                return Err(Outcome::Invalid(what));
            }
        }
        Ok(())
    }

    /// Refuses to go on from an unfinished change that leaves this leader out, to other voters without it: it would be no member after the
    /// first entry, and could not propose the second.
    fn check_unfinished(&self, voters: &BTreeSet<u64>) -> Result<(), Outcome<()>> {
        match self.node.members().get_joint_config().as_slice() {
            [_, next] if next != voters && !next.contains(&self.node.id) => {
                let what =
                    format!("the membership change to {next:?} is not finished; repeat it first");
                Err(Outcome::Invalid(what))
            }
            _ => Ok(()),
        }
    }

    /// Refuses unless the others can elect without this leader. It may end when it alone has the entry that leaves it out: then openraft
    /// does not let it stand any more, nor vote for those who lack that entry (Ongaro's thesis, section 4.2.2).
    async fn check_leaving(&self, patience: Duration) -> Result<(), Outcome<()>> {
        let (node, id) = (&self.node, self.node.id);
        for voters in node.members().get_joint_config() {
            let is_away = |voter| voter == id || !answers(node, voter);
            if let Some(away) = still_missing(voters, is_away, patience).await {
                return Err(Outcome::Invalid(format!(
                    "cannot remove leader {id}: without {away:?}, voters {voters:?} have no majority to elect another; first add voters or remove unreachable ones"
                )));
            }
        }
        Ok(())
    }

    async fn remove_learner(&self, permit: &Permit, id: u64) -> Result<(), Outcome<()>> {
        if self.node.members().voter_ids().any(|voter| voter == id) {
            let what = format!("node {id} is a voter; remove it with a membership change");
            return Err(Outcome::Invalid(what));
        }
        self.change(permit, ChangeMembers::RemoveNodes([id].into()))
            .await
    }

    /// Has one change agreed on, also if nobody waits for it any more: one of voters is two entries, and openraft has its caller's future
    /// propose the second.
    async fn change(
        &self,
        permit: &Permit,
        change: ChangeMembers<u64, BasicNode>,
    ) -> Result<(), Outcome<()>> {
        let (raft, mut hearing) = (self.node.raft.clone(), self.node.is_cut_off.clone());
        let permit = permit.clone();
        let changing = tokio::spawn(async move {
            let _permit = permit;
            tokio::select! {
                changed = raft.change_membership(change, false) => {
                    changed.map(drop).map_err(|error| write_failed(&error))
                }
                // Its sender ends with the node, whose Raft this task must not keep.
                _ = hearing.wait_for(|_| false) => Err(stopped()),
            }
        });
        changing.await.unwrap_or_else(|_| Err(stopped()))
    }

    /// Those voters that are silent, if there is no majority without them. openraft would begin the change all the same, and it could
    /// neither be agreed on nor taken back.
    async fn silent_majority(
        &self,
        voters: &BTreeSet<u64>,
        patience: Duration,
    ) -> Option<Vec<u64>> {
        let (node, members) = (&self.node, self.node.members());
        // Who is no member is openraft's to refuse.
        let is_silent =
            |id: u64| id != node.id && members.get_node(&id).is_some() && !answers(node, id);
        still_missing(voters, is_silent, patience).await
    }
}

/// Who is [`missing`] after a time to answer in.
async fn still_missing(
    voters: &BTreeSet<u64>,
    is_silent: impl Fn(u64) -> bool + Copy,
    patience: Duration,
) -> Option<Vec<u64>> {
    let silent = || missing(voters, is_silent);
    let all_is_well = async {
        while silent().is_some() {
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    };
    let _ = tokio::time::timeout(GREETING.min(patience / 2), all_is_well).await;
    silent()
}

fn missing(voters: &BTreeSet<u64>, is_silent: impl Fn(u64) -> bool) -> Option<Vec<u64>> {
    let silent = voters.iter().copied().filter(|id| is_silent(*id));
    let silent: Vec<u64> = silent.collect();
    (!silent.is_empty() && silent.len() * 2 >= voters.len()).then_some(silent)
}

/// What is too much about a change of members. Every node applies it, and every snapshot carries them all: what is too
/// large for that must not get into the log.
fn excess(members: &Members, nodes: usize) -> Option<String> {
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

    /// An address of megabytes was agreed on, and then no node could apply it, nor start again.
    #[test]
    fn a_change_of_members_that_no_snapshot_could_carry_is_refused() {
        let learner = |len: usize| Members::AddLearner {
            id: 9,
            addr: "x".repeat(len),
        };
        let voters = |count: u64| Members::Change {
            voters: (0..count).collect(),
        };
        for (members, nodes, is_fine) in [
            (learner(ADDR_BYTES_MAX), MEMBERS_MAX - 1, true),
            (learner(ADDR_BYTES_MAX + 1), 3, false),
            (learner(14), MEMBERS_MAX, false),
            (voters(256), MEMBERS_MAX, true),
            (voters(257), MEMBERS_MAX, false),
        ] {
            assert_eq!(
                excess(&members, nodes).is_none(),
                is_fine,
                "{members:?} of {nodes}"
            );
        }
        // With all of them in a joint configuration, twice.
        const { assert!(MEMBERS_MAX * (ADDR_BYTES_MAX + 64) < 1 << 20) };
    }

    #[test]
    fn voters_are_silent_that_leave_no_majority() {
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
