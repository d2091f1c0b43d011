//! Prepares a state to become the first snapshot of a new cluster.

use std::collections::{BTreeMap, BTreeSet};

use openraft::{BasicNode, CommittedLeaderId, Entry, LogId, Membership, StoredMembership};

use super::{Current, Engine, KvStore, KvTypes};
use crate::disk::StoreError;
use crate::session::Sessions;
use crate::state::{Position, StateMachine};

impl KvStore {
    /// Returns the state after these entries, without changing the store.
    pub(crate) fn preview(&self, entries: Vec<Entry<KvTypes>>) -> Result<StateMachine, StoreError> {
        let mut copy = {
            let current = self.shared.current();
            Current::new(current.state.clone(), current.engine.clone())
        };
        for entry in entries {
            copy.apply(entry, &mut Vec::new());
        }
        copy.state.set_engine(copy.engine.write()?);
        Ok(copy.state)
    }
}

/// Returns the address of each member of the cluster that a state belongs to.
pub(crate) fn members_of(state: &StateMachine) -> Result<BTreeMap<u64, String>, StoreError> {
    let stored = Engine::read(state.engine())?.membership;
    Ok(stored
        .nodes()
        .map(|(id, node)| (*id, node.addr.clone()))
        .collect())
}

/// Makes the log position `at` the state's last applied entry and sets new voters, as if `leader`
/// had written that entry.
///
/// This ends all sessions, so that their clients learn that the history has changed.
pub(crate) fn rebase(
    state: &mut StateMachine,
    at: Position,
    leader: u64,
    voters: &BTreeMap<u64, String>,
) -> Result<LogId<u64>, StoreError> {
    let id = LogId::new(CommittedLeaderId::new(at.term, leader), at.index);
    let nodes = voters
        .iter()
        .map(|(id, address)| (*id, BasicNode::new(address)));
    let ids: BTreeSet<_> = voters.keys().copied().collect();
    let membership = Membership::new(vec![ids], nodes.collect::<BTreeMap<_, _>>());
    let engine = Engine {
        last: Some(id),
        membership: StoredMembership::new(Some(id), membership),
    };
    state.skip(at);
    state.set_engine(engine.write()?);
    *state.parts_mut().1 = Sessions::default();
    Ok(id)
}
