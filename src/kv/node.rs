//! [`KvNode`]: one node of a cluster, with everything that it is made of.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use aqueduct_net::tokio::{Endpoint, Listener};
use aqueduct_raft::{
    OpenError, PeerIdentity, RaftNet, RaftProfile, RaftService, ReadBatcher, RedbLog, elections,
};
use aqueduct_rpc::msg::tokio::RpcServer;
use aqueduct_rpc::msg::{Codec, CodecError, Postcard, ServerConfig};
use openraft::error::{InitializeError, RaftError};
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use openraft::{BasicNode, Raft, ServerState, SnapshotPolicy};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::command::Request;
use super::disk::StoreError;
use super::hearing;
use super::limits::Limits;
use super::machine::{KvStore, KvTypes};
use super::proposer::Proposer;
use super::protocol::{NodeStatus, REQUEST_BYTES_MAX};
use super::purge;
use super::service::{HANDLERS_MAX, KvService};
use super::shared::NodeShared;

/// Connections at once: one from each session that there may be, as many from clients without one, and those of other nodes.
const CONNECTIONS_MAX: usize = 8_192 + 1_024;

/// How long the ends of leases may take before the deadlines are looked at again.
const PROPOSAL_MAX: Duration = Duration::from_secs(1);
/// Leases that run out within so long of each other end in one entry of the log: each may end late, and none early.
const ENDS_TOGETHER: Duration = Duration::from_millis(50);

/// Settings for a [`KvNode`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeConfig {
    /// The node ID. It must never be reused within the cluster.
    pub id: u64,
    /// The cluster ID. Choose it once, at random.
    pub cluster: u128,
    /// The data directory.
    pub folder: PathBuf,
    /// The timeouts. The default is [`RaftProfile::lan`].
    pub profile: RaftProfile,
    /// The store's limits, which must be equal on all nodes and cannot change.
    pub limits: Limits,
    /// The number of log entries between snapshots. Default 10,000.
    pub snapshot_after: u64,
}

impl NodeConfig {
    /// Returns the default settings for a cluster ID, node ID and data directory.
    pub fn new(cluster: u128, id: u64, folder: impl Into<PathBuf>) -> Self {
        NodeConfig {
            id,
            cluster,
            folder: folder.into(),
            profile: RaftProfile::lan(),
            limits: Limits::default(),
            snapshot_after: 10_000,
        }
    }
}

/// An error from starting or operating a node.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The log could not be opened.
    #[error(transparent)]
    Log(#[from] OpenError),
    /// The state could not be opened.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Entries are missing between the state and the log, because the snapshot that held them is
    /// lost or corrupt.
    #[error(
        "the state ends at entry {applied} but the log starts after {purged}, and the snapshot is missing; remove this node from the cluster, delete its data, and add it with a new ID"
    )]
    Gap {
        /// The index of the last entry applied to the state.
        applied: u64,
        /// The index of the last entry purged from the log.
        purged: u64,
    },
    /// The node's identity could not be encoded.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// An I/O error.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// Raft failed to start or has stopped.
    #[error("raft: {0}")]
    Raft(String),
}

/// A running node of the key-value store.
///
/// It runs Raft with its log and state on disk, and serves other nodes and clients on one address.
///
/// ```
/// # mod aqueduct { pub use {aqueduct_kv as kv, aqueduct_net::*}; }
/// use aqueduct::kv::{ClientConfig, Consistency, KvClient, KvNode, NodeConfig};
/// use aqueduct::tokio::Endpoint;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let folder = tempfile::tempdir()?;
/// let endpoint = Endpoint::bind("127.0.0.1:0").await?;
/// let address = endpoint.local_addr()?.to_string();
/// let node = KvNode::start(endpoint, NodeConfig::new(0xA9, 1, folder.path())).await?;
/// node.initialize([(1, address.clone())].into()).await?;
///
/// let client = KvClient::connect(vec![address], ClientConfig::new(0xA9)).await?;
/// client.put("color", "red").await?;
/// let found = client.get("color", Consistency::Linearizable).await?;
/// assert_eq!(found.map(|record| record.value), Some("red".into()));
/// node.shutdown().await?;
/// # Ok(())
/// # }
/// ```
pub struct KvNode {
    shared: Arc<NodeShared>,
    tasks: Vec<JoinHandle<()>>,
}

impl KvNode {
    /// Starts a node on an endpoint.
    ///
    /// # Errors
    /// See [`NodeError`].
    ///
    /// # Cancel safety
    /// Cancelling leaves nothing running, and the directory can be used again.
    pub async fn start(endpoint: Endpoint, config: NodeConfig) -> Result<Self, NodeError> {
        started(endpoint, config).await
    }

    /// Creates a cluster of these nodes. Call it on one node. It has no effect on an existing
    /// cluster.
    ///
    /// # Errors
    /// [`NodeError::Raft`].
    ///
    /// # Cancel safety
    /// It is safe to call again.
    pub async fn initialize(&self, nodes: BTreeMap<u64, String>) -> Result<(), NodeError> {
        let nodes = nodes.into_iter();
        let nodes: BTreeMap<_, _> = nodes.map(|(id, addr)| (id, BasicNode { addr })).collect();
        match self.shared.raft.initialize(nodes).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(raft(error)),
        }
    }

    /// Returns the local state, which may be stale.
    pub fn store(&self) -> &KvStore {
        &self.shared.store
    }

    /// Returns the openraft handle.
    pub fn raft(&self) -> &Raft<KvTypes> {
        &self.shared.raft
    }

    /// Returns the node's status.
    pub fn status(&self) -> NodeStatus {
        self.shared.status()
    }

    /// Stops the node. Acknowledged writes are durable.
    ///
    /// # Errors
    /// [`NodeError::Raft`] if Raft had failed.
    ///
    /// # Cancel safety
    /// Cancelling drops the node without waiting for Raft.
    pub async fn shutdown(self) -> Result<(), NodeError> {
        let ended = self.shared.raft.shutdown().await;
        ended.map_err(raft)
    }
}

impl Drop for KvNode {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

impl fmt::Debug for KvNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KvNode")
            .field("id", &self.shared.id)
            .finish_non_exhaustive()
    }
}

/// [`start`], compiled here: the code of an `async fn` belongs to the program that awaits it, and each would compile all of Raft again.
fn started(
    endpoint: Endpoint,
    config: NodeConfig,
) -> Pin<Box<dyn Future<Output = Result<KvNode, NodeError>> + Send>> {
    Box::pin(start(endpoint, config))
}

async fn start(endpoint: Endpoint, config: NodeConfig) -> Result<KvNode, NodeError> {
    let me = PeerIdentity::of(config.cluster, &config.id)?;
    let (store, log) = open(&config, &me).await?;
    let listener = endpoint.listen()?;
    let net = RaftNet::builder(endpoint, me).profile(&config.profile);
    let net = net.alike(mark(&config.limits)?).build()?;
    let mut times = config.profile.config("kv").map_err(raft)?;
    // openraft adds an index to it.
    let snapshot_after = config.snapshot_after.min(u64::MAX / 2);
    times.snapshot_policy = SnapshotPolicy::LogsSinceLast(snapshot_after);
    times.max_in_snapshot_log_to_keep = u64::MAX;
    let machine = store.clone();
    let raft = Raft::new(config.id, Arc::new(times), net.clone(), log, machine)
        .await
        .map_err(raft_failed)?;
    let reads = ReadBatcher::new(raft.clone());
    let proposer = Proposer::start(raft.clone());
    let (cut_off, is_cut_off) = watch::channel(false);
    let shared = Arc::new(NodeShared {
        id: config.id,
        raft,
        store,
        net,
        reads,
        proposer,
        is_cut_off,
    });
    let tasks = vec![
        tokio::spawn(serve(Arc::clone(&shared), listener)),
        tokio::spawn(lead(Arc::clone(&shared))),
        tokio::spawn(hearing::run(shared.raft.clone(), cut_off)),
        tokio::spawn(elections(shared.raft.clone(), shared.net.clone(), chance())),
        tokio::spawn(purge::run(Arc::clone(&shared), config.snapshot_after)),
    ];
    Ok(KvNode { shared, tasks })
}

/// Tells limits from others. With others a node would take from the log what the rest refuses, or refuse what it takes.
fn mark(limits: &Limits) -> Result<String, CodecError> {
    let bytes = Postcard.encode(limits)?;
    Ok(format!("limits {:08x}", crc32c::crc32c(&bytes)))
}

/// The node's state, and its log in line with it.
async fn open(
    config: &NodeConfig,
    me: &PeerIdentity,
) -> Result<(KvStore, RedbLog<KvTypes>), NodeError> {
    let mut store = KvStore::open(config.folder.join("state"), me, config.limits)?;
    let mut log = RedbLog::open(config.folder.join("log.redb"), me)?;
    let (applied, _) = store.applied_state().await.map_err(raft)?;
    log.follow(applied).await.map_err(raft)?;
    let purged = log.get_log_state().await.map_err(raft)?.last_purged_log_id;
    if purged > applied {
        return Err(NodeError::Gap {
            applied: applied.map_or(0, |id| id.index),
            purged: purged.map_or(0, |id| id.index),
        });
    }
    Ok((store, log))
}

async fn serve(shared: Arc<NodeShared>, listener: Listener) {
    let raft: RaftService<KvTypes> = shared.net.service(shared.raft.clone());
    let hello = shared.net.hello();
    let config = ServerConfig {
        threads: HANDLERS_MAX,
        connections: CONNECTIONS_MAX,
        request_max: REQUEST_BYTES_MAX,
        ..ServerConfig::default()
    };
    let server = RpcServer::with_service(hello, config, KvService::new(shared, raft));
    if let Err(error) = server.serve(&listener).await {
        tracing::warn!(%error, "the node stopped accepting connections");
    }
}

/// Another number on each node.
fn chance() -> u64 {
    let mut bytes = [0; 8];
    // Without chance the pauses are in step, which is slower and no harm.
    let _ = getrandom::fill(&mut bytes);
    u64::from_ne_bytes(bytes)
}

/// Keeps the deadlines while this node leads: gives all leases their full time when it begins, proposes the end of what has run out.
async fn lead(shared: Arc<NodeShared>) {
    let mut metrics = shared.raft.server_metrics();
    loop {
        let (state, term) = {
            let metrics = metrics.borrow_and_update();
            (metrics.state, metrics.vote.leader_id().get_term())
        };
        let leads = (state == ServerState::Leader).then_some(term);
        let mut ends = Vec::new();
        for cmd in shared.store.lead(leads) {
            let end = Request::without_session(cmd);
            ends.push(shared.proposer.submit(end).await);
        }
        // What has not come about by then is proposed again; it is void once another leads.
        let _ = tokio::time::timeout(PROPOSAL_MAX, async {
            for end in ends {
                let _ = end.await;
            }
        })
        .await;
        // Also where the next have run out while these ended.
        let due = shared.store.until_expiry() + ENDS_TOGETHER;
        tokio::select! {
            changed = metrics.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(due) => {}
            () = shared.store.sooner() => {}
        }
    }
}

fn raft(error: impl fmt::Display) -> NodeError {
    NodeError::Raft(error.to_string())
}

fn raft_failed(error: openraft::error::Fatal<u64>) -> NodeError {
    raft(error)
}
