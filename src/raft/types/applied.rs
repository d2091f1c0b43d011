//! [`Applied`]: what openraft needs to know about a state.

use openraft::SnapshotMeta;
use serde::{Deserialize, Serialize};

use crate::types::leader_mode::{CommittedLeaderId, LogId, Membership, StoredMembership};

/// The last entry and the last membership that a state includes. States and snapshots store it.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct Applied {
    /// The ID of the last entry.
    pub last: Option<LogId>,
    /// The last membership.
    pub members: StoredMembership,
}

impl Applied {
    /// Returns the index of the last entry, or 0.
    pub fn index(&self) -> u64 {
        self.last.map_or(0, |id| id.index)
    }

    /// Records the membership that the last entry holds.
    pub fn set_members(&mut self, members: Membership) {
        self.members = StoredMembership::new(self.last, members);
    }

    /// Returns openraft's metadata for a snapshot of the state.
    pub fn into_meta(self) -> SnapshotMeta<CommittedLeaderId, Membership> {
        SnapshotMeta {
            last_log_id: self.last,
            last_membership: self.members,
        }
    }
}
