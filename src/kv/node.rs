//! [`KvNode`], which assembles a node from Raft, the store, the RPC service and background tasks.

use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use aqueduct_net::tokio::Endpoint;
use aqueduct_raft::internal::{
    CLOSE_TIMEOUT, Failure, LocalConfig, LocalNode, Replicated, SnapshotInterval, retry_while_busy,
};
use aqueduct_raft::{OpenError, PeerHealth, PeerIdentity, RaftNet, RaftOf, RaftServer};
use aqueduct_rpc::msg::{CodecError, Postcard, ServerConfig};
use openraft::ServerState;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;

use super::address_change::{AddressChange, Addresses};
use super::command::Request;
use super::config::{NodeConfig, NodeError, check_members, raft};
use super::directory;
use super::disk::StoreError;
use super::limits::Limits;
use super::machine::{KvStore, KvTypes};
use super::proposer::Proposer;
use super::protocol::{NodeReport, NodeStatus, REQUEST_BYTES_MAX};
use super::service::{HANDLERS_MAX, KvService};
use super::shared::NodeShared;

/// After this time, `initialize` returns and continues in the background.
const INITIALIZE_WAIT: Duration = Duration::from_secs(1);

/// How long to wait for proposed expiries to be applied before checking the deadlines again.
const EXPIRY_PROPOSAL_TIMEOUT: Duration = Duration::from_secs(1);
/// Leases that expire within this interval share one log entry. That is safe because a lease may
/// expire late.
const EXPIRY_BATCH_DELAY: Duration = Duration::from_millis(50);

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
///
/// # Storage
///
/// The whole state is in memory. `state.redb` follows it in batches, and the log is replayed after
/// a crash. Writes continue while a snapshot is built. The log then keeps at most 4 MiB of older
/// entries. For a reachable follower that needs them, it keeps up to 128 MiB or four times the
/// state. Files that have become mostly empty are compacted. `docs/spec/STORAGE.md` has the
/// formats.
///
/// # Limits
///
/// [`Limits`] bounds the data. A node also has these limits:
///
/// | Item | Limit |
/// |---|---|
/// | Members | 256, with addresses of 260 bytes |
/// | Connections | 9,216, and 1,024 more that only other nodes can use |
/// | Concurrent calls of clients | 3,072 watches, and 3,072 other calls |
/// | Duration of a call | 15 s, or 120 s for a request over 64 KiB |
/// | Wait at the start for a directory that is in use | 5 s |
///
/// A chain's replicas count as clients, and a client that writes more than 64 KiB at once has a
/// second connection. Renewals can also use the 512 handlers for reads at followers, so that leases
/// outlast an overload.
pub struct KvNode {
    pub(crate) shared: Arc<NodeShared>,
    /// The entries of [`NodeConfig::moved`] that override the membership.
    pub(crate) moving: watch::Receiver<Addresses>,
    tasks: Mutex<JoinSet<()>>,
    server: RaftServer,
    /// The application's handle to the store, whose clones do not keep the file open.
    view: KvStore,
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
        start_boxed(endpoint, config).await
    }

    /// Creates a cluster of these nodes. Call it on one node.
    ///
    /// The cluster is created once every node has reported that it has no data, so this has no effect
    /// if one of them belongs to a cluster. If some nodes are not running yet, it returns after 1 s
    /// and continues in the background. [`NodeReport::problems`] lists them.
    ///
    /// # Errors
    /// [`NodeError::Raft`], [`NodeError::Refused`], or [`NodeError::Io`] for an invalid address.
    ///
    /// # Cancel safety
    /// It is safe to call again.
    pub async fn initialize(&self, nodes: BTreeMap<u64, String>) -> Result<(), NodeError> {
        check_members(&nodes)?;
        let (initializing, (done, result)) =
            (self.shared.local.initialize(nodes), oneshot::channel());
        let initializing = async move { _ = done.send(initializing.await) };
        (self.tasks.lock().unwrap_or_else(PoisonError::into_inner)).spawn(initializing);
        match tokio::time::timeout(INITIALIZE_WAIT, result).await {
            Ok(Ok(Err(error))) => Err(self.shared.failure().unwrap_or_else(|| raft(error))),
            _ => self
                .shared
                .local
                .net
                .refusal()
                .map_or(Ok(()), |it| Err(it.into())),
        }
    }

    /// Returns the local state, which may be stale.
    pub fn store(&self) -> &KvStore {
        &self.view
    }

    /// Returns the openraft handle.
    #[doc(hidden)]
    pub fn raft(&self) -> &RaftOf<KvTypes> {
        &self.shared.local.raft
    }

    /// Returns the node's status.
    pub fn status(&self) -> NodeStatus {
        self.shared.status()
    }

    /// Returns the node's status with details for operators.
    pub fn report(&self) -> NodeReport {
        self.shared.report()
    }

    /// Returns the status of the connections to another node, or `None` before the first call.
    pub fn peer_health(&self, id: u64) -> Option<PeerHealth> {
        self.shared.local.net.peer_health(&id)
    }

    /// Returns how much the node has extended its profile's timeouts, because of a slow disk or a
    /// long path.
    pub fn timeout_extension(&self) -> Duration {
        self.shared.local.net.timeout_extension()
    }

    /// Waits until the node stops by itself, and returns the cause.
    ///
    /// That happens when its disk fails, or when its data is [refused](NodeError::Refused).
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn stopped(&self) -> NodeError {
        self.shared.local.stopped().await;
        self.shared.failure().unwrap_or_else(|| raft("stopped"))
    }

    /// Transfers leadership to another voter if this node is the leader, and returns that voter's
    /// ID.
    ///
    /// Writes wait meanwhile. See [`RaftNet::hand_over`].
    ///
    /// # Cancel safety
    /// An election that has started continues.
    pub async fn hand_over(&self) -> Option<u64> {
        self.shared.local.hand_over().await
    }

    /// Transfers leadership, stops the node, and frees its address and its directory. Acknowledged
    /// writes are durable.
    ///
    /// An endpoint that you still hold keeps working, and so keeps the address. If a response is still
    /// undelivered after a second, the socket stays open for it, and only a new aqueduct endpoint can
    /// bind the address. A clone of [`KvNode::store`] keeps its last state in memory.
    ///
    /// # Errors
    /// [`NodeError::Raft`] if Raft or the disk has failed, or the files are still open after a minute.
    ///
    /// # Cancel safety
    /// Cancelling drops the node without waiting for Raft.
    pub async fn shutdown(self) -> Result<(), NodeError> {
        let closed = tokio::time::timeout(CLOSE_TIMEOUT, self.close()).await;
        closed.unwrap_or_else(|_| Err(raft("the files are still open")))
    }

    async fn close(mut self) -> Result<(), NodeError> {
        let mut closing = self.shared.local.shutdown().await;
        self.tasks().shutdown().await;
        self.server.shutdown().await;
        let store = self.view.clone();
        drop(self);
        closing.log_closed().await;
        store.close().await;
        match closing.into_failure() {
            Some(Failure::Failed(why)) => Err(raft(why)),
            Some(Failure::Refused(_)) | None => Ok(()),
        }
    }

    fn tasks(&mut self) -> &mut JoinSet<()> {
        self.tasks.get_mut().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for KvNode {
    fn drop(&mut self) {
        self.tasks().abort_all();
    }
}

impl fmt::Debug for KvNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KvNode")
            .field("id", &self.shared.local.id)
            .finish_non_exhaustive()
    }
}

/// Boxes [`start`] so that it is compiled in this crate. An `async fn` is compiled in each crate
/// that awaits it, and every application would compile all of Raft again.
fn start_boxed(
    endpoint: Endpoint,
    config: NodeConfig,
) -> Pin<Box<dyn Future<Output = Result<KvNode, NodeError>> + Send>> {
    Box::pin(start(endpoint, config))
}

async fn start(endpoint: Endpoint, config: NodeConfig) -> Result<KvNode, NodeError> {
    let me = PeerIdentity::of(config.cluster, &config.id)?;
    if !config.access.is_empty() && !endpoint.config().is_secure() {
        return Err(CodecError::new("keys with roles require a secure endpoint").into());
    }
    check_members(&config.moved)?;
    let is_busy = |error: &_| {
        matches!(
            error,
            NodeError::Log(OpenError::InUse) | NodeError::Store(StoreError::InUse)
        )
    };
    let (store, log) = retry_while_busy(|| async { directory::open(&config) }, is_busy).await?;
    let listener = endpoint.listen()?;
    let net = RaftNet::builder(endpoint, me)
        .node_keys(config.access.nodes.clone())
        .log(&log)
        .profile(&config.profile);
    let net = net
        .shared_settings(limits_fingerprint(&config.limits)?)
        .build()?;
    if !store.bind(net.directory_id().await?.unwrap_or_default())? {
        return Err(NodeError::Mismatched);
    }
    let address_change = AddressChange::open(&config)?;
    let moving = address_change.pending.subscribe();
    for (id, address) in moving.borrow().iter() {
        net.override_address(*id, Some(address.clone()));
    }
    let settings = LocalConfig {
        id: config.id,
        name: "kv",
        profile: &config.profile,
        snapshots: SnapshotInterval {
            entries: config.snapshot_after,
            bytes: config.snapshot_after_bytes,
        },
    };
    let mut tasks = JoinSet::new();
    let local = LocalNode::start(settings, net, log, store.clone(), &mut tasks).await;
    let local = local.map_err(NodeError::of_start)?;
    let service = local.net.service(local.raft.clone());
    let shared = Arc::new(NodeShared {
        access: config.access,
        store,
        proposer: Proposer::start(local.raft.clone()),
        local,
    });
    tasks.spawn(address_change.run(Arc::clone(&shared)));
    let limits = ServerConfig::default()
        .with_threads(HANDLERS_MAX)
        .with_connections(config.connections)
        .with_request_max(REQUEST_BYTES_MAX);
    let service = KvService::new(Arc::clone(&shared), service);
    let server = shared.local.serve(listener, limits, service);
    tasks.spawn(stop_on_store_failure(Arc::clone(&shared)));
    tasks.spawn(expire_leases(Arc::clone(&shared)));
    let tasks = Mutex::new(tasks);
    Ok(KvNode {
        view: shared.store.view(),
        shared,
        moving,
        tasks,
        server,
    })
}

/// Returns a fingerprint of the limits, which peers compare. Nodes with different limits would
/// disagree on which commands succeed.
fn limits_fingerprint(limits: &Limits) -> Result<String, CodecError> {
    let bytes = Postcard.encode_unchecked(limits)?;
    Ok(format!("limits {:08x}", crc32c::crc32c(&bytes)))
}

/// Stops Raft when the store's files fail outside openraft's calls, as during a backup or while a
/// snapshot is received.
async fn stop_on_store_failure(shared: Arc<NodeShared>) {
    shared.store.disk_failure().wait().await;
    let _ = shared.local.raft.shutdown().await;
}

/// Tracks deadlines while this node is the leader: restarts every TTL on election, and proposes the
/// expiry of leases and sessions.
async fn expire_leases(shared: Arc<NodeShared>) {
    let mut monitor = shared.local.monitor.subscribe();
    loop {
        let (state, term) = {
            let metrics = monitor.server();
            (metrics.state, metrics.vote.leader_id.term)
        };
        let leads = (state == ServerState::Leader).then_some(term);
        let mut expiries = Vec::new();
        for cmd in shared.store.update_leadership(leads) {
            let expiry = Request::without_session(cmd);
            expiries.push(shared.proposer.submit(expiry).await);
        }
        // Ignore a timeout, because an expiry that is not applied in time is proposed again. An
        // expiry that is appended under a new leader has no effect.
        let _ = tokio::time::timeout(EXPIRY_PROPOSAL_TIMEOUT, async {
            for expiry in expiries {
                let _ = expiry.await;
            }
        })
        .await;
        // Always add the batching delay, even if more leases expired while these were proposed.
        let due = shared.store.until_expiry() + EXPIRY_BATCH_DELAY;
        tokio::select! {
            changed = monitor.changed() => if changed.is_none() { return },
            () = tokio::time::sleep(due) => {}
            () = shared.store.earlier_deadline() => {}
        }
    }
}
