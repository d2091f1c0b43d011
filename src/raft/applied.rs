//! [`Applied`]: what openraft needs to know about a state.

use openraft::{BasicNode, LogId, Membership, SnapshotMeta, StoredMembership};
use serde::{Deserialize, Serialize};

/// The last entry and the last membership that a state includes. States and snapshots store it.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct Applied {
    /// The ID of the last entry.
    pub last: Option<LogId<u64>>,
    /// The last membership.
    pub members: StoredMembership<u64, BasicNode>,
}

impl Applied {
    /// Returns the index of the last entry, or 0.
    pub fn index(&self) -> u64 {
        self.last.map_or(0, |id| id.index)
    }

    /// Records the membership that the last entry holds.
    pub fn set_members(&mut self, members: Membership<u64, BasicNode>) {
        self.members = StoredMembership::new(self.last, members);
    }

    /// Returns openraft's metadata for a snapshot of the state.
    pub fn into_meta(self) -> SnapshotMeta<u64, BasicNode> {
        let term = self.last.map_or(0, |id| id.leader_id.term);
        SnapshotMeta {
            snapshot_id: format!("{term}-{}", self.index()),
            last_log_id: self.last,
            last_membership: self.members,
        }
    }
}
