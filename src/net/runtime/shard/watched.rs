//! Reads the totals and the connections of a shard, without keeping it alive.

use std::sync::{Arc, Weak};

use super::{Backlog, Shard};
use crate::runtime::totals::{Direction, History, Totals};

#[derive(Clone, Debug)]
pub(crate) struct Watched {
    shard: Weak<Shard>,
    history: History,
}

impl Watched {
    pub(crate) fn new(shard: &Arc<Shard>) -> Self {
        Watched {
            shard: Arc::downgrade(shard),
            history: shard.lock().history.clone(),
        }
    }

    pub(crate) fn is_gone(&self) -> bool {
        self.shard.strong_count() == 0
    }

    /// Returns the shard, unless it is gone or belongs to the parent of a fork.
    pub(crate) fn shard(&self) -> Option<Arc<Shard>> {
        self.shard.upgrade().filter(|it| !it.is_inherited())
    }

    /// Adds the shard's part to `totals`. Returns its accept queue, which other shards may share.
    pub(crate) fn add_to(
        &self,
        totals: &mut Totals,
        directions: &[Direction],
    ) -> Option<Arc<Backlog>> {
        let Some(shard) = self.shard() else {
            if self.is_gone() {
                self.history.add_to(totals, directions);
            }
            return None;
        };
        // A connection moves to the history under this lock, so it counts exactly once.
        let state = shard.lock();
        self.history.add_to(totals, directions);
        let (open, backlog) = (state.connections.clone(), state.backlog.clone());
        let budget = state.endpoint.budget();
        totals.memory += budget.held();
        totals.memory_budget = totals.memory_budget.saturating_add(budget.limit());
        drop(state);
        for conn in open.into_iter().flatten() {
            if directions.contains(&conn.direction) {
                totals.add_open(&conn.info());
            }
        }
        backlog
    }
}
