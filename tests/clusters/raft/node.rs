//! An in-process Raft node, and a network wrapper whose links can be cut.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aqueduct::tokio::Endpoint;
use aqueduct_clusters::mode;
use aqueduct_raft::{
    LogConfig, PreVoteTransport, RaftNet, RaftPeer, RaftProfile, RaftServer, RedbLog, elections,
};
use futures_util::{Stream, StreamExt};
use openraft::async_runtime::WatchReceiver;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::VoteOf;
use openraft::{
    BasicNode, Config, OptionalSend, Raft, RaftNetworkFactory, RaftNetworkV2, SnapshotPolicy,
};
use tokio::task::JoinSet;

use crate::raft::faulty_disk::FaultyDisk;
use crate::raft::machine::{Data, Machine, Snapshot};
use crate::raft::{Types, identity};

/// The timeout for any step of a test. It only detects hangs, and asserts nothing about speed.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(40);

/// Returns timeouts that are long enough for a loaded machine.
pub(crate) fn profile() -> RaftProfile {
    RaftProfile::from_measured(Duration::ZERO, Duration::from_millis(120))
}

/// What starts a node's elections.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Timer {
    /// `elections`, with timeouts that grow.
    Elections,
    /// openraft's own timer, with fixed timeouts and a leader lease.
    Builtin,
}

fn config(profile: &RaftProfile, timer: Timer) -> Arc<Config> {
    let config = match timer {
        Timer::Elections => profile.growing_config("test"),
        Timer::Builtin => profile.config("test"),
    };
    Arc::new(Config {
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: 0,
        ..config.unwrap()
    })
}

/// The directed links that are cut.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cuts(Arc<Mutex<BTreeSet<(u64, u64)>>>);

impl Cuts {
    pub(crate) fn cut(&self, a: u64, b: u64) {
        let mut cuts = self.0.lock().unwrap();
        cuts.extend([(a, b), (b, a)]);
    }

    pub(crate) fn heal(&self) {
        self.0.lock().unwrap().clear();
    }

    fn check(&self, from: u64, to: u64) -> Result<(), Unreachable<Types>> {
        if self.0.lock().unwrap().contains(&(from, to)) {
            return Err(Unreachable::from_string("the link is cut"));
        }
        Ok(())
    }
}

/// A `RaftNet` whose links can be cut.
#[derive(Clone)]
pub(crate) struct CutNet {
    net: RaftNet<Types>,
    me: u64,
    cuts: Cuts,
}

pub(crate) struct CutPeer {
    peer: RaftPeer<Types>,
    link: (u64, u64),
    cuts: Cuts,
}

impl RaftNetworkFactory<Types> for CutNet {
    type Network = CutPeer;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> CutPeer {
        CutPeer {
            peer: self.net.new_client(target, node).await,
            link: (self.me, target),
            cuts: self.cuts.clone(),
        }
    }
}

impl PreVoteTransport<Types> for CutNet {
    async fn ask(
        &self,
        target: u64,
        node: BasicNode,
        request: VoteRequest<Types>,
    ) -> Option<VoteResponse<Types>> {
        self.cuts.check(self.me, target).ok()?;
        self.net.ask(target, node, request).await
    }

    fn election_extension(&self) -> Duration {
        self.net.election_extension()
    }

    fn may_campaign(&self) -> bool {
        self.net.may_campaign()
    }
}

type Rpc<T> = Result<T, RPCError<Types>>;

impl RaftNetworkV2<Types> for CutPeer {
    type SnapshotData = Data;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Rpc<AppendResult<Types>> {
        self.cuts.check(self.link.0, self.link.1)?;
        self.peer.append_entries(rpc, option).await
    }

    /// The stream ends at the first request on a cut link.
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Rpc<BoxStream<'s, Rpc<AppendResult<Types>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        let (cuts, (from, to)) = (self.cuts.clone(), self.link);
        let input = input.take_while(move |_| std::future::ready(cuts.check(from, to).is_ok()));
        Box::pin(async move {
            self.cuts.check(from, to)?;
            self.peer.stream_append(input, option).await
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Rpc<VoteResponse<Types>> {
        self.cuts.check(self.link.0, self.link.1)?;
        self.peer.vote(rpc, option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        self.cuts.check(self.link.0, self.link.1)?;
        self.peer
            .full_snapshot(vote, snapshot, cancel, option)
            .await
    }

    fn backoff(&self) -> Option<Backoff> {
        self.peer.backoff()
    }
}

/// A running node. Dropping it does not shut its Raft down gracefully.
pub(crate) struct Node {
    pub(crate) id: u64,
    pub(crate) addr: SocketAddr,
    pub(crate) disk: FaultyDisk,
    pub(crate) machine: Machine,
    pub(crate) net: RaftNet<Types>,
    pub(crate) raft: Raft<Types, Machine>,
    pub(crate) server: RaftServer,
    /// The election task, which is aborted when the node is dropped.
    _elections: JoinSet<()>,
}

impl Node {
    /// Starts a node on `disk`. It binds to `addr`, or to a new address if that is `None`.
    pub(crate) async fn start(
        id: u64,
        addr: Option<SocketAddr>,
        disk: FaultyDisk,
        cuts: &Cuts,
    ) -> Node {
        Node::start_with(id, addr, disk, cuts, true).await
    }

    /// Starts a node. If `is_protected` is true, gives the `RaftNet` access to the node's log,
    /// which it needs to detect lost data.
    pub(crate) async fn start_with(
        id: u64,
        addr: Option<SocketAddr>,
        disk: FaultyDisk,
        cuts: &Cuts,
        is_protected: bool,
    ) -> Node {
        Node::start_with_profile(id, addr, disk, cuts, is_protected, &profile()).await
    }

    pub(crate) async fn start_with_profile(
        id: u64,
        addr: Option<SocketAddr>,
        disk: FaultyDisk,
        cuts: &Cuts,
        is_protected: bool,
        profile: &RaftProfile,
    ) -> Node {
        let timing = (profile, Timer::Elections);
        Node::start_with_timer(id, addr, disk, cuts, is_protected, timing).await
    }

    pub(crate) async fn start_with_timer(
        id: u64,
        addr: Option<SocketAddr>,
        disk: FaultyDisk,
        cuts: &Cuts,
        is_protected: bool,
        (profile, timer): (&RaftProfile, Timer),
    ) -> Node {
        let endpoint = bind(addr).await;
        let addr = endpoint.local_addr().unwrap();
        let listener = endpoint.listen().unwrap();
        let builder = RaftNet::<Types>::builder(endpoint, identity(id)).profile(profile);
        let log = RedbLog::open_backend(disk.clone(), None, &identity(id), &LogConfig::default());
        let log = log.unwrap();
        let builder = if is_protected {
            builder.log(&log)
        } else {
            builder
        };
        let net = builder.node_keys(mode::access().nodes).build().unwrap();
        let machine = Machine::default();
        let cut_net = CutNet {
            net: net.clone(),
            me: id,
            cuts: cuts.clone(),
        };
        let transport = cut_net.clone();
        let raft = Raft::new(id, config(profile, timer), cut_net, log, machine.clone());
        let raft = raft.await.unwrap();
        let server = net.serve(listener, raft.clone());
        let mut election_task = JoinSet::new();
        if timer == Timer::Elections {
            election_task.spawn(elections(raft.clone(), transport, id));
        }
        Node {
            id,
            addr,
            disk,
            machine,
            net,
            raft,
            server,
            _elections: election_task,
        }
    }

    /// Stops the node, and returns its address and disk for a restart.
    pub(crate) async fn stop(self) -> (SocketAddr, FaultyDisk) {
        self.raft.shutdown().await.unwrap();
        (self.addr, self.disk.clone())
    }

    /// Waits until the state machine holds exactly these strings.
    pub(crate) async fn wait_for_strings(&self, strings: &[String]) {
        let applied = tokio::time::timeout(STEP_TIMEOUT, async {
            let mut metrics = self.raft.metrics();
            while !self.machine.holds(strings) {
                metrics.changed().await.unwrap();
            }
        });
        if applied.await.is_err() {
            let found = self.machine.strings().len();
            let metrics = self.raft.metrics().borrow_watched().clone();
            panic!(
                "node {} has {found} of {} strings: {metrics}",
                self.id,
                strings.len()
            );
        }
    }
}

async fn bind(addr: Option<SocketAddr>) -> Endpoint {
    // Retry, because a stopped node's tasks take a moment to release the socket.
    for _ in 0..2_000 {
        match mode::bind(addr).await {
            Ok(endpoint) => return endpoint,
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            Err(error) => panic!("{error}"),
        }
    }
    panic!("the address is still in use");
}
