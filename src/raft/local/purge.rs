//! Decides when to take a snapshot and how much of the log to purge, so that disk use follows the
//! size of the state.
//!
//! A follower that receives a snapshot needs all entries after it, however long the transfer takes.
//! If those entries were purged, the follower would need another snapshot at once. Entries that a
//! reachable follower lacks are therefore kept, up to a limit. An unreachable follower gets a
//! snapshot when it returns.

use std::time::Duration;

use openraft::{LogIdOptionExt, SnapshotPolicy};

use super::{BasicTypes, LocalNode};
use crate::local::replicated::Replicated;
use crate::types::leader_mode::LogId;

/// The most entries that are kept for a slow follower, as a multiple of the number of entries
/// between two snapshots.
const SNAPSHOTS_MAX: u64 = 64;
/// The most bytes of entries that are kept for a slow follower. A large state raises this limit,
/// because its snapshot takes longer to transfer.
const FOLLOWER_BYTES: u64 = 128 << 20;
/// The bytes of entries that are kept even though the snapshot covers them, so that a follower that
/// misses a few entries needs no snapshot.
const KEPT_BYTES: u64 = 4 << 20;
const INTERVAL: Duration = Duration::from_millis(100);

/// The fewest entries between two automatic snapshots, unless the entries are large.
const AUTOMATIC_ENTRIES: u64 = 10_000;

/// The amount of log between two snapshots.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotInterval {
    /// The number of entries. With 0, it is 10,000, or as many as have the size of the state.
    pub entries: u64,
    /// The bytes of entries, unless the state is larger.
    pub bytes: u64,
}

impl SnapshotInterval {
    /// Returns openraft's part of the rule, which is a fixed number of entries.
    pub(super) fn policy(self) -> SnapshotPolicy {
        match self.entries {
            0 => SnapshotPolicy::Never,
            _ => SnapshotPolicy::LogsSinceLast(self.usual_entries()),
        }
    }

    fn usual_entries(self) -> u64 {
        match self.entries {
            0 => AUTOMATIC_ENTRIES,
            // openraft adds a log index to this value, which must not overflow.
            entries => entries.min(u64::MAX / 2),
        }
    }

    /// Returns whether a log of this many entries and bytes is worth a snapshot. A snapshot costs as
    /// much as the state is large, so waiting for as many bytes keeps the cost per write constant.
    fn has_passed(self, entries: u64, bytes: u64, state_bytes: u64) -> bool {
        bytes > state_bytes && (entries >= self.usual_entries() || bytes > self.bytes)
    }
}

impl<C: BasicTypes> LocalNode<C> {
    /// Takes snapshots and purges the log until Raft stops.
    pub(super) async fn purge(self, store: C::Store, interval: SnapshotInterval) {
        let log = &self.log;
        // The largest size of the state since the last snapshot, in bytes.
        let mut peak = 0;
        // The state's peak size before the node started is unknown, so estimate it from the
        // snapshot's size.
        let mut inherited = store.files().current_bytes();
        let mut snapshot_before = self.monitor.data().snapshot;
        while !self.has_stopped() {
            tokio::time::sleep(INTERVAL).await;
            let data = self.monitor.data().clone();
            let state = store.state_bytes();
            if std::mem::replace(&mut snapshot_before, data.snapshot) != data.snapshot {
                (peak, inherited) = (store.files().current_bytes().min(peak), 0);
            }
            peak = peak.max(state);
            let newer = log.bytes_from(data.snapshot.next_index());
            let entries = index(data.last_applied).saturating_sub(index(data.snapshot));
            let is_due = interval.has_passed(entries, newer, state)
                || peak.max(inherited) > (2 * state).saturating_add(interval.bytes);
            if is_due && data.last_applied > data.snapshot {
                let _ = self.raft.trigger().snapshot().await;
            }
            let Some(snapshot) = data.snapshot else {
                continue;
            };
            let followers = data.replication.unwrap_or_default().into_iter();
            let followers = followers.filter(|(id, _)| *id != self.id && self.is_reachable(*id));
            let behind = followers.map(|(_, matched)| index(matched)).min();
            let by_bytes = [newer + KEPT_BYTES, FOLLOWER_BYTES.max(4 * state)];
            let by_bytes = by_bytes.map(|bytes| log.first_within(bytes).saturating_sub(1));
            let upto = upto(snapshot.index, interval.usual_entries(), behind, by_bytes);
            if let Some(upto) = upto.filter(|upto| *upto > index(data.purged)) {
                let _ = self.raft.trigger().purge_log(upto).await;
            }
        }
    }
}

fn index(id: Option<LogId>) -> u64 {
    id.map_or(0, |id| id.index)
}

/// Returns the index of the last entry to purge.
///
/// The parameter `usual` is the index up to which the log is normally purged. Purging stops earlier
/// at `behind`, the last index of the slowest reachable follower. Entries up to the index `least`
/// are purged even if that follower still needs them. The caller derives `usual` and `least` from
/// the byte limits.
fn upto(snapshot: u64, every: u64, behind: Option<u64>, [usual, least]: [u64; 2]) -> Option<u64> {
    let usual = usual.max(snapshot.saturating_sub(every));
    let least = least.max(snapshot.saturating_sub(every.saturating_mul(SNAPSHOTS_MAX)));
    let upto = usual
        .min(behind.unwrap_or(u64::MAX))
        .max(least)
        .min(snapshot);
    (upto > 0).then_some(upto)
}

#[cfg(test)]
mod tests {
    use super::{SnapshotInterval, SnapshotPolicy, upto};

    #[test]
    fn automatic_snapshot_waits_for_as_many_bytes_as_the_state_has() {
        let interval = |entries| SnapshotInterval {
            entries,
            bytes: 16 << 20,
        };
        for (entries, bytes, state, is_due) in [
            (9_999, 1 << 20, 100, false),
            (10_000, 1 << 20, 100, true),
            (10_000, 1 << 20, 50 << 20, false),
            (400_000, 49 << 20, 50 << 20, false),
            (400_000, 51 << 20, 50 << 20, true),
            (17, 17 << 20, 100, true),
            (17, 17 << 20, 50 << 20, false),
        ] {
            assert_eq!(interval(0).has_passed(entries, bytes, state), is_due);
        }
        assert_eq!(interval(0).policy(), SnapshotPolicy::Never);
        assert_eq!(
            interval(10_000).policy(),
            SnapshotPolicy::LogsSinceLast(10_000)
        );
        assert!(!interval(20_000).has_passed(19_999, 1 << 20, 100));
    }

    #[test]
    fn purge_keeps_entries_for_reachable_followers() {
        for (snapshot, behind, by_bytes, expected) in [
            (30_000, None, [0, 0], Some(20_000)),
            (30_000, Some(29_990), [0, 0], Some(20_000)),
            (30_000, Some(12_000), [0, 0], Some(12_000)),
            (30_000, Some(0), [0, 0], None),
            (900_000, Some(0), [0, 0], Some(260_000)),
            (5_000, None, [0, 0], None),
            (5_000, None, [4_900, 3_000], Some(4_900)),
            (5_000, Some(4_000), [4_900, 3_000], Some(4_000)),
            (5_000, Some(0), [4_900, 3_000], Some(3_000)),
            (5_000, Some(0), [4_900, 6_000], Some(5_000)),
        ] {
            assert_eq!(upto(snapshot, 10_000, behind, by_bytes), expected);
        }
    }
}
