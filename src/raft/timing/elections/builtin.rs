//! [`BuiltinElectionsOff`], which stops openraft's own election timer.

use std::sync::{Arc, Mutex, PoisonError};

use openraft::Raft;
use openraft::storage::RaftStateMachine;

use crate::types::StandardTypes;

/// Disables openraft's own elections until all such guards of a Raft are dropped.
pub(crate) struct BuiltinElectionsOff<C: StandardTypes, SM: RaftStateMachine<C>>(Raft<C, SM>);

/// The number of guards of one Raft.
#[derive(Clone, Default)]
struct Guards(Arc<Mutex<usize>>);

impl<C: StandardTypes, SM: RaftStateMachine<C>> BuiltinElectionsOff<C, SM> {
    pub(crate) fn new(raft: &Raft<C, SM>) -> Self {
        let guard = BuiltinElectionsOff(raft.clone());
        guard.count(|guards| guards + 1);
        guard
    }

    fn count(&self, change: fn(usize) -> usize) {
        let Guards(guards) = self.0.extension();
        let mut guards = guards.lock().unwrap_or_else(PoisonError::into_inner);
        *guards = change(*guards);
        let is_on = *guards == 0 && self.0.config().enable_elect;
        self.0.runtime_config().elect(is_on);
    }
}

impl<C: StandardTypes, SM: RaftStateMachine<C>> Drop for BuiltinElectionsOff<C, SM> {
    fn drop(&mut self) {
        self.count(|guards| guards - 1);
    }
}
