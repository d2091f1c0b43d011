//! How much of the log a node lets go once there is a snapshot of it.
//!
//! openraft would keep a fixed number of entries. A follower that is sent a snapshot needs all that comes after it, however long it
//! travels: with less it needs the next snapshot at once, and the one after that. So nothing is purged that a follower lacks, as long as
//! it answers. One that does not answer gets a snapshot when it comes back.

use std::sync::Arc;
use std::time::Duration;

use openraft::LogId;

use super::shared::NodeShared;

/// Snapshots' worth of entries that are kept for followers that are behind, at most: whoever is slower than that for good holds up
/// nobody's disk.
const SNAPSHOTS_MAX: u64 = 64;
/// A follower of which nothing came for longer does not answer.
const SILENCE: Duration = Duration::from_secs(5);
/// openraft hears of a new snapshot within it.
const NEWS: Duration = Duration::from_secs(10);

/// Purges after each snapshot, for ever. One is built after `every` entries.
pub(super) async fn run(shared: Arc<NodeShared>, every: u64) {
    let mut snapshots = shared.store.built();
    while snapshots.changed().await.is_ok() {
        let built = *snapshots.borrow_and_update();
        let index = |id: Option<LogId<u64>>| id.map_or(0, |id| id.index);
        let wait = shared.raft.wait(Some(NEWS));
        let known = wait.metrics(|metrics| index(metrics.snapshot) >= built, "a snapshot");
        let Ok(metrics) = known.await else {
            continue;
        };
        let followers = metrics.replication.unwrap_or_default();
        let behind = followers
            .into_iter()
            .filter(|(id, _)| *id != shared.id && answers(&shared, *id))
            .map(|(_, matching)| index(matching))
            .min();
        if let Some(upto) = upto(built, every, behind) {
            // A node that has stopped purges nothing.
            let _ = shared.raft.trigger().purge_log(upto).await;
        }
    }
}

/// Whether anything came of a node lately.
pub(super) fn answers(shared: &NodeShared, id: u64) -> bool {
    let health = shared.net.peer_health(&id).unwrap_or_default();
    let heard = [health.control, health.log, health.snapshot].map(|class| class.since_heard);
    heard.into_iter().flatten().any(|since| since < SILENCE)
}

/// The last entry to go, if one does.
fn upto(snapshot: u64, every: u64, behind: Option<u64>) -> Option<u64> {
    let wanted = behind.map_or(snapshot, |behind| behind.min(snapshot));
    let least = snapshot.saturating_sub(every.saturating_mul(SNAPSHOTS_MAX));
    // Some are kept for those who miss a few.
    let upto = wanted.min(snapshot.saturating_sub(every)).max(least);
    (upto > 0).then_some(upto)
}

#[cfg(test)]
mod tests {
    use super::upto;

    #[test]
    fn nothing_goes_that_a_follower_lacks_who_answers() {
        assert_eq!(upto(30_000, 10_000, None), Some(20_000));
        assert_eq!(upto(30_000, 10_000, Some(29_990)), Some(20_000));
        assert_eq!(upto(30_000, 10_000, Some(12_000)), Some(12_000));
        assert_eq!(upto(30_000, 10_000, Some(0)), None, "its snapshot travels");
        assert_eq!(
            upto(900_000, 10_000, Some(0)),
            Some(260_000),
            "within reason"
        );
        assert_eq!(upto(5_000, 10_000, None), None);
    }
}
