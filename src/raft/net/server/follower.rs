//! [`Follower`]: what keeps this node from taking more of the leader's data.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openraft::LogIdOptionExt;

use crate::admission::log_handle::LogHandle;
use crate::monitor::Monitor;
use crate::types::NetTypes;
use crate::wire::{Fault, FaultKind};

/// Further entries wait while more than this is committed but not applied. openraft holds all of those
/// in memory, however slow the state machine is.
const UNAPPLIED_BYTES_MAX: u64 = 16 << 20;
/// After this time, the waiting entries are dropped, and the leader sends them again.
const WAIT_MAX: Duration = Duration::from_secs(5);

pub(crate) struct Follower {
    log: Option<Arc<dyn LogHandle>>,
    /// Why the last snapshot could not be stored, unless this node has made progress since.
    problem: Mutex<Option<String>>,
}

impl Follower {
    pub(crate) fn new(log: Option<Arc<dyn LogHandle>>) -> Self {
        let problem = Mutex::default();
        Follower { log, problem }
    }

    pub(crate) fn problem(&self) -> Option<String> {
        self.lock().clone()
    }

    /// Waits until the state machine has caught up enough for more entries.
    pub(super) async fn room<C: NetTypes>(&self, monitor: &Monitor<C>) -> Result<(), Fault> {
        let Some(log) = &self.log else {
            return Ok(());
        };
        loop {
            let next = monitor.data().last_applied.next_index();
            if log.committed_bytes_from(next) <= UNAPPLIED_BYTES_MAX {
                return Ok(());
            }
            let applying = monitor.until_data(|it| it.last_applied.next_index() > next);
            if !matches!(tokio::time::timeout(WAIT_MAX, applying).await, Ok(Some(()))) {
                let text = "the state machine has not applied the earlier entries";
                return Err(Fault::new(FaultKind::CatchingUp, text));
            }
        }
    }

    /// Records that a snapshot could not be stored, and returns the response.
    pub(super) fn on_unstored(&self, why: impl fmt::Display) -> Fault {
        if self
            .lock()
            .replace(format!("it cannot store a snapshot: {why}"))
            .is_none()
        {
            tracing::warn!(%why, "this node cannot store the leader's snapshot");
        }
        Fault::new(FaultKind::SnapshotBroken, why)
    }

    pub(super) fn on_progress(&self) {
        self.lock().take();
    }

    fn lock(&self) -> MutexGuard<'_, Option<String>> {
        self.problem.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
