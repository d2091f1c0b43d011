//! [`Group`]: one Raft group, and the checks that its requests must pass.

use std::sync::Arc;

use aqueduct_rpc::msg::Hello;
use openraft::metrics::RaftDataMetrics;
use openraft::{LogId, NodeId, Raft, RaftTypeConfig, Vote};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::ahead::EarlyAppends;
use super::follower::Follower;
use crate::identify::Identifier;
use crate::refusal::RefusalCause;
use crate::wire::{Fault, FaultKind};

/// The object that compares a group's records of data directories with peers (IDENTIFY), and the
/// background task that lives as long as the group is served.
pub(crate) type Protection = (Arc<Identifier>, JoinSet<()>);

pub(super) struct Group<C: RaftTypeConfig> {
    pub(super) raft: Arc<Raft<C>>,
    pub(super) early: EarlyAppends<C>,
    pub(super) follower: Arc<Follower>,
    data: watch::Receiver<RaftDataMetrics<C::NodeId>>,
    protection: Option<Protection>,
}

impl<C: RaftTypeConfig> Group<C> {
    pub(super) fn new(
        raft: Arc<Raft<C>>,
        protection: Option<Protection>,
        follower: Arc<Follower>,
    ) -> Arc<Self> {
        Arc::new(Group {
            data: raft.data_metrics(),
            raft,
            early: EarlyAppends::new(),
            follower,
            protection,
        })
    }

    pub(super) fn identifier(&self) -> Option<&Identifier> {
        self.protection
            .as_ref()
            .map(|(identifier, _)| &**identifier)
    }

    pub(super) fn applied_index(&self) -> Option<u64> {
        self.data.borrow().last_applied.as_ref().map(|id| id.index)
    }

    pub(super) fn check_admitted(&self, peer: &Hello) -> Result<(), Fault> {
        match self.identifier() {
            Some(identifier) if !identifier.gate.admits(peer) => Err(Fault::new(
                FaultKind::NotAdmitted,
                "IDENTIFY must come first",
            )),
            _ => Ok(()),
        }
    }

    pub(super) fn check_may_vote(&self) -> Result<(), Fault> {
        match self.identifier() {
            Some(identifier) if !identifier.gate.may_vote() => Err(Fault::new(
                FaultKind::CatchingUp,
                "this node is catching up",
            )),
            _ => Ok(()),
        }
    }

    /// Fails if the leader's log lacks the entry that this node applied last, judging by the log
    /// IDs `ids` that the leader sent. That happens only after other nodes have lost data.
    pub(super) async fn check_history(
        &self,
        peer: &Hello,
        vote: &Vote<C::NodeId>,
        ids: [Option<&LogId<C::NodeId>>; 4],
    ) -> Result<(), Fault> {
        let applied = self.data.borrow().last_applied.clone();
        let is_diverged = applied
            .is_some_and(|applied| ids.into_iter().flatten().any(|id| excludes(id, &applied)));
        if !is_diverged {
            return Ok(());
        }
        // A deposed leader's log may legitimately differ, and openraft rejects its request.
        let ours = self
            .raft
            .with_raft_state(|state| state.vote_ref().clone())
            .await;
        if !ours.is_ok_and(|ours| *vote >= ours) {
            return Ok(());
        }
        if let Some(identifier) = self.identifier() {
            identifier.gate.stop(RefusalCause::Diverged, &peer.node);
        }
        Err(Fault::new(FaultKind::Fatal, RefusalCause::Diverged))
    }
}

/// Returns whether no log can contain both entries, given that terms never decrease along a log.
fn excludes<N: NodeId>(a: &LogId<N>, b: &LogId<N>) -> bool {
    (a.index <= b.index && a.leader_id > b.leader_id)
        || (a.index >= b.index && a.leader_id < b.leader_id)
}
