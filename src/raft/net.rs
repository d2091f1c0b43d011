//! [`RaftNet`]: openraft's network layer over aqueduct.
//!
//! HELLO carries each side's cluster, node ID and message version, and a mismatch is refused before
//! any request is sent.

mod client;
mod confirm;
mod connection;
pub(crate) mod dialer;
mod failure;
mod health;
mod initialize;
mod inquiry;
pub(crate) mod large_requests;
mod leadership_transfer;
mod link;
mod outage;
mod peer;
mod protection;
mod quorum;
pub(crate) mod reads;
mod schema;
pub(crate) mod server;
pub(crate) mod settings;
mod shared_settings;
mod snapshot;
mod stalled_disk;
mod votes;

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use openraft::RaftNetworkFactory;
use openraft::type_config::alias::LogIdOf;
use tokio::sync::watch;
use tokio::task::JoinSet;

pub use self::client::RaftPeer;
pub(crate) use self::connection::LINK_CALLS_MAX;
use self::connection::Target;
pub use self::health::{ClassHealth, PeerHealth};
pub use self::inquiry::Contact;
pub use self::link::{Errand, Link};
use self::peer::Peer;
use self::quorum::Quorum;
use self::shared_settings::service;
use crate::admission::gate::{Gate, IDENTIFY_FEATURE};
use crate::admission::identify::Identifier;
use crate::admission::keys::NodeKeys;
use crate::admission::log_handle::LogHandle;
use crate::files::durable::DiskFailure;
use crate::log::RedbLog;
use crate::monitor::Monitor;
use crate::net::dialer::Dialer;
use crate::net::server::Follower;
use crate::timing::latency::Latency;
use crate::wire::{Header, V2_FEATURE, wire_version};
use crate::{PeerIdentity, QuorumGuard, RaftProfile, RaftServer, RaftService};
use aqueduct_net::tokio::{Endpoint, Listener};
use aqueduct_proto::crypto::PeerKey;
use aqueduct_rpc::internal::TaskClock;
use aqueduct_rpc::msg::tokio::{RpcServer, Service};
use aqueduct_rpc::msg::{
    ClientConfig, Codec, CodecError, Hello, NAME_BYTES_MAX, Postcard, ServerConfig,
};

use crate::net::settings::{Program, Settings};
use crate::types::{NetTypes, NodeAddr, RaftOf};

/// The initial backoff between connection attempts.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// The backoff is capped at one heartbeat interval and at this value, so that a restarted node
/// hears from the leader before its election timeout.
const BACKOFF_MAX: Duration = Duration::from_millis(200);

fn backoff_max(profile: &RaftProfile) -> Duration {
    profile.heartbeat.clamp(BACKOFF_MIN, BACKOFF_MAX)
}

/// The lowest limit on the size of one append.
const APPEND_BYTES_MIN: usize = 64 << 10;

/// A builder for a [`RaftNet`].
pub struct RaftNetBuilder<C: NetTypes> {
    endpoint: Endpoint,
    me: PeerIdentity,
    settings: Settings,
    log: Option<Arc<dyn LogHandle>>,
    types: PhantomData<C>,
}

impl<C: NetTypes> fmt::Debug for RaftNetBuilder<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftNetBuilder")
            .field("me", &self.me)
            .field("settings", &self.settings)
            .finish_non_exhaustive()
    }
}

impl<C: NetTypes> RaftNetBuilder<C> {
    /// Connects the network to the log that the same Raft uses. Do this on every node.
    ///
    /// Nodes then remember each other's data directories, and refuse a node that returns with
    /// missing, older or foreign data; see [`RaftNet::refused`]. Build
    /// only one network for each opened log.
    ///
    /// Each log has a random *directory ID*, and a history of its last 16 starts and their
    /// positions. Each node stores these for all members, and the leader distributes them every
    /// second. The first leader also gives the cluster a random *founding ID*, which tells apart
    /// clusters that were created separately, even with the same name and node IDs.
    ///
    /// A node whose directory ID, history or founding ID contradicts a peer's record is refused,
    /// and its Raft shuts down. When two such clusters meet, a node gives way to a leader with a
    /// majority that knows its ID. Otherwise both keep running and ignore each other. A node also
    /// stops if the leader lacks an entry that it has applied. [`RaftNet::readmit`] lets a node
    /// return under its ID. `docs/cluster/RAFT.md` lists the cases that cannot be detected in time.
    ///
    /// Without this call, the node's data is not checked. Even then, a leader treats a follower
    /// that has lost entries as unreachable instead of panicking, and a follower rejects a leader
    /// that lacks what it has applied.
    pub fn log(mut self, log: &RedbLog<C>) -> Self {
        self.log = Some(log.weak_handle());
        self
    }

    /// Sets the group ID, for nodes that run several Raft groups. The default is 0.
    pub fn group(mut self, group: u64) -> Self {
        self.settings.group = group;
        self
    }

    /// Sets the timing profile, which determines when a leader without a quorum pauses, the
    /// reconnection backoff, and the latency above which timeouts are extended. The default is
    /// [`RaftProfile::lan`].
    pub fn profile(mut self, profile: &RaftProfile) -> Self {
        self.settings.heartbeat = profile.heartbeat;
        self.settings.election_max = profile.election_max;
        self.settings.backoff_max = backoff_max(profile);
        self
    }

    /// Sets the maximum total size in bytes of the entries in one append. A single entry may exceed
    /// it. The default is 1 MiB, and the minimum is 64 KiB.
    pub fn append_bytes_max(mut self, bytes: usize) -> Self {
        self.settings.append_bytes_max = bytes.max(APPEND_BYTES_MIN);
        self
    }

    /// Sets the maximum size in bytes of a request from a peer. The largest entry must fit. The
    /// default is 64 MiB.
    pub fn request_bytes_max(mut self, bytes: usize) -> Self {
        self.settings.request_bytes_max = bytes;
        self
    }

    /// Sets the timeout for resolving and connecting. The default is 5 s.
    ///
    /// Raise it for disks that take several seconds, because a new connection waits for writes on
    /// both nodes.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.settings.connect_timeout = timeout;
        self
    }

    /// Sets two snapshot timeouts. `idle` limits how long a transfer may make no progress (default
    /// 10 s), and `install` limits how long the installation may take (default 60 s).
    pub fn snapshot_timeouts(mut self, idle: Duration, install: Duration) -> Self {
        self.settings.snapshot_idle = idle;
        self.settings.snapshot_install = install;
        self
    }

    /// Sets a description, up to 58 bytes, of settings that all nodes must share. A peer with a
    /// different description is refused. The empty default matches any.
    pub fn shared_settings(mut self, settings: impl Into<String>) -> Self {
        self.settings.shared_settings = settings.into();
        self
    }

    /// Lists the key of each node, which a secure endpoint requires. Only the holder of a node's
    /// key can then vote or replicate under its ID. An ID may have several keys, for rotation.
    pub fn node_keys(mut self, keys: impl IntoIterator<Item = (C::NodeId, PeerKey)>) -> Self {
        let encode = |(id, key)| Some((PeerIdentity::of(self.me.cluster, &id).ok()?.node, key));
        self.settings.keys = NodeKeys(Arc::new(keys.into_iter().filter_map(encode).collect()));
        self
    }

    /// Uses no connection to a peer that `program` rejects.
    pub(crate) fn program(mut self, program: Arc<dyn Program>) -> Self {
        self.settings.program = Some(program);
        self
    }

    /// Seeds the backoff jitter and the incarnation (the number that identifies this start of the
    /// node), for simulations. By default both are random.
    pub fn seed(mut self, seed: u64) -> Self {
        self.settings.seed = seed;
        self
    }

    /// Builds the network.
    ///
    /// If tokio's time is paused, call this inside that runtime so that the network uses its clock.
    ///
    /// # Errors
    /// [`CodecError`] if the identity's node ID is invalid or the shared settings are too long.
    pub fn build(self) -> Result<RaftNet<C>, CodecError> {
        let id: C::NodeId = Postcard.decode(&self.me.node)?;
        if service(&self.settings.shared_settings).len() > NAME_BYTES_MAX {
            return Err(CodecError::new("the shared settings exceed 58 bytes"));
        }
        if self.endpoint.config().is_secure() == self.settings.keys.0.is_empty() {
            return Err(CodecError::new(
                "node keys and a secure endpoint require each other",
            ));
        }
        let clock = TaskClock::start();
        let latency = Arc::new(Latency::new(clock, self.settings.heartbeat));
        if let Some(log) = &self.log {
            log.report_commits(latency.clone());
        }
        let log_failure = self.log.as_ref().map(|log| log.disk_failure());
        let follower = Arc::new(Follower::new(self.log.clone()));
        let gate = self
            .log
            .map(|log| Gate::new(self.me.node.to_vec(), log, format_id::<C::NodeId>));
        let gate = gate
            .transpose()
            .map_err(|error| CodecError::new(&error.to_string()))?;
        let (header, timeout) = (header::<C>(&self.settings), self.settings.election_max * 2);
        let shared = Shared {
            identifier: gate.map(|gate| Arc::new(Identifier::new(gate, header, clock, timeout))),
            follower,
            log_failure: log_failure.unwrap_or_default(),
            latency,
            has_stopped: watch::Sender::new(false),
            is_closing: watch::Sender::new(false),
            addresses: Mutex::new(BTreeMap::new()),
            awaited: Mutex::default(),
            guard: Mutex::new(QuorumGuard::new(self.settings.election_max)),
            gives_way: AtomicBool::new(false),
            why_gave_way: watch::Sender::default(),
            quorum: Mutex::new(None),
            peers: Mutex::new(BTreeMap::new()),
            clock,
            dialer: Arc::new(Dialer::new(self.endpoint)),
            me: self.me,
            id,
            settings: self.settings,
        };
        Ok(RaftNet {
            shared: Arc::new(shared),
        })
    }
}

/// The network layer of one node, which implements openraft's `RaftNetworkFactory`. Clones share
/// the same connections.
///
/// The node in this example takes no snapshots, so its log grows without limit. Follow the [rules
/// for snapshots](#snapshots) before you enable them.
///
/// ```no_run
/// # mod aqueduct { pub use {aqueduct_net::*, aqueduct_raft as raft}; }
/// use aqueduct::raft::{NetTypes, PeerIdentity, RaftNet, RaftProfile, RaftServer, RedbLog, elections};
/// use aqueduct::tokio::Endpoint;
/// use openraft::{BasicNode, Raft, SnapshotPolicy, storage::RaftStateMachine};
/// use std::{collections::BTreeMap, error::Error, sync::Arc};
///
/// /// Starts a node, which serves its peers until the `RaftServer` is dropped.
/// ///
/// /// `Types` comes from `openraft::declare_raft_types!`, and names its state machine with
/// /// `impl NetTypes for Types { type Machine = MyMachine; }`.
/// async fn start<Types: NetTypes<NodeId = u64, Node = BasicNode>>(
///     id: u64,
///     members: BTreeMap<u64, BasicNode>,
///     mut machine: Types::Machine,
/// ) -> Result<(Raft<Types, Types::Machine>, RaftServer), Box<dyn Error>> {
///     let me = PeerIdentity::of(0xA9, &id)?; // the cluster ID and the node ID
///     let profile = RaftProfile::lan();
///     let endpoint = Endpoint::bind("0.0.0.0:7001").await?;
///     let listener = endpoint.listen()?;
///
///     let mut log = RedbLog::<Types>::open("log.redb", &me)?;
///     log.reconcile(machine.applied_state().await?.0).await?;
///     let net = RaftNet::<Types>::builder(endpoint, me).log(&log).profile(&profile).build()?;
///     let mut config = profile.growing_config("orders")?;
///     config.snapshot_policy = SnapshotPolicy::Never;
///     let raft = Raft::new(id, Arc::new(config), net.clone(), log, machine).await?;
///     let server = net.serve(listener, raft.clone());
///     tokio::spawn(elections(raft.clone(), net.clone(), id)); // the last argument is a seed
///     if id == 1 {
///         net.initialize(&raft, members).await?; // does nothing if the cluster exists
///     }
///     Ok((raft, server))
/// }
/// ```
///
/// # Connections
///
/// Each peer has up to three connections, which share the endpoint's UDP socket: control (votes and
/// heartbeats), log and snapshot. A heartbeat therefore never waits behind bulk data. A node that
/// forwards requests has two more, for reads and for writes. Connections open on demand, and the
/// peer's name is resolved each time. A healed path is back in use within three heartbeats.
///
/// A silent peer on another host is also tried from a new port once a second, in case a middlebox
/// drops the flow between the nodes' own ports. Such a connection has a socket of its own, so
/// `Endpoint::abort_peers` does not reach it. So has a connection to a peer on the other IP
/// version, which lets members on IPv4 and IPv6 work together.
///
/// A peer with the wrong cluster, node ID or message version is refused. To serve your own calls on
/// the same listener, use [`RaftNet::service`] and [`RaftNet::hello`].
///
/// openraft logs warnings for each failed call. Filter the `tracing` targets `openraft::replication` and
/// `openraft::engine::handler::replication_handler`, because this type logs the start and the end of
/// each outage.
///
/// # Replication
///
/// With an RTT of at least 5 ms, the leader sends new entries while earlier ones are in flight, so a
/// write takes about one round trip. Heartbeats continue however long an append takes.
///
/// # A stalled disk
///
/// A leader stops sending, so that the others elect a new one, if its [log](RaftNetBuilder::log) has
/// completed no write for 3 s or three maximum election timeouts, whichever is longer, plus four times
/// as long as a quorum of the other voters needs for a sync. It then logs a warning. Without such a
/// quorum, it keeps leading. After 5 s, if only voters that it cannot reach are missing from one, it
/// pauses for an election every few seconds, in case the others reach them.
///
/// # Snapshots
///
/// A snapshot is one checksummed stream, with no time limit while it progresses. Do not keep it only in
/// memory, or a node that has purged its log cannot start again. Your state machine
/// must follow these rules:
///
/// * Verify and store the snapshot in `SnapshotData`'s `shutdown`. An error there only makes the leader
///   try again, while one in `install_snapshot` stops the node.
/// * Delete an incomplete file when `SnapshotData` is dropped.
/// * Keep the entries that are written during a transfer, or the follower will need another
///   snapshot. Preferably set `max_in_snapshot_log_to_keep` to `u64::MAX`, and purge with
///   `Raft::trigger`.
///
/// # Errors reported to openraft
///
/// A call outlives openraft's deadline for as long as packets arrive from the peer.
///
/// | Situation | Reported as | Action |
/// |---|---|---|
/// | Resolution or the handshake fails | `Unreachable` | Back off |
/// | The connection breaks during a call | `Network`, then `Unreachable` | Reconnect at once |
/// | No response to a vote or a heartbeat for 10 s, or to entries for 60 s and 0.5 s per kB | `Timeout` | Reconnect after three |
/// | Silence for an election timeout, and 2 s per MB in flight | `Unreachable` | Reconnect |
/// | Appends arrived out of order | `Network` | Send them again |
/// | The peer is refused, or has lost entries | `Unreachable` | Set [`PeerHealth::problem`] |
/// | The peer's Raft has stopped | `Unreachable` | Count it in [`PeerHealth::faults`] |
/// | The peer cannot store a snapshot | `Network`, after a pause | Set [`PeerHealth::problem`] |
/// | A snapshot is cancelled | `Closed` | The receiver discards it |
/// | A snapshot stalls for `max(soft_ttl, 10 s)` | `Timeout` | |
/// | This leader has no quorum, or gives way | `Unreachable` | Send nothing |
pub struct RaftNet<C: NetTypes> {
    shared: Arc<Shared<C>>,
}

pub(super) struct Shared<C: NetTypes> {
    dialer: Arc<Dialer>,
    pub(super) me: PeerIdentity,
    id: C::NodeId,
    pub(super) settings: Settings,
    clock: TaskClock,
    guard: Mutex<QuorumGuard>,
    /// Whether this leader sends nothing, because its disk has stalled.
    gives_way: AtomicBool,
    /// The warning of the last time that it began to do so.
    why_gave_way: watch::Sender<String>,
    /// The quorum status from this node's Raft metrics, once Raft is running.
    quorum: Mutex<Option<Quorum<C>>>,
    peers: Mutex<BTreeMap<C::NodeId, Arc<Peer>>>,
    /// Addresses that take precedence over those in the membership.
    addresses: Mutex<BTreeMap<C::NodeId, String>>,
    /// The nodes that must answer before this one creates the cluster.
    awaited: Mutex<Vec<C::NodeId>>,
    /// Checks each peer's data directory against this node's records. It is `Some` if the network
    /// was built with a log.
    identifier: Option<Arc<Identifier>>,
    log_failure: DiskFailure,
    follower: Arc<Follower>,
    latency: Arc<Latency>,
    /// Whether the Raft that this network serves has stopped.
    has_stopped: watch::Sender<bool>,
    /// Whether its node is about to stop it.
    is_closing: watch::Sender<bool>,
}

async fn until_set(flag: &watch::Sender<bool>) {
    drop(flag.subscribe().wait_for(|it| *it).await);
}

fn header<C: NetTypes>(settings: &Settings) -> Header {
    Header {
        group: settings.group,
        wire: wire_version::<C::LeaderId>(),
    }
}

/// Formats an encoded node ID.
fn format_id<N: openraft::NodeId>(name: &[u8]) -> String {
    let id = Postcard.decode::<N>(name);
    id.map_or_else(
        |_| format!("{name:?}"),
        |id| id.to_string().escape_debug().collect(),
    )
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<C: NetTypes> RaftNet<C> {
    /// Returns a builder for the network of node `me`. The endpoint may be shared with other users.
    pub fn builder(endpoint: Endpoint, me: PeerIdentity) -> RaftNetBuilder<C> {
        let mut seed = [0; 8];
        // If this fails, the seed stays zero and nodes back off in lockstep, which is slower but
        // harmless.
        let _ = getrandom::fill(&mut seed);
        let lan = RaftProfile::lan();
        RaftNetBuilder {
            endpoint,
            me,
            settings: Settings {
                group: 0,
                append_bytes_max: 1 << 20,
                request_bytes_max: 64 << 20,
                connect_timeout: Duration::from_secs(5),
                snapshot_idle: Duration::from_secs(10),
                snapshot_install: Duration::from_secs(60),
                heartbeat: lan.heartbeat,
                election_max: lan.election_max,
                backoff_max: backoff_max(&lan),
                seed: u64::from_ne_bytes(seed),
                shared_settings: String::new(),
                keys: NodeKeys::default(),
                program: None,
            },
            log: None,
            types: PhantomData,
        }
    }

    /// Returns this node's HELLO. A custom server on the same listener must use it.
    pub fn hello(&self) -> Hello {
        self.shared.hello()
    }

    /// Returns a [`Service`] that handles requests for this
    /// node's Raft, and starts monitoring its quorum.
    ///
    /// It handles the methods for which [`RaftService::handles`] is true, so it can share a server
    /// with other services.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    pub fn service(&self, raft: RaftOf<C>) -> RaftService<C> {
        let (shared, monitor) = (&self.shared, Monitor::of(&raft));
        *lock(&shared.quorum) = Some(Quorum::new(monitor.clone()));
        let (stopped, has_stopped) = (monitor.stopped(), shared.has_stopped.clone());
        tokio::spawn(async move {
            stopped.await;
            has_stopped.send_replace(true);
        });
        let protection = shared.identifier.clone().map(|identifier| {
            identifier.watch_quorum(Box::new(move || monitor.since_quorum()));
            let mut task = JoinSet::new();
            task.spawn(protection::supervise(
                self.clone(),
                identifier.clone(),
                raft.clone(),
            ));
            (identifier, task)
        });
        RaftService::new(shared, raft, protection)
    }

    /// Ends the requests of peers, and all [`RaftNet::until_closing`], before the node stops Raft. openraft
    /// logs an error for each call that it can no longer answer.
    pub(crate) async fn end_calls(&self) {
        self.shared.is_closing.send_replace(true);
        // Each holds a receiver, and may be running on another thread.
        self.shared.is_closing.closed().await;
    }

    /// Runs work that calls Raft, unless the node is closing.
    pub(crate) fn until_closing<F: Future>(
        &self,
        work: F,
    ) -> impl Future<Output = Option<F::Output>> + use<C, F> {
        let is_closing = self.shared.is_closing.clone();
        async move {
            tokio::select! {
                biased;
                () = until_set(&is_closing) => None,
                output = work => Some(output),
            }
        }
    }

    /// Serves Raft requests on a listener until the returned server is shut down or dropped.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    pub fn serve(&self, listener: Listener, raft: RaftOf<C>) -> RaftServer {
        self.serve_with(listener, self.server_config(), self.service(raft))
    }

    pub(crate) fn serve_with(
        &self,
        listener: Listener,
        config: ServerConfig,
        service: impl Service,
    ) -> RaftServer {
        let server = RpcServer::with_service(self.hello(), config, service);
        RaftServer::start(listener, server, self.shared.dialer.clone())
    }

    /// Resets the connections that this network has opened, and drops its endpoint, for all clones.
    ///
    /// [`RaftServer::shutdown`] includes this. Call it yourself for each further group, or before you
    /// shut down a server of your own.
    ///
    /// # Cancel safety
    /// No new connection is opened afterwards. Call it again to reset the others.
    pub async fn shutdown(&self) {
        self.shared.dialer.shutdown().await;
    }

    pub(crate) fn server_config(&self) -> ServerConfig {
        ServerConfig::default()
            .with_request_max(self.shared.settings.request_bytes_max)
            .with_body_timeout(self.shared.settings.snapshot_idle)
    }

    /// Returns false on a leader that has lost its quorum or [gives way](RaftNet#a-stalled-disk),
    /// which should reject reads and writes at once. So should a node whose data is
    /// [refused](RaftNet::refused).
    pub fn has_quorum(&self) -> bool {
        self.shared.may_send() && !self.is_refused() && lock(&self.shared.guard).has_quorum()
    }

    /// Returns a receiver that gets a warning each time this leader gives way, for the `aqueduct`
    /// command.
    #[doc(hidden)]
    pub fn gave_way(&self) -> watch::Receiver<String> {
        self.shared.why_gave_way.subscribe()
    }

    /// Returns the time that this node adds to its profile's quorum timeout, because it has
    /// measured a slow disk or a long path. Add it to your own timeouts for the cluster.
    ///
    /// The network measures the RTT to each peer, and how long this node and its peers take to
    /// store a vote or entries. If that latency exceeds the heartbeat interval, four times the
    /// excess is added to the election timeouts, the quorum guard and [`RaftNet::hand_over`]. Each
    /// kind of cause is logged once as a warning. Only the latest sample of each disk and path
    /// counts, up to 5 s, so one fast write ends the extension.
    ///
    /// This needs a [`RaftProfile::growing_config`] on every node.
    pub fn timeout_extension(&self) -> Duration {
        self.shared.latency.quorum_extension()
    }

    /// Returns the status of the connections to a peer, or `None` if openraft has not contacted it
    /// yet.
    pub fn peer_health(&self, id: &C::NodeId) -> Option<PeerHealth> {
        lock(&self.shared.peers).get(id).map(|peer| peer.health())
    }

    /// Returns why this node could not store the leader's last snapshot, unless it has caught up since.
    pub fn snapshot_problem(&self) -> Option<String> {
        self.shared.follower.problem()
    }

    /// Overrides the membership's address for a node. `None` removes the override.
    ///
    /// Call it before starting Raft, if so many nodes have moved that no quorum is reachable to
    /// commit the new addresses.
    pub fn override_address(&self, id: C::NodeId, address: Option<String>) {
        let mut addresses = lock(&self.shared.addresses);
        match address {
            Some(address) => addresses.insert(id, address),
            None => addresses.remove(&id),
        };
    }

    /// Closes the connections to a removed node after their current calls finish.
    pub fn forget(&self, id: &C::NodeId) {
        lock(&self.shared.peers).remove(id);
    }
}

impl<C: NetTypes> Shared<C> {
    fn hello(&self) -> Hello {
        Hello {
            features: V2_FEATURE | self.gate().map_or(0, |_| IDENTIFY_FEATURE),
            cluster: self.me.cluster,
            node: self.me.node.clone(),
            incarnation: self.settings.seed,
            wire: wire_version::<C::LeaderId>(),
            service: service(&self.settings.shared_settings),
            ..Hello::default()
        }
    }

    pub(super) fn header(&self) -> Header {
        header::<C>(&self.settings)
    }

    fn matched(&self, id: &C::NodeId) -> Option<LogIdOf<C>> {
        lock(&self.quorum).as_ref()?.monitor.matched(id)
    }

    /// Returns whether this node may send as a leader.
    fn may_send(&self) -> bool {
        let since_quorum = {
            let mut quorum = lock(&self.quorum);
            let quorum = quorum.as_mut();
            quorum.and_then(|quorum| quorum.since(self.clock.now()))
        };
        let extension = self.latency.quorum_extension();
        lock(&self.guard).may_send_extended(self.clock.now(), since_quorum, extension)
            && !self.gives_way.load(Ordering::Relaxed)
    }

    /// Returns the connections to a node, and replaces them if its address has changed.
    fn peer(&self, id: &C::NodeId, addr: &str) -> Arc<Peer> {
        let moved = lock(&self.addresses).get(id).cloned();
        let addr = moved.as_deref().unwrap_or(addr);
        let mut peers = lock(&self.peers);
        if let Some(peer) = peers.get(id).filter(|peer| peer.addr() == addr) {
            return peer.clone();
        }
        let node = PeerIdentity::of(self.me.cluster, id);
        // If the ID cannot be encoded, expect an ID that no node has, so that every peer refuses.
        let target = self.target(
            addr,
            node.map_or_else(|_| vec![0xff; 64].into(), |it| it.node),
        );
        let seed = self.settings.seed ^ u64::from(crc32c::crc32c(&target.hello.expect_node));
        let peer = Peer::new(target, self.latency.clone(), seed);
        let peer = Arc::new(peer);
        peers.insert(id.clone(), peer.clone());
        peer
    }

    /// Returns the settings for connecting to a node. An empty `expect_node` accepts any.
    fn target(&self, addr: &str, expect_node: Bytes) -> Target {
        let hello = Hello {
            expect_node,
            ..self.hello()
        };
        Target {
            dialer: self.dialer.clone(),
            addr: addr.to_owned(),
            hello,
            config: ClientConfig::default().with_hello_timeout(self.settings.connect_timeout),
            connect_timeout: self.settings.connect_timeout,
            backoff_max: self.settings.backoff_max,
            identifier: self.identifier.clone(),
            keys: self.settings.keys.clone(),
            program: self.settings.program.clone(),
            outage: Arc::default(),
            names: Arc::default(),
        }
    }
}

impl<C: NetTypes> Clone for RaftNet<C> {
    fn clone(&self) -> Self {
        RaftNet {
            shared: self.shared.clone(),
        }
    }
}

impl<C: NetTypes> fmt::Debug for RaftNet<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftNet")
            .field("me", &self.shared.me)
            .field("settings", &self.shared.settings)
            .finish_non_exhaustive()
    }
}

impl<C: NetTypes> RaftNetworkFactory<C> for RaftNet<C> {
    type Network = RaftPeer<C>;

    /// Does no I/O, because the connections are shared and open on demand.
    async fn new_client(&mut self, target: C::NodeId, node: &C::Node) -> RaftPeer<C> {
        let peer = self.shared.peer(&target, &node.addr());
        RaftPeer::new(self.shared.clone(), target, peer)
    }
}
