//! What a log records of its cluster and its directory.

use std::io;

use super::RedbLog;
use crate::admission::gate::{random_id, unix_millis};
use crate::admission::history::History;
use crate::admission::ledger::{Ledger, Predecessor};
use crate::types::StandardTypes;

impl<C: StandardTypes> RedbLog<C> {
    /// Returns the cluster's founding ID, as stored when the log was opened. The founding ID is a
    /// random number that distinguishes separately created clusters. A cluster's first leader
    /// chooses it.
    ///
    /// If this log's cluster has not had a leader yet, returns the founding ID of the cluster that
    /// it [supersedes](RedbLog::supersede).
    pub fn founding_id(&self) -> Option<u128> {
        let ledger = self.weak_handle().as_opened().0?;
        ledger.founding_id().or_else(|| ledger.predecessor?.id)
    }

    /// Returns the ID of the data directory, as stored when the log was opened.
    #[doc(hidden)]
    pub fn directory_id(&self) -> Option<u128> {
        Some(self.weak_handle().as_opened().0?.history.directory)
    }

    /// Marks a new log as belonging to a new cluster that replaces an old one. `founding_id` is the
    /// random ID that identifies the old cluster.
    ///
    /// Use this method when restoring a backup, and reopen the log before starting Raft. A node of
    /// the old cluster stops when it meets a node of the new cluster.
    ///
    /// # Errors
    /// If the log cannot be written.
    ///
    /// # Cancel safety
    /// A write that has started still completes.
    pub async fn supersede(&self, founding_id: Option<u128>) -> io::Result<()> {
        let mut ledger = Ledger::new(History::new(random_id()?, 0));
        ledger.predecessor = Some(Predecessor {
            id: founding_id,
            at: unix_millis(),
        });
        self.weak_handle()
            .save(&ledger)
            .await
            .map_err(io::Error::other)
    }
}
