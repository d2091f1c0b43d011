//! A control plane and replicas on loopback, in one process, and clients that record a history.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use aqueduct::tokio::Endpoint;
use aqueduct_chain::{
    ChainClient, ChainError, ChainNode, ClientConfig, Loss, NodeConfig, NodeError, ReadFrom, Role,
    StateMachine, Store,
};
use aqueduct_kv::{Cmd, Consistency, Expect, KvClient, KvNode, Versioned};
use aqueduct_raft::RaftProfile;
use aqueduct_testkit::random::Random;
use bytes::Bytes;
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::chain::history::Recorder;
use crate::chain::linearizability::is_linearizable;
use crate::chain::mode;
use crate::chain::register::{Call, Reply};

pub(crate) const CLUSTER: u128 = 0xC4;
pub(crate) const CHAIN: &str = "test";
/// Only a hang takes this long.
const TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) struct Cluster<S: StateMachine = Store> {
    pub(crate) nodes: BTreeMap<u64, ChainNode<S>>,
    pub(crate) control: Vec<KvNode>,
    pub(crate) addresses: Vec<String>,
    /// The replicas' lease period. The default is long enough that no lease ends by accident.
    pub(crate) lease: Duration,
    directories: TempDir,
}

pub(crate) fn run(test: impl Future<Output = ()>) {
    let _shared = crate::solo::share_machine();
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async { timeout(TIMEOUT, test).await.expect("the test hangs") });
}

pub(crate) async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(Duration::from_millis(10)).await;
    }
}

pub(crate) async fn endpoint() -> Endpoint {
    mode::bind(None).await.unwrap()
}

pub(crate) fn control_config(id: u64, directory: PathBuf) -> aqueduct_kv::NodeConfig {
    let mut config = aqueduct_kv::NodeConfig::new(CLUSTER, id, directory);
    config.access = mode::access();
    config.profile = RaftProfile::from_measured(Duration::ZERO, Duration::from_millis(60));
    config
}

pub(crate) fn client_config(timeout: Duration) -> ClientConfig {
    let mut config = ClientConfig::new(CLUSTER, CHAIN);
    (config.timeout, config.transport) = (timeout, mode::client());
    config
}

impl<S: StateMachine> Cluster<S> {
    /// Starts a control plane of this many nodes, and no replica.
    pub(crate) async fn new(control_nodes: u64) -> Self {
        let directories = tempfile::tempdir().unwrap();
        let (mut control, mut addresses) = (Vec::new(), Vec::new());
        for id in 1..=control_nodes {
            let (endpoint, directory) =
                (endpoint().await, directories.path().join(format!("kv{id}")));
            let config = control_config(id, directory);
            addresses.push(endpoint.local_addr().unwrap().to_string());
            control.push(KvNode::start(endpoint, config).await.unwrap());
        }
        control[0]
            .initialize((1..).zip(addresses.clone()).collect())
            .await
            .unwrap();
        let (nodes, lease) = (BTreeMap::new(), Duration::from_secs(30));
        Cluster {
            nodes,
            control,
            addresses,
            lease,
            directories,
        }
    }

    pub(crate) fn directory(&self, id: u64) -> PathBuf {
        self.directories.path().join(id.to_string())
    }

    pub(crate) fn config(&self, id: u64) -> NodeConfig {
        let control = self.addresses.clone();
        let mut config = NodeConfig::new(CLUSTER, control, CHAIN, id, self.directory(id));
        (config.lease, config.snapshot_after_bytes) = (self.lease, 10_000);
        (config.replica_keys, config.control_transport) = (mode::access().nodes, mode::client());
        config
    }

    /// Starts a replica at a new address.
    pub(crate) async fn launch(&mut self, config: NodeConfig) -> &ChainNode<S> {
        let (id, node) = (config.id, ChainNode::start(endpoint().await, config).await);
        self.nodes.insert(id, node.unwrap());
        &self.nodes[&id]
    }

    /// Starts replicas, each once the previous one is a member.
    pub(crate) async fn add(&mut self, ids: impl IntoIterator<Item = u64>) {
        for id in ids {
            self.launch(self.config(id)).await.serving().await.unwrap();
        }
    }

    pub(crate) async fn stop(&mut self, id: u64) {
        self.nodes.remove(&id).unwrap().shutdown().await.unwrap();
    }

    /// Kills all replicas at once, and ends their leases.
    pub(crate) async fn crash(&mut self) {
        self.nodes.clear();
        self.end_leases().await;
    }

    /// Ends all leases of the chain, the newest first.
    pub(crate) async fn end_leases(&self) {
        let (kv, prefix) = (self.kv().await, format!("chain/{CHAIN}/live/"));
        let live = kv.range(prefix, None, Consistency::Linearizable).await;
        let leases = live
            .unwrap()
            .records
            .into_iter()
            .filter_map(|it| it.1.lease);
        for id in BTreeSet::from_iter(leases).into_iter().rev() {
            // A short lease may have ended already.
            let _ = kv.execute(Cmd::LeaseRevoke { id, term: None }).await;
        }
    }

    /// Runs a replica until it asks an operator to recover the chain.
    pub(crate) async fn loss_to_recover(&self, config: NodeConfig) -> Loss {
        loss_to_recover::<S>(config).await
    }

    /// Restarts the chain from a replica that cannot do so by itself.
    pub(crate) async fn recover(&mut self, mut config: NodeConfig) {
        config.recover = Some(self.loss_to_recover(config.clone()).await);
        self.launch(config).await.serving().await.unwrap();
    }

    pub(crate) async fn kv(&self) -> KvClient {
        let mut config = aqueduct_kv::ClientConfig::new(CLUSTER);
        (config.timeout, config.transport) = (TIMEOUT / 2, mode::client());
        KvClient::connect(self.addresses.clone(), config)
            .await
            .unwrap()
    }

    /// Returns the ID of a replica with this role, once there is one.
    pub(crate) async fn find(&self, role: Role) -> u64 {
        loop {
            match self
                .nodes
                .values()
                .map(ChainNode::status)
                .find(|it| it.role == role)
            {
                Some(status) => return status.id,
                None => sleep(Duration::from_millis(10)).await,
            }
        }
    }

    pub(crate) async fn client(&self) -> ChainClient<S> {
        let connecting = ChainClient::connect(self.addresses.clone(), client_config(TIMEOUT / 2));
        connecting.await.unwrap()
    }
}

/// Runs a replica until it asks an operator to recover the chain.
pub(crate) async fn loss_to_recover<S: StateMachine>(config: NodeConfig) -> Loss {
    let node = ChainNode::<S>::start(endpoint().await, config)
        .await
        .unwrap();
    until(|| node.loss_to_recover().is_some() || node.status().is_serving).await;
    let loss = node.loss_to_recover().expect("it needs an operator");
    let stopped = node.shutdown().await;
    assert!(
        matches!(stopped, Ok(()) | Err(NodeError::Unregistered)),
        "{stopped:?}"
    );
    loss
}

pub(crate) async fn value(client: &ChainClient<Store>, key: &'static str) -> Option<Bytes> {
    client
        .get(key, ReadFrom::Tail)
        .await
        .unwrap()
        .map(|it| it.value)
}

/// Clients that read and write a few keys until they are stopped.
pub(crate) struct Load {
    recorder: Recorder,
    writes: Arc<AtomicUsize>,
    stops: Arc<AtomicBool>,
    clients: JoinSet<()>,
}

impl Load {
    pub(crate) async fn start(cluster: &Cluster) -> Load {
        let (recorder, writes, stops, clients) = Default::default();
        let mut load = Load {
            recorder,
            writes,
            stops,
            clients,
        };
        let started = Arc::new(AtomicUsize::new(0));
        for (seed, from) in (0..).zip([ReadFrom::Tail, ReadFrom::Any, ReadFrom::Replica(1)]) {
            let (client, recorder) = (cluster.client().await, load.recorder.clone());
            let (writes, stops, started) =
                (load.writes.clone(), load.stops.clone(), started.clone());
            load.clients.spawn(async move {
                let mut random = Random::new(seed);
                while !stops.load(Ordering::Relaxed) {
                    let key = format!("k{}", started.fetch_add(1, Ordering::Relaxed) / 30);
                    let value = random.next() % 3;
                    let call = match random.below(6) {
                        0 => Call::Put(value),
                        1 => Call::Delete,
                        2 => Call::Swap {
                            expect: Some(value),
                            value: Some(value + 1),
                        },
                        _ => Call::Get,
                    };
                    let open = recorder.call(&key, call.clone());
                    open.reply(execute(&client, key, &call, from).await.unwrap());
                    writes.fetch_add(usize::from(call != Call::Get), Ordering::Relaxed);
                    sleep(Duration::from_millis(2)).await;
                }
            });
        }
        load.progress().await;
        load
    }

    /// Waits until some writes that started after this call have completed.
    pub(crate) async fn progress(&self) {
        let wanted = self.writes.load(Ordering::Relaxed) + 20;
        until(|| self.writes.load(Ordering::Relaxed) >= wanted).await;
    }

    /// Checks the history, and that all replicas end up with the same state.
    pub(crate) async fn finish(self, cluster: &Cluster) {
        self.progress().await;
        self.stops.store(true, Ordering::Relaxed);
        self.clients.join_all().await;
        let client = cluster.client().await;
        for key in self.recorder.histories().into_keys() {
            let open = self.recorder.call(&key, Call::Get);
            open.reply(
                execute(&client, key, &Call::Get, ReadFrom::Any)
                    .await
                    .unwrap(),
            );
        }
        for (key, history) in self.recorder.histories() {
            assert!(is_linearizable(&history), "key {key}: {history:#?}");
        }
        until(|| {
            let states = Vec::from_iter(cluster.nodes.values().map(|it| it.inspect(Store::clone)));
            states.iter().all(|it| *it == states[0])
        })
        .await;
    }
}

async fn execute(
    client: &ChainClient<Store>,
    key: String,
    call: &Call,
    from: ReadFrom,
) -> Result<Reply, ChainError> {
    let bytes = |value: u64| Bytes::copy_from_slice(&value.to_be_bytes());
    let number = |found: Option<Versioned>| {
        found.map(|it| u64::from_be_bytes(it.value[..].try_into().unwrap()))
    };
    Ok(match *call {
        Call::Put(value) => client.put(key, bytes(value)).await.map(|_| Reply::Done)?,
        Call::Delete => client.delete(key).await.map(|_| Reply::Done)?,
        Call::Swap { expect, value } => {
            let expect = expect.map_or(Expect::Absent, |it| Expect::Value(bytes(it)));
            let swapped = client.cas(key, expect, value.map(bytes)).await?;
            swapped.map_or_else(|found| Reply::Not(number(found)), |_| Reply::Done)
        }
        _ => Reply::Value(number(client.get(key, from).await?)),
    })
}
