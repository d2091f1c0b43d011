//! Checks a node's log against its state, and starts Raft with its background tasks.

use std::collections::BTreeMap;
use std::sync::Arc;

use aqueduct_net::tokio::Listener;
use aqueduct_rpc::msg::ServerConfig;
use aqueduct_rpc::msg::tokio::Service;
use openraft::storage::RaftLogStorage;
use openraft::{BasicNode, LogIdOptionExt, Raft};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

use super::{BasicTypes, LocalNode, SnapshotInterval, partition};
use crate::admission::refusal::Refusal;
use crate::files::snapshots::DescriptorWait;
use crate::local::replicated::{Adapter, Replicated};
use crate::log::RedbLog;
use crate::monitor::Monitor;
use crate::net::RaftNet;
use crate::net::server::RaftServer;
use crate::timing::elections::elections;
use crate::timing::profile::RaftProfile;

/// The settings that every kind of node has.
#[derive(Clone, Copy, Debug)]
pub struct LocalConfig<'a> {
    /// The node ID.
    pub id: u64,
    /// The cluster's name in openraft's log messages.
    pub name: &'a str,
    /// The shortest Raft timeouts.
    pub profile: &'a RaftProfile,
    /// When to take a snapshot.
    pub snapshots: SnapshotInterval,
}

/// The reason why a node cannot start.
#[derive(Debug)]
pub enum StartError {
    /// openraft refuses the profile.
    Profile(String),
    /// The snapshot that held the entries between the state and the log is lost or corrupt.
    Gap {
        /// The index of the last entry applied to the state.
        applied: u64,
        /// The index of the last entry purged from the log.
        purged: u64,
    },
    /// The node's data was refused in an earlier run.
    Refused(Refusal),
    /// The log, the state or Raft has failed.
    Failed(String),
}

impl<C: BasicTypes> LocalNode<C> {
    /// Starts Raft, and adds the election timer, the detection of partitions and the purging of the
    /// log to `tasks`. `net` must have been built with this log and profile. The caller serves it.
    ///
    /// # Cancel safety
    /// Cancelling leaves nothing running.
    pub async fn start(
        config: LocalConfig<'_>,
        net: RaftNet<C>,
        mut log: RedbLog<C>,
        store: C::Store,
        tasks: &mut JoinSet<()>,
    ) -> Result<Self, StartError> {
        if let Some(refusal) = net.refusal() {
            return Err(StartError::Refused(refusal));
        }
        Self::check_log(&mut log, &store).await?;
        let settings = config.profile.growing_config(config.name);
        let mut settings = settings.map_err(|error| StartError::Profile(error.to_string()))?;
        settings.snapshot_policy = config.snapshots.policy();
        settings.max_in_snapshot_log_to_keep = u64::MAX;
        let id = config.id;
        // openraft's tasks keep the span open in which they are created. A new task is in no span.
        let mut starting = JoinSet::new();
        starting.spawn(Raft::new(
            id,
            Arc::new(settings),
            net.clone(),
            log.clone(),
            Adapter(store.clone()),
        ));
        let started = starting.join_next().await.expect("the set has one task");
        let raft = started.map_err(failed)?.map_err(failed)?;
        // Raft publishes its stored membership before it handles the first request.
        raft.is_initialized().await.map_err(failed)?;

        let (partitioned, is_partitioned) = watch::channel(false);
        tasks.spawn(partition::run(raft.clone(), net.clone(), partitioned));
        // The seed only keeps nodes from timing out together, so the ID can stand in for it.
        let seed = getrandom::u64().unwrap_or(id);
        let electing = net.until_closing(elections(raft.clone(), net.clone(), seed));
        tasks.spawn(async { _ = electing.await });
        let (found_removal, removal) = watch::channel(None);
        let node = LocalNode {
            id,
            reads: net.read_batcher(raft.clone()),
            disks: [log.disk_failure(), store.disk_failure()],
            monitor: Monitor::of(&raft),
            raft,
            net,
            log,
            is_partitioned,
            removal,
            transfers: watch::Sender::new(0),
            changes: Arc::new(Semaphore::new(1)),
        };
        let (descriptor_wait, stopped) =
            (DescriptorWait::new(store.files().clone()), node.stopped());
        tasks.spawn(async move {
            stopped.await;
            drop(descriptor_wait);
        });
        tasks.spawn(node.clone().watch_removal(found_removal));
        let purging = node.clone().purge(store, config.snapshots);
        let purging = node.net.until_closing(purging);
        tasks.spawn(async { _ = purging.await });
        Ok(node)
    }

    /// Serves Raft's requests and those of a service, which must pass the former on.
    pub fn serve(
        &self,
        listener: Listener,
        limits: ServerConfig,
        service: impl Service,
    ) -> RaftServer {
        self.net.serve_with(listener, limits, service)
    }

    /// Creates a cluster of the voters with these addresses, as [`RaftNet::initialize`] does. The future
    /// does not keep the log open.
    pub fn initialize(
        &self,
        voters: BTreeMap<u64, String>,
    ) -> impl Future<Output = Result<bool, String>> + Send + use<C> {
        let (net, raft) = (self.net.clone(), self.raft.clone());
        let nodes = voters
            .into_iter()
            .map(|(id, addr)| (id, BasicNode { addr }));
        let nodes = nodes.collect();
        async move {
            let created = net.until_closing(net.initialize(&raft, nodes)).await;
            created.unwrap_or(Ok(false)).map_err(|it| it.to_string())
        }
    }

    /// Brings the log in line with the state, and returns the index of the next entry to apply.
    ///
    /// # Cancel safety
    /// As [`RedbLog::reconcile`].
    pub async fn check_log(log: &mut RedbLog<C>, state: &C::Store) -> Result<u64, StartError> {
        let applied = state.applied().await.map_err(failed)?.last;
        let purged = log
            .get_log_state()
            .await
            .map_err(failed)?
            .last_purged_log_id;
        if purged > applied {
            return Err(StartError::Gap {
                applied: applied.index().unwrap_or(0),
                purged: purged.index().unwrap_or(0),
            });
        }
        log.reconcile(applied).await.map_err(failed)?;
        Ok(applied.next_index())
    }
}

fn failed(why: impl ToString) -> StartError {
    StartError::Failed(why.to_string())
}
