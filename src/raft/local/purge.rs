//! Decides when to take a snapshot and how much of the log to purge, so that disk use follows the
//! size of the state.
//!
//! A follower that receives a snapshot needs all entries after it, however long the transfer takes.
//! If those entries were purged, the follower would need another snapshot at once. Entries that a
//! reachable follower lacks are therefore kept, up to a limit. An unreachable follower gets a
//! snapshot when it returns.

use std::time::Duration;

use openraft::{LogId, LogIdOptionExt};

use super::{BasicTypes, LocalNode, LocalStore};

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

impl<C: BasicTypes> LocalNode<C> {
    /// Takes snapshots and purges the log until Raft stops. `every` is the number of entries after
    /// which openraft takes a snapshot by itself.
    pub(super) async fn purge(
        self,
        store: impl LocalStore<C>,
        every: u64,
        snapshot_after_bytes: u64,
    ) {
        let log = &self.log;
        let metrics = self.raft.data_metrics();
        // The largest size of the state since the last snapshot, in bytes.
        let mut peak = 0;
        // The state's peak size before the node started is unknown, so estimate it from the
        // snapshot's size.
        let mut inherited = store.snapshot_bytes();
        let mut snapshot_before = metrics.borrow().snapshot;
        while !self.has_stopped() {
            tokio::time::sleep(INTERVAL).await;
            let data = metrics.borrow().clone();
            let state = store.state_bytes();
            if std::mem::replace(&mut snapshot_before, data.snapshot) != data.snapshot {
                (peak, inherited) = (store.snapshot_bytes().min(peak), 0);
            }
            peak = peak.max(state);
            let newer = log.bytes_from(data.snapshot.next_index());
            // A snapshot's cost grows with the state, so a large state is snapshotted less often.
            let is_due = newer > snapshot_after_bytes.max(state)
                || peak.max(inherited) > (2 * state).saturating_add(snapshot_after_bytes);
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
            let upto = upto(snapshot.index, every, behind, by_bytes);
            if let Some(upto) = upto.filter(|upto| *upto > index(data.purged)) {
                let _ = self.raft.trigger().purge_log(upto).await;
            }
        }
    }
}

fn index(id: Option<LogId<u64>>) -> u64 {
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
    use super::upto;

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
