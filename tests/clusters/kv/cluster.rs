//! Runs a cluster on loopback in one process, and tests what clients see while nodes restart.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aqueduct::tokio::Endpoint;
use aqueduct_clusters::paths::LongPaths;
use aqueduct_kv::fence::FencedStore;
use aqueduct_kv::{
    ClientConfig, Consistency, Expect, KvClient, KvError, KvNode, Limits, NodeConfig, NodeError,
    WriteOnce,
};
use aqueduct_raft::RaftProfile;
use aqueduct_testkit::random::Random;
use aqueduct_testkit::tier;
use bytes::Bytes;
use tempfile::TempDir;

use crate::kv::history::Recorder;
use crate::kv::linearizability::is_linearizable;
use crate::kv::mode;
use crate::kv::register::{Call, Reply};

pub(crate) const CLUSTER: u128 = 0xA9;
/// A generous timeout for any one step. The tests do not assert how long steps take.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Cluster {
    directories: TempDir,
    pub(crate) nodes: BTreeMap<u64, KvNode>,
    pub(crate) addresses: BTreeMap<u64, SocketAddr>,
    pub(crate) paths: LongPaths,
}

impl Cluster {
    pub(crate) fn empty() -> Self {
        Cluster {
            directories: tempfile::tempdir().unwrap(),
            nodes: BTreeMap::new(),
            addresses: BTreeMap::new(),
            paths: LongPaths::default(),
        }
    }

    pub(crate) async fn start() -> Self {
        Cluster::of(3).await
    }

    pub(crate) async fn of(count: u64) -> Self {
        let mut cluster = Cluster::empty();
        for id in 1..=count {
            cluster.start_node(id).await;
        }
        cluster.nodes[&1]
            .initialize(cluster.members())
            .await
            .unwrap();
        cluster
    }

    /// Starts three nodes that reach each other over long paths.
    pub(crate) async fn distant() -> Self {
        let (mut cluster, mut members) = (Cluster::empty(), BTreeMap::new());
        for id in 1..=3 {
            cluster.start_node(id).await;
            members.insert(id, cluster.paths.to(cluster.addresses[&id]));
        }
        cluster.nodes[&1].initialize(members).await.unwrap();
        cluster
    }

    pub(crate) fn members(&self) -> BTreeMap<u64, String> {
        let members = self.addresses.iter();
        members
            .map(|(id, address)| (*id, address.to_string()))
            .collect()
    }

    pub(crate) fn path(&self, name: impl ToString) -> PathBuf {
        self.directories.path().join(name.to_string())
    }

    pub(crate) fn config(&self, id: u64) -> NodeConfig {
        let mut config = NodeConfig::new(CLUSTER, id, self.path(id));
        // Use timeouts that tolerate a busy machine.
        config.profile = RaftProfile::from_measured(Duration::ZERO, Duration::from_millis(60));
        config.snapshot_after = 50;
        config.access = mode::access();
        config
    }

    pub(crate) async fn start_node(&mut self, id: u64) {
        self.try_start(self.config(id)).await.unwrap();
    }

    pub(crate) async fn start_node_with(&mut self, id: u64, limits: Limits) {
        let mut config = self.config(id);
        config.limits = limits;
        self.try_start(config).await.unwrap();
    }

    /// Starts a node at its earlier address, if it had one.
    pub(crate) async fn try_start(&mut self, config: NodeConfig) -> Result<(), NodeError> {
        let id = config.id;
        let endpoint = bind(self.addresses.get(&id).copied()).await;
        self.addresses.insert(id, endpoint.local_addr().unwrap());
        self.nodes
            .insert(id, KvNode::start(endpoint, config).await?);
        Ok(())
    }

    /// Waits until every running node has applied what this client has seen.
    pub(crate) async fn catch_up(&self, client: &KvClient) {
        for node in self.nodes.values() {
            node.store().wait_applied(client.token()).await;
        }
    }

    /// Stops a node without a leadership transfer, and waits until its files are closed.
    pub(crate) async fn stop_node(&mut self, id: u64) {
        let node = self.nodes.remove(&id).unwrap();
        node.raft().shutdown().await.unwrap();
        node.shutdown().await.unwrap();
    }

    pub(crate) async fn stop_all(&mut self) {
        for id in Vec::from_iter(self.nodes.keys().copied()) {
            self.stop_node(id).await;
        }
    }

    pub(crate) async fn client(&self) -> KvClient {
        self.client_near(None).await
    }

    /// Connects a client that prefers this node for reads.
    pub(crate) async fn client_near(&self, id: Option<u64>) -> KvClient {
        let mut config = ClientConfig::new(CLUSTER);
        config.transport = mode::client();
        config.near = id.map(|id| self.addresses[&id].to_string());
        config.timeout = STEP_TIMEOUT;
        let seeds = self.addresses.values().map(ToString::to_string).collect();
        KvClient::connect(seeds, config).await.unwrap()
    }

    pub(crate) async fn leader(&self) -> u64 {
        loop {
            let running = self.nodes.values().map(KvNode::status);
            let leading = running.filter(|status| status.state == "Leader" && status.has_quorum);
            if let Some(leader) = leading.max_by_key(|status| status.term) {
                return leader.id;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

/// Replaces the directory `to` with a copy of `from`.
pub(crate) fn copy_directory(from: &Path, to: &Path) {
    let _ = std::fs::remove_dir_all(to);
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            copy_directory(&from, &to);
        } else {
            std::fs::copy(from, to).unwrap();
        }
    }
}

pub(crate) async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Reads a key linearizably.
pub(crate) async fn value(client: &KvClient, key: &'static str) -> Option<Bytes> {
    let found = client.get(key, Consistency::Linearizable).await.unwrap();
    found.map(|record| record.value)
}

async fn bind(address: Option<SocketAddr>) -> Endpoint {
    // A stopped node's socket closes only after the runtime has dropped its tasks, so retry.
    for _ in 0..2_000 {
        match mode::bind(address).await {
            Ok(endpoint) => return endpoint,
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            Err(error) => panic!("{error}"),
        }
    }
    panic!("the address is still in use");
}

pub(crate) fn run<F: Future<Output = ()> + Send + 'static>(test: F) {
    let _shared = crate::solo::share_machine();
    run_unguarded(Box::pin(test));
}

/// Like [`run`], for a caller that has the machine to itself.
pub(crate) fn run_unguarded(test: Pin<Box<dyn Future<Output = ()> + Send>>) {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let within = tokio::time::timeout(STEP_TIMEOUT * 3, tokio::spawn(test));
        within.await.expect("in time").unwrap();
    });
}

#[test]
fn cluster_serves_put_get_cas_and_delete() {
    run(async {
        let cluster = Cluster::start().await;
        let client = cluster.client().await;
        let rev = client.put("a", "1").await.unwrap();
        let found = client.get("a", Consistency::Linearizable).await.unwrap();
        let found = found.unwrap();
        assert_eq!((found.value, found.mod_rev), ("1".into(), rev));
        let swapped = client.cas("a", Expect::Rev(rev), Some("2".into())).await;
        assert!(swapped.unwrap().unwrap() > rev);
        let not = client.cas("a", Expect::Rev(rev), None).await.unwrap();
        assert_eq!(not.unwrap_err().map(|there| there.value), Some("2".into()));
        let token = client.token();
        let found = client.get("a", Consistency::Sequential(token)).await;
        assert_eq!(found.unwrap().map(|found| found.value), Some("2".into()));
        assert!(client.delete("a").await.unwrap());
        assert!(!client.delete("a").await.unwrap());
        let once = client.write_once("o", "x").await.unwrap();
        assert!(matches!(once, WriteOnce::Written(_)));
        let twice = client.write_once("o", "y").await.unwrap();
        assert!(matches!(twice, WriteOnce::Already(first) if first.value == "x"));
        assert!(matches!(
            client.put("o", "z").await,
            Err(KvError::Refused(_))
        ));
        let range = client.range("", None, Consistency::Linearizable).await;
        assert_eq!(range.unwrap().records.len(), 1);
        client.close().await.unwrap();
    });
}

#[test]
fn watch_sees_every_event_once_in_order() {
    run(async {
        let cluster = Cluster::start().await;
        let (writer, watcher) = (cluster.client().await, cluster.client().await);
        let begin = writer.put("w/0", "0").await.unwrap();
        let writing = tokio::spawn(async move {
            for number in 1..=30 {
                let key = format!("w/{number}");
                writer.put(key, number.to_string()).await.unwrap();
            }
            writer.delete("w/7").await.unwrap();
        });
        let (mut keys, mut at) = (Vec::new(), begin);
        while keys.len() < 31 {
            let (events, upto) = watcher.watch("w/", at).await.unwrap();
            keys.extend(
                events
                    .into_iter()
                    .map(|event| (event.key, event.record.is_some())),
            );
            at = upto;
        }
        writing.await.unwrap();
        let expected = (1..=30).map(|number| (Bytes::from(format!("w/{number}")), true));
        let expected: Vec<_> = expected.chain([("w/7".into(), false)]).collect();
        assert_eq!(keys, expected);
    });
}

/// Clients read and write a few keys at all nodes while the leader is stopped repeatedly. This also
/// covers scenarios R5 and R18 in tests/README.md.
#[test]
fn k1_k8_histories_are_linearizable_across_failovers() {
    check_histories_across_failovers(Cluster::start());
}

#[test]
#[ignore = "runs in the full tier"]
fn k1_k8_histories_are_linearizable_on_long_paths() {
    check_histories_across_failovers(Cluster::distant());
}

fn check_histories_across_failovers(cluster: impl Future<Output = Cluster> + Send + 'static) {
    const SEED: u64 = 7;
    run(async {
        let mut cluster = cluster.await;
        let recorder = Recorder::default();
        let stop = Arc::new(AtomicBool::new(false));
        let mut clients = Vec::new();
        for number in 0..4 {
            // One client reads at each node, and one at the last known leader.
            let client = cluster.client_near((number > 0).then_some(number)).await;
            let work = work(client, recorder.clone(), Arc::clone(&stop), SEED + number);
            clients.push(tokio::spawn(work));
        }
        for _ in 0..3 {
            let leader = cluster.leader().await;
            cluster.stop_node(leader).await;
            cluster.leader().await;
            // Make the new leader commit a write.
            let other = cluster.client().await;
            other.put("between", "x").await.unwrap();
            cluster.start_node(leader).await;
        }
        stop.store(true, Ordering::Relaxed);
        let mut operations = 0;
        for client in clients {
            operations += client.await.unwrap();
        }
        let histories = recorder.histories();
        for (key, history) in &histories {
            assert!(
                is_linearizable(history),
                "seed {SEED}, key {key}: {history:#?}"
            );
        }
        println!("{operations} operations on {} keys", histories.len());
    });
}

/// Runs random operations until `stop` is set, and returns their number. It moves on to new keys
/// regularly, so that histories stay short.
pub(crate) async fn work(
    client: KvClient,
    recorder: Recorder,
    stop: Arc<AtomicBool>,
    seed: u64,
) -> usize {
    let mut random = Random::new(seed);
    let mut done = 0;
    while !stop.load(Ordering::Relaxed) {
        let key = format!("k{}-{}", random.below(2), done / 25);
        let value = u64::try_from(random.below(5)).unwrap();
        let call = match random.below(4) {
            0 => Call::Put(value),
            1 => Call::Swap {
                expect: Some(value),
                value: Some(value + 1),
            },
            _ => Call::Get,
        };
        let open = recorder.call(&key, call.clone());
        if let Some(reply) = execute(&client, &key, &call).await {
            open.reply(reply);
        }
        done += 1;
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    done
}

pub(crate) fn number(value: &Bytes) -> u64 {
    std::str::from_utf8(value).unwrap().parse().unwrap()
}

/// Executes a call, and returns `None` if its outcome is unknown.
async fn execute(client: &KvClient, key: &str, call: &Call) -> Option<Reply> {
    let key = Bytes::copy_from_slice(key.as_bytes());
    let text = |value: u64| Bytes::from(value.to_string());
    match *call {
        Call::Put(value) => client.put(key, text(value)).await.ok().map(|_| Reply::Done),
        Call::Swap {
            expect: Some(expect),
            value,
        } => {
            let expect = Expect::Value(text(expect));
            let swapped = client.cas(key, expect, value.map(text)).await.ok()?;
            Some(match swapped {
                Ok(_) => Reply::Done,
                Err(there) => Reply::Not(there.map(|there| number(&there.value))),
            })
        }
        _ => {
            let found = client.get(key, Consistency::Linearizable).await.ok()?;
            Some(Reply::Value(found.map(|found| number(&found.value))))
        }
    }
}

/// Without a majority, a linearizable read fails within its deadline, and an eventual read reports
/// the index that it reflects.
#[test]
fn k7_minority_serves_only_eventual_reads() {
    run(async {
        let mut cluster = Cluster::start().await;
        let client = cluster.client().await;
        let rev = client.put("a", "1").await.unwrap();
        let last = cluster.leader().await;
        for id in [1, 2, 3].into_iter().filter(|id| *id != last) {
            cluster.stop_node(id).await;
        }
        let mut config = ClientConfig::new(CLUSTER);
        config.transport = mode::client();
        config.timeout = Duration::from_secs(tier(1, 3));
        let address = cluster.addresses[&last].to_string();
        let alone = KvClient::connect(vec![address.clone()], config.clone()).await;
        assert!(matches!(
            alone,
            Err(KvError::Unavailable { .. } | KvError::Unknown)
        ));
        let later = config.timeout + Duration::from_secs(1);
        let alone = KvClient::without_session(vec![address.clone()], config.clone()).unwrap();
        // Timers of one runtime fire in order, so the client's own timeout fires before this longer
        // one, even on a slow machine.
        let strict = tokio::time::timeout(later, alone.find("a", Consistency::Linearizable));
        let strict = strict.await.expect("it ends by its own deadline");
        assert!(
            matches!(strict, Err(KvError::Unavailable { .. })),
            "{strict:?}"
        );
        config.timeout = Duration::from_secs(3);
        let alone = KvClient::without_session(vec![address], config).unwrap();
        let old = alone.find("a", Consistency::Eventual).await.unwrap();
        assert_eq!(old.records[0].1.value, "1");
        assert!(old.applied_index >= rev);
        cluster.start_node(last % 3 + 1).await;
        let found = client.get("a", Consistency::Linearizable).await.unwrap();
        assert_eq!(found.map(|found| found.value), Some("1".into()));
    });
}

#[test]
fn successive_lock_holders_get_increasing_tokens() {
    run(async {
        let cluster = Cluster::start().await;
        let ttl = Duration::from_secs(20);
        let store = Arc::new(std::sync::Mutex::new(FencedStore::new(Vec::new())));
        let mut holders = Vec::new();
        for number in 0..4 {
            let client = cluster.client().await;
            let store = Arc::clone(&store);
            holders.push(tokio::spawn(async move {
                let guard = client.lock("job", ttl).await.unwrap();
                assert!(guard.is_held());
                store
                    .lock()
                    .unwrap()
                    .check(guard.token())
                    .unwrap()
                    .push(number);
                let token = guard.token();
                guard.release().await.unwrap();
                token
            }));
        }
        let mut tokens = std::collections::BTreeSet::new();
        for holder in holders {
            tokens.insert(holder.await.unwrap());
        }
        let store = store.lock().unwrap();
        assert_eq!((tokens.len(), store.inner().len()), (4, 4));
    });
}

/// The leader here is a client that won `KvClient::campaign`. If it disappears, another client
/// replaces it when its lease expires, even across a Raft failover.
#[test]
fn waiting_client_wins_campaign_after_holders_lease_expires() {
    run(async {
        let mut cluster = Cluster::start().await;
        let (first, second) = (cluster.client().await, cluster.client().await);
        let ttl = Duration::from_secs(3);
        let guard = first.campaign("group", "first", ttl).await.unwrap();
        let token = guard.token();
        let waiting = tokio::spawn(async move {
            let guard = second
                .campaign("group", "second", Duration::from_secs(20))
                .await;
            guard.unwrap().token()
        });
        drop(guard);
        let leader = cluster.leader().await;
        cluster.stop_node(leader).await;
        assert!(waiting.await.unwrap() > token);
    });
}
