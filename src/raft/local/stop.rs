//! Stops a node, and finds why one has stopped by itself.

use std::fmt;
use std::pin::Pin;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use tokio::sync::watch;

use super::{BasicTypes, LocalNode, Unserved};
use crate::admission::refusal::Refusal;
use crate::files::durable::DiskFailure;

/// How long a shutdown waits for the disk, and for a snapshot that is being written.
pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(60);

/// The reason why a node has stopped by itself.
#[derive(Debug)]
pub enum Failure {
    /// Its data contradicts what the cluster has recorded for it.
    Refused(Refusal),
    /// The disk, the state machine or Raft has failed.
    Failed(String),
}

/// A node whose Raft has stopped, and whose files close once the last task lets go of them.
pub struct Closing {
    failure: Option<Failure>,
    disks: [DiskFailure; 2],
    log_closed: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl<C: BasicTypes> LocalNode<C> {
    /// Returns whether Raft has stopped permanently, for example after a disk failure.
    pub fn has_stopped(&self) -> bool {
        self.monitor.has_stopped()
    }

    /// Completes when Raft has stopped. The future does not keep the files open.
    pub fn stopped(&self) -> impl Future<Output = ()> + Send + use<C> {
        self.monitor.stopped()
    }

    /// Returns why the node has stopped by itself, if it has.
    pub fn failure(&self) -> Option<Failure> {
        if let Some(refusal) = self.net.refusal() {
            return Some(Failure::Refused(refusal));
        }
        // Raft publishes its error before it stops, so read them in the opposite order.
        let has_stopped = self.has_stopped();
        let fatal = match self.raft.metrics().borrow_watched().running_state.clone() {
            Ok(()) if has_stopped => Some(Fatal::Panicked),
            state => state.err().filter(|it| *it != Fatal::Stopped),
        };
        disk_failure(&self.disks).or(fatal.map(|it| Failure::Failed(it.to_string())))
    }

    /// Transfers leadership to another voter if this node leads, and returns that voter's ID.
    /// [`LocalNode::may_propose`] waits meanwhile.
    ///
    /// # Cancel safety
    /// An election that has started continues.
    pub async fn hand_over(&self) -> Option<u64> {
        self.hand_over_to(|_| true).await
    }

    /// Like [`LocalNode::hand_over`], to a voter for which `may_lead` holds.
    pub(crate) async fn hand_over_to(&self, may_lead: impl Fn(&u64) -> bool + Sync) -> Option<u64> {
        let _transfer = Transfer::begin(&self.transfers);
        self.net.hand_over_to(&self.raft, &may_lead).await
    }

    /// Waits for the end of a transfer of the leadership, and fails unless this node leads.
    ///
    /// # Errors
    /// As [`LocalNode::check_leading`].
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn may_propose(&self) -> Result<(), Unserved> {
        if *self.transfers.borrow() > 0 {
            drop(self.transfers.subscribe().wait_for(|it| *it == 0).await);
        }
        // openraft refuses proposals until a quorum has responded to this leader.
        let heartbeat = Duration::from_millis(self.raft.config().heartbeat_interval);
        while self
            .check_leading()
            .map(|()| self.monitor.since_quorum())?
            .is_none()
        {
            let responded = self.monitor.until_data(|it| it.last_quorum_acked.is_some());
            let _ = tokio::time::timeout(heartbeat, responded).await;
        }
        Ok(())
    }

    /// Hands over the leadership, and stops Raft. The caller must then drop this node and its tasks, so that the files close.
    ///
    /// # Cancel safety
    /// Raft stops once the node is dropped.
    pub async fn shutdown(&self) -> Closing {
        self.hand_over().await;
        self.net.end_calls().await;
        // `failure` has the cause of an unclean end.
        let _ = self.raft.shutdown().await;
        self.stopped().await;
        Closing {
            failure: self.failure(),
            disks: self.disks.clone(),
            log_closed: Box::pin(self.log.closed()),
        }
    }
}

/// Counts a transfer of the leadership until it is dropped.
struct Transfer<'a>(&'a watch::Sender<usize>);

impl<'a> Transfer<'a> {
    fn begin(transfers: &'a watch::Sender<usize>) -> Self {
        transfers.send_modify(|it| *it += 1);
        Transfer(transfers)
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|it| *it -= 1);
    }
}

impl Closing {
    /// Waits until the log is closed. Call it once.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn log_closed(&mut self) {
        self.log_closed.as_mut().await;
    }

    /// Returns why the node had stopped by itself, or why closing its files has failed.
    pub fn into_failure(self) -> Option<Failure> {
        self.failure.or(disk_failure(&self.disks))
    }
}

impl fmt::Debug for Closing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Closing")
            .field("failure", &self.failure)
            .finish_non_exhaustive()
    }
}

fn disk_failure(disks: &[DiskFailure]) -> Option<Failure> {
    disks.iter().find_map(DiskFailure::get).map(Failure::Failed)
}
