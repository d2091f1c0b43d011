//! [`RecentEntries`]: lets the network layer read entries before openraft hands them over.

use std::sync::{Arc, Mutex};

use openraft::RaftTypeConfig;

use super::seal::unseal;
use super::{RedbLog, State, lock, next};

/// A reader of a log's cached entries, which does not keep its file open.
pub(crate) struct RecentEntries<C: RaftTypeConfig>(Arc<Mutex<State<C>>>);

impl<C: RaftTypeConfig> RecentEntries<C> {
    pub(crate) fn of(log: &RedbLog<C>) -> Self {
        RecentEntries(log.shared.state.clone())
    }

    /// Waits until the log reaches this index.
    pub(crate) async fn wait_for(&self, index: u64) {
        let mut appended = lock(&self.0).appended.subscribe();
        while next(&lock(&self.0).contents.last) <= index {
            // The channel cannot close, because `self` holds the sender.
            let _ = appended.changed().await;
        }
    }

    /// Returns the entry at `first`, and as many later ones as fit in `bytes_max`. Returns `None` if
    /// it is not cached, or if one is damaged, which openraft's own read will report.
    pub(crate) fn read(&self, first: u64, bytes_max: usize) -> Option<Vec<C::Entry>> {
        let mut bytes = 0;
        let state = lock(&self.0);
        let cached = state.contents.tail.range(first..u64::MAX);
        let sealed = Vec::from_iter(cached.take_while(|(index, entry)| {
            bytes += entry.len();
            *index == first || bytes <= bytes_max
        }));
        drop(state);
        sealed.first().filter(|(index, _)| *index == first)?;
        sealed.iter().map(|(_, it)| unseal(it).ok()).collect()
    }
}
