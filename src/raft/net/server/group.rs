//! [`Group`]: one Raft group, and the checks that its requests must pass.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use aqueduct_rpc::msg::Hello;
use openraft::type_config::alias::LogIdOf;
use openraft::vote::RaftCommittedLeaderId;
use openraft::{LogId, LogIdOptionExt};
use tokio::task::JoinSet;

use super::follower::Follower;
use crate::admission::identify::Identifier;
use crate::admission::refusal::RefusalCause;
use crate::monitor::{Monitor, read_state};
use crate::timing::elections::BuiltinElectionsOff;
use crate::types::{NetTypes, RaftOf};
use crate::wire::{Fault, FaultKind};

/// After this time, an append goes to Raft without its predecessor, which may never arrive.
const PREDECESSOR_WAIT: Duration = Duration::from_secs(2);

/// The object that compares a group's records of data directories with peers (IDENTIFY), and the
/// background task that lives as long as the group is served.
pub(crate) type Protection = (Arc<Identifier>, JoinSet<()>);

pub(super) struct Group<C: NetTypes> {
    pub(super) raft: RaftOf<C>,
    pub(super) follower: Arc<Follower>,
    pub(super) monitor: Monitor<C>,
    protection: Option<Protection>,
    /// It is `Some` while this node catches up after its readmission.
    elections_off: Mutex<Option<BuiltinElectionsOff<C, C::Machine>>>,
}

impl<C: NetTypes> Group<C> {
    pub(super) fn new(
        raft: RaftOf<C>,
        protection: Option<Protection>,
        follower: Arc<Follower>,
    ) -> Arc<Self> {
        let group = Group {
            monitor: Monitor::of(&raft),
            raft,
            follower,
            protection,
            elections_off: Mutex::default(),
        };
        group.update_elections();
        Arc::new(group)
    }

    /// Keeps openraft's own timer off while this node catches up. Call it before Raft gets entries or
    /// a snapshot, because the only voter of a membership elects itself at once.
    pub(super) fn update_elections(&self) {
        let mut off = (self.elections_off.lock()).unwrap_or_else(PoisonError::into_inner);
        match self.check_may_vote() {
            Ok(()) => *off = None,
            Err(_) => _ = off.get_or_insert_with(|| BuiltinElectionsOff::new(&self.raft)),
        }
    }

    pub(super) fn identifier(&self) -> Option<&Identifier> {
        self.protection
            .as_ref()
            .map(|(identifier, _)| &**identifier)
    }

    pub(super) fn applied_index(&self) -> Option<u64> {
        self.monitor.data().last_applied.as_ref().map(|id| id.index)
    }

    /// Restores the order of appends that a leader has sent ahead, whose handlers run concurrently.
    pub(super) async fn wait_for_predecessor(&self, prev: &Option<LogIdOf<C>>) {
        let is_next = self.monitor.until_data(|it| it.last_log >= *prev);
        let _ = tokio::time::timeout(PREDECESSOR_WAIT, is_next).await;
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
            Some(identifier) if !identifier.gate.may_vote() => Err(catching_up()),
            _ => Ok(()),
        }
    }

    /// While this node catches up, fails for a leader that has not committed its removal. Such a
    /// leader has been deposed, but this node has forgotten that, and would complete its quorum.
    pub(super) fn check_knows_removal(&self, commit: &Option<LogIdOf<C>>) -> Result<(), Fault> {
        let needed = self
            .identifier()
            .and_then(|it| it.gate.read(|identity| identity.ledger.catches_up_to()));
        match needed {
            Some(needed) if commit.next_index() < needed => Err(catching_up()),
            _ => Ok(()),
        }
    }

    /// Fails if the leader's log lacks the entry that this node applied last, judging by the log
    /// IDs `ids` that the leader sent. That happens only after other nodes have lost data.
    pub(super) async fn check_history(
        &self,
        peer: &Hello,
        vote: &C::Vote,
        ids: &[Option<LogIdOf<C>>],
    ) -> Result<(), Fault> {
        let applied = self.monitor.data().last_applied.clone();
        let is_diverged =
            applied.is_some_and(|applied| ids.iter().flatten().any(|id| excludes(id, &applied)));
        if !is_diverged {
            return Ok(());
        }
        // A deposed leader's log may legitimately differ, and openraft rejects its request.
        let ours = read_state(&self.raft, |state| state.vote_ref().clone()).await;
        if !ours.is_ok_and(|ours| *vote >= ours) {
            return Ok(());
        }
        if let Some(identifier) = self.identifier() {
            identifier.gate.stop(RefusalCause::Diverged, &peer.node);
        }
        Err(Fault::new(FaultKind::Fatal, RefusalCause::Diverged))
    }
}

fn catching_up() -> Fault {
    Fault::new(FaultKind::CatchingUp, "this node is catching up")
}

/// Returns whether no log can contain both entries, given that terms never decrease along a log.
fn excludes<L: RaftCommittedLeaderId>(a: &LogId<L>, b: &LogId<L>) -> bool {
    (a.index <= b.index && a.leader_id > b.leader_id)
        || (a.index >= b.index && a.leader_id < b.leader_id)
}
