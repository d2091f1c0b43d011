//! The tokio driver of a replica: its tasks, and how they start and stop.

mod audit;
mod clock;
mod config;
mod disk;
mod downstream;
mod frames;
mod lease;
mod problem;
mod progress;
mod service;
mod shared;
mod upstream;
mod watermark;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use aqueduct_net::WeakListener;
use aqueduct_net::tokio::Endpoint;
use aqueduct_raft::internal::Schema;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};

pub use self::config::NodeConfig;
pub use self::problem::Problem;
use self::shared::Shared;
use crate::error::NodeError;
use crate::interface::Interface;
use crate::loss::Loss;
use crate::machine::StateMachine;
use crate::peers::Peers;
use crate::replica::Replica;
use crate::storage::{Storage, blocking};
use crate::wire::NodeStatus;

/// A running replica. It serves clients and other replicas on one address.
///
/// The first replica of a name creates the chain, and later ones join it at the tail. Dropping the
/// node stops it like a crash, so the chain waits for its lease to end. [`ChainNode::shutdown`]
/// avoids that wait.
///
/// ```
/// # mod aqueduct { pub use {aqueduct_chain as chain, aqueduct_kv as kv, aqueduct_net::*}; }
/// use aqueduct::chain::{ChainClient, ChainNode, ClientConfig, NodeConfig, ReadFrom, Store};
/// use aqueduct::tokio::Endpoint;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let (kv_directory, directory) = (tempfile::tempdir()?, tempfile::tempdir()?);
/// # let endpoint = Endpoint::bind("127.0.0.1:0").await?;
/// # let control = vec![endpoint.local_addr()?.to_string()];
/// # let config = aqueduct::kv::NodeConfig::new(0xA9, 1, kv_directory.path());
/// # let kv = aqueduct::kv::KvNode::start(endpoint, config).await?;
/// # kv.initialize([(1, control[0].clone())].into()).await?;
/// // `control` lists the addresses of the `aqueduct::kv` cluster with the ID 0xA9.
/// let config = NodeConfig::new(0xA9, control.clone(), "colors", 1, directory.path());
/// let node = ChainNode::<Store>::start(Endpoint::bind("127.0.0.1:0").await?, config).await?;
/// node.serving().await?;
///
/// let client = ChainClient::<Store>::connect(control, ClientConfig::new(0xA9, "colors")).await?;
/// client.put("sky", "blue").await?;
/// let found = client.get("sky", ReadFrom::Any).await?;
/// assert_eq!(found.map(|record| record.value), Some("blue".into()));
/// node.shutdown().await?;
/// # Ok(())
/// # }
/// ```
///
/// # Your own state machine
///
/// The state is held in memory. A replica does not start on data that it would misread, as
/// [`StateMachine`] describes. If its types differ in that way from a member's, it stops with
/// [`NodeError::Incompatible`] before it joins. A client's calls fail if a replica would misread
/// them. A replica does not start if its `apply` gives another state than it did before; see
/// [`NodeError::OtherState`]. If its state differs from the head's, it stays a member and sends its
/// readers to the head. [`NodeStatus::problem`] then says on every member who agrees with whom.
///
/// A snapshot of your own type is read back before it replaces the log, which takes memory for a
/// second copy of the state. If it is unreadable, the replica stops and keeps its log. `Store`
/// needs no such copy. Writes continue during a snapshot, which is written, sent and read as a
/// stream.
///
/// # Replicas that make no progress
///
/// A replica that still has its lease leaves by itself if it holds up the chain:
///
/// * After 2 leases of silence from its successor, if its predecessor is silent too or it cannot
///   reach the member after its successor.
/// * After 3 leases of silence from its predecessor.
/// * After 3.5 leases in one disk operation, unless it is the only member.
///
/// It asks to join again once its disk responds, and it and the tail can reach each other. It first
/// waits one lease, and twice as long after each further failure, up to 32 leases.
///
/// # Limits
///
/// | Item | Limit |
/// |---|---|
/// | Members | 16 |
/// | A command, query or response | 4 MiB |
/// | Uncommitted writes | 1 MiB at the head, and 10 MiB elsewhere |
/// | Writes that the tail keeps for a joiner | 64 MiB, and then commits wait |
/// | Connections | 8,192, and 1,024 more that only other replicas can use |
/// | Sessions | 16,384, with 64 MiB of responses |
pub struct ChainNode<S: StateMachine> {
    shared: Arc<Shared<S>>,
    stop: watch::Sender<Stop>,
    failure: watch::Receiver<Option<NodeError>>,
    supervisor: Option<JoinHandle<()>>,
    listener: WeakListener,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stop {
    No,
    Gracefully,
    Abruptly,
}

impl<S: StateMachine> ChainNode<S> {
    /// Opens the data directory and starts the replica, without waiting for the control plane.
    ///
    /// # Errors
    /// If a setting is invalid, or the directory is damaged, belongs to another replica or would be
    /// misread by this program.
    ///
    /// # Cancel safety
    /// Cancelling leaves nothing running.
    pub async fn start(endpoint: Endpoint, config: NodeConfig) -> Result<Self, NodeError> {
        let (name, address) = config.check(&endpoint)?;
        let identity = name.identity(config.id);
        let schema = Schema::of::<S, S::Command, S::Response>();
        let encoded = schema.encode().map_err(NodeError::Config)?;
        let interface = Interface::of::<S>().map_err(NodeError::Config)?;
        let opening = Storage::open::<S>(&config.directory, identity, &schema);
        let (mut storage, contents) = opening.await?;
        let retained = disk::retained_bytes(&config, &storage);
        let (state, committed) = (contents.state, contents.committed);
        let auditor = audit::open::<S>(&config, &storage, state.index())?;
        let restoring = move || {
            Ok(Replica::restore(
                state,
                contents.writes,
                committed,
                retained,
                auditor,
            ))
        };
        let replica = blocking(restoring).await?;
        let mut replica = replica.map_err(|error| storage.damaged_log(error))?;
        audit::check_replay(&mut replica, &mut storage, &config).await?;
        storage.save_schema().await?;
        let listener = endpoint.listen()?;
        let weak_listener = listener.downgrade();
        let (jobs, job_queue) = mpsc::channel(1);
        let peers = Peers::new(
            name.clone(),
            endpoint.config().clone(),
            config.replica_keys.clone(),
        )
        .of_replica(config.id);
        let shared = Arc::new(Shared::new(config, (name, peers), replica, &storage, jobs));
        let (links, link_queue) = mpsc::channel(1);
        let (stop, stopping) = watch::channel(Stop::No);
        let (fail, failure) = watch::channel(None);

        let mut network = JoinSet::new();
        network.spawn(service::serve(shared.clone(), listener, links, interface));
        network.spawn(audit::run(shared.clone()));
        network.spawn(upstream::run(shared.clone(), link_queue));
        network.spawn(downstream::run(shared.clone()));
        network.spawn(lease::run(shared.clone(), address, (schema, encoded)));
        let mut disk = JoinSet::new();
        disk.spawn(disk::run(shared.clone(), storage, job_queue));
        let supervisor = supervise(shared.clone(), [network, disk], stopping, fail);
        Ok(ChainNode {
            shared,
            stop,
            failure,
            supervisor: Some(tokio::spawn(supervisor)),
            listener: weak_listener,
        })
    }

    /// Returns the replica's status.
    pub fn status(&self) -> NodeStatus {
        self.shared.status()
    }

    /// Returns the kind and the text of [`NodeStatus::problem`], for the `aqueduct` command.
    #[doc(hidden)]
    pub fn problem(&self) -> Option<(Problem, String)> {
        self.shared.lock().problem_at(self.shared.now())
    }

    /// Returns the last epoch in which the directory was up to date. The replica with the highest
    /// epoch has the most recent writes. Break a tie by the highest [`NodeStatus::last`].
    pub fn data_epoch(&self) -> u64 {
        self.shared.lock().stamp.epoch
    }

    /// Returns the path at which the replica last saved data that the chain may lack, or `None` if
    /// it has saved none since it started.
    pub fn last_set_aside(&self) -> Option<PathBuf> {
        self.shared.lock().set_aside.clone()
    }

    /// Returns the commands in [`ChainNode::last_set_aside`], if that is a file of writes which the
    /// replica did not know to be committed. A directory yields none.
    pub fn last_set_aside_commands(&self) -> Vec<S::Command> {
        let writes = self.shared.lock().set_aside_writes.clone();
        // Every write was decoded once before it entered the log.
        let commands = writes.iter().filter_map(|it| it.decode::<S>().ok()?);
        commands.collect()
    }

    /// Returns the value for [`NodeConfig::recover`] that restarts the chain from this replica.
    ///
    /// There is one while the chain is down and the replica has data but cannot restart it, and
    /// after the replica has stopped with [`NodeError::Unregistered`].
    pub fn loss_to_recover(&self) -> Option<Loss> {
        self.shared.lock().loss_to_recover
    }

    /// Calls `read` with the committed local state, which may be stale.
    pub fn inspect<T>(&self, read: impl FnOnce(&S) -> T) -> T {
        read(self.shared.lock().replica.state().machine())
    }

    /// Waits until the replica is a member of its chain.
    ///
    /// That lasts for as long as the control plane is unreachable, and [`NodeStatus::problem`] says
    /// why.
    ///
    /// # Errors
    /// The cause, if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn serving(&self) -> Result<(), NodeError> {
        tokio::select! {
            biased;
            error = self.stopped() => Err(error),
            () = self.shared.until(|core| core.replica.role().is_member()) => Ok(()),
        }
    }

    /// Waits until the node stops by itself, such as when its disk fails, and returns the cause.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn stopped(&self) -> NodeError {
        let mut failure = self.failure.clone();
        let error = failure.wait_for(Option::is_some).await.ok();
        let error = error.and_then(|error| error.clone());
        error.unwrap_or_else(|| NodeError::Panicked("the runtime has shut down".into()))
    }

    /// Leaves the chain, and frees the address and the directory.
    ///
    /// An endpoint that you still hold keeps working, and so keeps the address. If a response is still
    /// undelivered after a second, the socket stays open for it, and only a new aqueduct endpoint can
    /// bind the address.
    ///
    /// # Errors
    /// The cause, if the node had stopped by itself.
    ///
    /// # Cancel safety
    /// The shutdown continues in the background.
    pub async fn shutdown(mut self) -> Result<(), NodeError> {
        self.stop.send_replace(Stop::Gracefully);
        if let Some(supervisor) = self.supervisor.take() {
            let _ = supervisor.await;
        }
        self.listener.vacate().await;
        self.failure.borrow().clone().map_or(Ok(()), Err)
    }
}

impl<S: StateMachine> Drop for ChainNode<S> {
    fn drop(&mut self) {
        if self.supervisor.is_some() {
            self.stop.send_replace(Stop::Abruptly);
        }
    }
}

impl<S: StateMachine> fmt::Debug for ChainNode<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ChainNode").field(&self.status()).finish()
    }
}

/// Waits for a stop or a failure, and then ends all tasks.
async fn supervise<S: StateMachine>(
    shared: Arc<Shared<S>>,
    [mut network, mut disk]: [JoinSet<Result<(), NodeError>>; 2],
    mut stopping: watch::Receiver<Stop>,
    fail: watch::Sender<Option<NodeError>>,
) {
    let ended = tokio::select! {
        biased;
        ended = disk.join_next() => ended,
        ended = network.join_next() => ended,
        () = shared.until(|core| core.has_panicked) => {
            Some(Ok(Err(NodeError::Panicked("the state machine has failed".into()))))
        }
        _ = stopping.changed() => None,
    };
    network.shutdown().await;
    let (watermark, registration) = shared.with(|core| {
        core.is_closed = true;
        // After a failure, another watermark would change the `Loss` that the node reports.
        let is_due = core.replica.role().is_head() && ended.is_none();
        let lease = core.registration.as_ref().filter(|_| is_due).map(|it| it.1);
        (lease.map(|it| watermark::current(core, it)), core.leave())
    });
    if *stopping.borrow() != Stop::Abruptly {
        lease::release(registration, watermark).await;
    }
    let closed = disk.join_next().await;
    let error = [ended, closed]
        .into_iter()
        .flatten()
        .find_map(|ended| match ended {
            Ok(result) => result.err(),
            Err(error) => Some(NodeError::Panicked(error.to_string())),
        });
    if let Some(error) = &error {
        tracing::warn!(%error, "the chain replica has stopped");
    }
    fail.send_replace(error);
}
