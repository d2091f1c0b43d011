//! Raft tests: openraft's storage suite, disk faults, and clusters on loopback.
//!
//! `tests/README.md` defines the prefixes `r1_` to `r22_`. Randomized tests print their seed.

pub(crate) mod audit;
mod backups;
mod cluster;
mod conformance;
mod disk;
#[allow(
    dead_code,
    reason = "some items are used only by the simulated cluster in `kv/`"
)]
mod machine;
mod network;
mod node;
mod overload;
mod protection;
mod readmission;
mod replicated;
mod slow;
mod snapshots;
pub(crate) mod spelling;
mod stalled_disk;
mod store;
mod stored;
mod tcp;
mod trouble;
pub(crate) mod types;
mod upgrades;

use aqueduct_clusters::faulty_disk;

use crate::{block_on, identity};

openraft::declare_raft_types!(
    /// A command is a string, and its response is the number of strings applied so far.
    pub(crate) Types: D = String, R = u64, LeaderId = aqueduct_raft::internal::LeaderId
);

impl aqueduct_raft::NetTypes for Types {
    type Machine = machine::Machine;
}
