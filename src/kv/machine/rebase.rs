//! Prepares a state to become the first snapshot of a new cluster.

use std::collections::BTreeMap;

use aqueduct_raft::internal::{Applied, StoredMembership};
use openraft::type_config::alias::EntryOf;

use super::{Current, KvStore, KvTypes, read_engine, write_engine};
use crate::disk::StoreError;
use crate::session::Sessions;
use crate::state::{Position, StateMachine};

impl KvStore {
    /// Returns the state after these entries, without changing the store.
    pub(crate) fn preview(
        &self,
        entries: Vec<EntryOf<KvTypes>>,
    ) -> Result<StateMachine, StoreError> {
        let mut copy = {
            let current = self.shared.current();
            Current::new(current.state.clone(), current.engine.clone())
        };
        for entry in entries {
            copy.apply(entry, &mut Vec::new());
        }
        copy.state.set_engine(write_engine(&copy.engine)?);
        Ok(copy.state)
    }
}

/// Returns the address of each member of the cluster that a state belongs to.
pub(crate) fn members_of(state: &StateMachine) -> Result<BTreeMap<u64, String>, StoreError> {
    let stored = read_engine(state.engine())?.members;
    Ok(stored
        .nodes()
        .map(|(id, node)| (*id, node.addr.clone()))
        .collect())
}

/// Makes the entry that set `members` the state's last applied one.
///
/// This ends all sessions, so that their clients learn that the history has changed.
pub(crate) fn rebase(
    state: &mut StateMachine,
    members: StoredMembership,
) -> Result<(), StoreError> {
    let last = *members.log_id();
    let (term, index) = last.map_or((0, 0), |id| (id.leader_id.term, id.index));
    state.skip(Position { index, term });
    state.set_engine(write_engine(&Applied { last, members })?);
    *state.parts_mut().1 = Sessions::default();
    Ok(())
}
