//! [`Map`]: the state of a `RaftNode` or a chain, which a test can make differ between nodes.

use std::cell::Cell;
use std::collections::BTreeMap;

use aqueduct_raft::StateMachine;
use serde::{Deserialize, Serialize};

/// A read of this key returns the noise.
pub(super) const NOISE: &str = "noise";

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Map {
    values: BTreeMap<String, u64>,
    /// Stands for what a faulty `apply` has left in this node's state.
    noise: Cell<u64>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Query {
    Get(String),
    SetNoise(u64),
}

impl Query {
    pub(super) fn get(key: &str) -> Self {
        Query::Get(key.to_owned())
    }
}

impl StateMachine for Map {
    const NAME: &str = "map";
    type Command = (String, u64);
    type Response = ();
    type Query = Query;
    type Answer = Option<u64>;

    fn apply(&mut self, _: u64, (key, value): (String, u64)) {
        self.values.insert(key, value);
    }

    fn query(&self, query: &Query) -> Option<u64> {
        match query {
            Query::Get(key) if key == NOISE => Some(self.noise.get()),
            Query::Get(key) => self.values.get(key).copied(),
            Query::SetNoise(noise) => Some(self.noise.replace(*noise)),
        }
    }
}
