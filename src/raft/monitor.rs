//! [`Monitor`]: reads a Raft's metrics, and waits for them to change.

use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use openraft::metrics::{RaftDataMetrics, RaftServerMetrics};
use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::{LogIdOf, WatchReceiverOf};
use openraft::vote::RaftLeaderId;
use openraft::{Instant, Raft, RaftState, ServerState};
use tokio::sync::{oneshot, watch};

use crate::types::StandardTypes;

/// How long the metrics are not watched after an update without news. A follower has one for each
/// append, and waking a further task for it would wake a further thread.
const QUIET: Duration = Duration::from_millis(5);

/// A view of one Raft, which does not keep it running.
#[derive(Clone)]
pub struct Monitor<C: StandardTypes> {
    server: WatchReceiverOf<C, RaftServerMetrics<C>>,
    data: WatchReceiverOf<C, RaftDataMetrics<C>>,
    /// Signals a new role, vote, leader or membership, and closes when Raft stops. openraft's own
    /// channel would wake every waiting task for each append.
    changes: watch::Receiver<()>,
}

impl<C: StandardTypes> Monitor<C> {
    /// Returns a monitor that has seen all earlier changes. It needs a tokio runtime.
    pub fn of(raft: &Raft<C, impl RaftStateMachine<C>>) -> Self {
        let shared = raft.extension::<Arc<OnceLock<Self>>>();
        let monitor = shared.get_or_init(|| {
            let (changed, changes) = watch::channel(());
            let known = raft.server_metrics().borrow_watched().clone();
            tokio::spawn(signal_changes(raft.server_metrics(), known, changed));
            Monitor {
                server: raft.server_metrics(),
                data: raft.data_metrics(),
                changes,
            }
        });
        monitor.subscribe()
    }

    /// Returns a monitor that has seen all earlier changes.
    pub fn subscribe(&self) -> Self {
        let mut monitor = self.clone();
        monitor.changes.mark_unchanged();
        monitor
    }

    /// Borrows the role, the vote, the leader and the membership. Raft waits meanwhile.
    pub fn server(&self) -> impl Deref<Target = RaftServerMetrics<C>> {
        self.server.borrow_watched()
    }

    /// Borrows the positions of the log, the state and the followers. Raft waits meanwhile.
    pub fn data(&self) -> impl Deref<Target = RaftDataMetrics<C>> {
        self.data.borrow_watched()
    }

    /// Returns whether Raft has stopped permanently.
    pub fn has_stopped(&self) -> bool {
        self.changes.has_changed().is_err() || self.server().state == ServerState::Shutdown
    }

    /// Completes when Raft has stopped.
    pub fn stopped(&self) -> impl Future<Output = ()> + Send + use<C> {
        let mut changes = self.changes.clone();
        async move { drop(changes.wait_for(|()| false).await) }
    }

    /// Waits until [`Monitor::server`] has changed since the last wait. Returns `None` once Raft has
    /// stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn changed(&mut self) -> Option<()> {
        self.changes.changed().await.ok()
    }

    /// Waits until `find` returns a value for [`Monitor::server`], or Raft has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn until<T>(&self, find: impl Fn(&RaftServerMetrics<C>) -> Option<T>) -> Option<T> {
        let mut monitor = self.subscribe();
        while !self.has_stopped() {
            if let Some(found) = find(&self.server()) {
                return Some(found);
            }
            monitor.changed().await?;
        }
        None
    }

    /// Waits until [`Monitor::data`] meets a condition. Returns `None` if Raft stops first.
    pub(crate) async fn until_data(
        &self,
        is_met: impl Fn(&RaftDataMetrics<C>) -> bool,
    ) -> Option<()> {
        let mut data = self.data.clone();
        while !is_met(&data.borrow_and_update()) {
            data.changed().await.ok()?;
        }
        Some(())
    }

    /// Waits until this node has committed an entry of its current vote. Until then, a leader's
    /// commit index may be too low.
    pub(crate) async fn own_commit(&self) -> Option<()> {
        let leader = self.server().vote.leader_id().to_committed();
        self.until_data(|it| {
            it.local_committed
                .as_ref()
                .is_some_and(|id| id.leader_id >= leader)
        })
        .await
    }

    /// On the leader, returns the last entry that a member is known to have.
    pub(crate) fn matched(&self, id: &C::NodeId) -> Option<LogIdOf<C>> {
        self.data().replication.as_ref()?.get(id)?.clone()
    }

    /// As [`since_quorum`].
    pub(crate) fn since_quorum(&self) -> Option<Duration> {
        since_quorum(&self.server(), &self.data())
    }
}

impl<C: StandardTypes> fmt::Debug for Monitor<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Monitor").finish_non_exhaustive()
    }
}

/// On the leader, returns the age of the last request that a quorum has acknowledged, if any.
pub fn since_quorum<C: StandardTypes>(
    server: &RaftServerMetrics<C>,
    data: &RaftDataMetrics<C>,
) -> Option<Duration> {
    let mut voters = server.membership_config.get_joint_config().iter().flatten();
    match server.state {
        ServerState::Leader if voters.all(|id| *id == server.id) => Some(Duration::ZERO),
        ServerState::Leader => data.last_quorum_acked.map(|at| at.elapsed()),
        _ => None,
    }
}

/// Like `Raft::with_raft_state`, which logs an error if it is cancelled.
pub(crate) async fn read_state<C: StandardTypes, T: Send + 'static>(
    raft: &Raft<C, impl RaftStateMachine<C>>,
    read: impl FnOnce(&RaftState<C>) -> T + Send + 'static,
) -> Result<T, Fatal<C>> {
    let (sender, result) = oneshot::channel();
    raft.external_request(|state| drop(sender.send(read(state))))
        .await?;
    match result.await {
        Ok(result) => Ok(result),
        // Raft has stopped, and a further call returns the cause.
        Err(_) => raft.is_initialized().await.and(Err(Fatal::Stopped)),
    }
}

async fn signal_changes<C: StandardTypes>(
    mut metrics: WatchReceiverOf<C, RaftServerMetrics<C>>,
    mut known: RaftServerMetrics<C>,
    changed: watch::Sender<()>,
) {
    loop {
        let mut now = metrics.borrow_and_update().clone();
        now.last_leader_contact = known.last_leader_contact;
        if known == now {
            tokio::time::sleep(QUIET).await;
        } else {
            known = now;
            changed.send_replace(());
        }
        if metrics.changed().await.is_err() {
            return;
        }
    }
}
