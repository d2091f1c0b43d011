//! Where every shard has a thread of its own, nobody has to stand in for it.

use aqueduct_proto::time::Time;

#[derive(Debug)]
pub(super) struct StandIn;

impl StandIn {
    pub(super) fn new() -> Self {
        StandIn
    }

    pub(super) fn is_needed(&self) -> bool {
        false
    }

    pub(super) fn limit(&self, until: Option<Time>) -> Option<Time> {
        until
    }

    pub(super) fn serve(&self) {}
}
