//! [`Problem`]: what keeps a node from replicating.

use super::{BasicTypes, LocalNode};
use crate::timing::latency::HUNG_AFTER;

/// Why a member, which may be this node, gets no entries.
#[derive(Clone, Debug)]
pub struct Problem {
    /// The member's ID.
    pub id: u64,
    /// Whether the member is running, but its data contradicts the cluster's records.
    pub is_refused: bool,
    /// The cause. It may contain text from the member.
    pub text: String,
}

impl<C: BasicTypes> LocalNode<C> {
    /// Returns the current problems. A follower that has a leader and a stopped node contact no other
    /// node, so they report only their own.
    pub fn problems(&self) -> Vec<Problem> {
        let is_following = self.reachable_leader().is_some_and(|it| it.id != self.id);
        let mut problems = match is_following || self.has_stopped() {
            true => Vec::new(),
            false => self.peer_problems(),
        };
        let removed = self
            .was_removed()
            .then(|| "it was removed from the cluster".to_owned());
        let (id, is_refused) = (self.id, false);
        let own = (removed.or(self.disk_problem())).or(self.net.snapshot_problem());
        problems.extend(own.map(|text| Problem {
            id,
            is_refused,
            text,
        }));
        problems
    }

    /// Returns a description if this node's disk hangs.
    pub fn disk_problem(&self) -> Option<String> {
        let wait = self.log.disk_wait();
        (wait >= HUNG_AFTER).then(|| "its disk does not answer".to_owned())
    }

    fn peer_problems(&self) -> Vec<Problem> {
        let problem = |id: u64, otherwise: Option<&str>| {
            let health = self.net.peer_health(&id).unwrap_or_default();
            let (is_refused, text) = (health.is_refused, health.problem);
            let text = text.or(otherwise.map(str::to_owned))?;
            Some(Problem {
                id,
                is_refused,
                text,
            })
        };
        let (members, awaited) = (self.members(), self.net.awaited());
        let members = members.nodes().filter_map(|(id, _)| problem(*id, None));
        let awaited = awaited
            .into_iter()
            .filter_map(|id| problem(id, Some("it has not answered")));
        members.chain(awaited).collect()
    }
}
