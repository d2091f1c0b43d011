//! [`LogHandle`]: what admission and the network need from a node's log.

use std::panic::RefUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use crate::admission::history::LogPosition;
use crate::admission::ledger::Ledger;
use crate::admission::refusal::Refusal;
use crate::files::durable::DiskFailure;
use crate::timing::latency::Latency;

pub(crate) type Saved<T = ()> = Pin<Box<dyn Future<Output = Result<T, String>> + Send>>;

/// A handle to a log that does not keep its file open.
pub(crate) trait LogHandle: Send + Sync + RefUnwindSafe {
    /// Returns the stored ledger (this node's records of the cluster's data directories), and where
    /// the log ended when it was opened.
    fn as_opened(&self) -> (Option<Ledger>, LogPosition);
    /// Returns the committed position, and whether the log has an entry from an elected leader. The
    /// position may not be durable until a later call of `save` has completed.
    fn progress(&self) -> (LogPosition, bool);
    /// Returns about how many bytes the committed entries from `index` on take.
    fn committed_bytes_from(&self, index: u64) -> u64;
    /// Queues a durable write of the ledger behind all earlier writes.
    fn save(&self, ledger: &Ledger) -> Saved;
    /// Returns the refusal that was stored when the log was opened.
    fn refusal(&self) -> Option<Refusal>;
    /// Queues a durable write of a refusal behind all earlier writes.
    fn save_refusal(&self, refusal: &Refusal) -> Saved;
    /// Reports the duration of each durable commit from now on.
    fn report_commits(&self, latency: Arc<Latency>);
    /// Returns for how long writes have been waiting without any of them completing.
    fn disk_wait(&self) -> Duration;
    /// Returns the duration of the sync in progress, or else of a new one.
    fn time_sync(&self) -> Saved<Duration>;
    /// Returns the handle through which the log reports that it has failed.
    fn disk_failure(&self) -> DiskFailure;
}
