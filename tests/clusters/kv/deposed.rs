//! Cuts off a leader that has pending proposals, brings it back by snapshot, and elects it again.
//!
//! These tests run on loopback, because the tasks that wait for proposals belong to `KvNode`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aqueduct::msg::tokio::RpcClient;
use aqueduct::msg::{CallOptions, ClientConfig, Codec, Hello, Postcard};
use aqueduct::tokio::Stream;
use aqueduct_kv::{Answer, Cmd, KvClient, Request};
use aqueduct_raft::internal::WIRE_VERSION;
use aqueduct_testkit::random::Random;
use aqueduct_testkit::tier;
use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use openraft::{LogIdOptionExt, ServerState};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::kv::cluster::{CLUSTER, Cluster, STEP_TIMEOUT, run, until, value, work};
use crate::kv::history::Recorder;
use crate::kv::linearizability::is_linearizable;
use crate::kv::members::silent_socket;
use crate::kv::mode;
use crate::kv::sim::seeds;

const WRITE: u16 = 0x0200;
const MEMBERS: u16 = 0x0206;
/// The first bytes of the responses that a leader without a majority may give.
const NOT_LEADER: u8 = 1;
const NO_QUORUM: u8 = 2;
const SUPERSEDED: u8 = 4;
/// The longest time for which a node keeps a small request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

impl Cluster {
    fn cut_off(&self, id: u64) {
        let all = Vec::from_iter(self.addresses.values().copied());
        self.paths.cuts.between(&[self.addresses[&id]], &all);
    }

    async fn successor(&self, id: u64) -> u64 {
        loop {
            match self.leader().await {
                leader if leader != id => return leader,
                _ => sleep(Duration::from_millis(10)).await,
            }
        }
    }

    /// Lets the others purge their logs beyond the end of this node's log, and then ends the cut.
    async fn return_by_snapshot(&self, id: u64, client: &KvClient) {
        let old = &self.nodes[&id];
        self.successor(id).await;
        let end = loop {
            let end = client.put("ballast", "").await.unwrap();
            if end > old.status().last_log_index.unwrap() + 10 {
                break end;
            }
        };
        for (_, node) in self.nodes.iter().filter(|(other, _)| **other != id) {
            while node.raft().metrics().borrow_watched().purged.index() < Some(end) {
                node.raft().trigger().snapshot().await.unwrap();
                node.raft().trigger().purge_log(end).await.unwrap();
                sleep(Duration::from_millis(50)).await;
            }
        }
        self.paths.cuts.heal();
        until(|| old.status().snapshot_index >= Some(end)).await;
    }

    /// Returns as soon as this node has won an election.
    async fn elect(&self, id: u64) {
        let (raft, lease) = (self.nodes[&id].raft(), self.config(id).profile.election_max);
        let wait = raft.wait(Some(lease * 3 / 2));
        // The other follower refuses votes while it hears the leader.
        while wait.state(ServerState::Leader, "it leads").await.is_err() {
            raft.trigger().elect(false).await.unwrap();
        }
    }

    /// Connects without a `KvClient`, whose retries would hide a request that gets no response.
    pub(crate) async fn connect(&self, id: u64) -> RpcClient {
        let stream = Stream::connect_with(self.addresses[&id], &mode::client()).await;
        let hello = Hello {
            cluster: CLUSTER,
            wire: WIRE_VERSION,
            ..Hello::default()
        };
        let client = RpcClient::over(stream.unwrap(), hello, ClientConfig::default());
        client.await.unwrap()
    }
}

/// Draws writes, lease commands and one membership change, in a random order.
fn draw_requests(random: &mut Random, lease: u64, learner: &str) -> Vec<(u16, Bytes)> {
    let mut requests = Vec::from_iter((0..2 + random.below(16)).map(|_| {
        let cmd = match random.below(4) {
            0 => Cmd::LeaseGrant { ttl_ms: 100 },
            1 => Cmd::LeaseRevoke {
                id: lease,
                term: None,
            },
            _ => put("pending", random.below(30_000), None),
        };
        (
            WRITE,
            Postcard.encode(&Request::without_session(cmd)).unwrap(),
        )
    }));
    // These add a learner, set the voters and remove a learner.
    let change = match random.below(3) {
        0 => Postcard.encode_unchecked(&(0_u8, 8_u64, learner)),
        1 => Postcard.encode(&(1_u8, vec![1_u64, 2, 3])),
        _ => Postcard.encode(&(2_u8, 8_u64)),
    };
    requests.insert(random.below(requests.len()), (MEMBERS, change.unwrap()));
    requests
}

fn put(key: &'static str, bytes: usize, lease: Option<u64>) -> Cmd {
    let (key, value) = (key.into(), vec![7; bytes].into());
    Cmd::Put { key, value, lease }
}

/// Returns a lease that holds a key and is about to expire.
async fn expiring_lease(client: &KvClient) -> u64 {
    loop {
        let granted = client.execute(Cmd::LeaseGrant { ttl_ms: 700 }).await;
        let Ok(Answer::Granted { id }) = granted else {
            panic!("{granted:?}")
        };
        if client.execute(put("leased", 1, Some(id))).await.is_ok() {
            return id;
        }
    }
}

/// Deposes the leader, and checks that it responds to every request. Returns its ID if it had
/// proposed them all, which it may not manage on a busy machine.
async fn depose(cluster: &Cluster, random: &mut Random, learner: &str) -> Option<u64> {
    let (client, id) = (cluster.client().await, cluster.leader().await);
    let (direct, lease) = (cluster.connect(id).await, expiring_lease(&client).await);
    let (mut waiters, begun) = (JoinSet::new(), Instant::now());
    cluster.cut_off(id);
    for (method, body) in draw_requests(random, lease, learner) {
        let direct = direct.clone();
        let options = CallOptions::default().with_timeout(STEP_TIMEOUT);
        waiters.spawn(async move { direct.call_with(method, body, &options).await });
        sleep(Duration::from_millis(random.next() % 15)).await;
    }
    cluster.return_by_snapshot(id, &client).await;
    (begun.elapsed() < REQUEST_TIMEOUT).then_some(())?;
    let mut has_proposed_all = true;
    for response in waiters.join_all().await {
        let response = response.expect("no waiter outlives its term");
        assert!(
            matches!(response[0], SUPERSEDED | NO_QUORUM | NOT_LEADER),
            "{response:?}"
        );
        has_proposed_all &= response[0] == SUPERSEDED;
    }
    has_proposed_all.then_some(id)
}

/// Checks that the membership changes, that leases expire, and that large writes complete. In the
/// full tier, those fill the leader's window.
async fn expect_progress(cluster: &Cluster, learner: &str) {
    let client = cluster.client().await;
    client.add_learner(9, learner).await.unwrap();
    client.remove_learner(9).await.unwrap();
    let writes = JoinSet::from_iter((0..tier(1, 12)).map(|_| {
        let client = client.clone();
        async move { client.execute(put("large", 1 << 20, None)).await.unwrap() }
    }));
    writes.join_all().await;
    assert!(value(&client, "large").await.unwrap() == vec![7; 1 << 20]);
    while value(&client, "leased").await.is_some() {
        sleep(Duration::from_millis(50)).await;
    }
    let state = |id| cluster.nodes[&id].store().read(Clone::clone);
    until(|| state(1) == state(2) && state(2) == state(3)).await;
}

async fn depose_and_elect(seed: u64) {
    let (mut random, (_socket, learner)) = (Random::new(seed), silent_socket());
    let cluster = Cluster::distant().await;
    let (recorder, stop) = (Recorder::default(), Arc::new(AtomicBool::new(false)));
    let mut clients = JoinSet::new();
    for id in 1..=3 {
        let client = cluster.client_near(Some(id)).await;
        clients.spawn(work(client, recorder.clone(), stop.clone(), random.next()));
    }
    let id = loop {
        if let Some(id) = depose(&cluster, &mut random, &learner).await {
            break id;
        }
    };
    // A follower wins only if it has the leader's whole log.
    stop.store(true, Ordering::Relaxed);
    clients.join_all().await;
    cluster.elect(id).await;
    stop.store(false, Ordering::Relaxed);
    let client = cluster.client_near(Some(id)).await;
    let client = tokio::spawn(work(client, recorder.clone(), stop.clone(), random.next()));
    expect_progress(&cluster, &learner).await;
    stop.store(true, Ordering::Relaxed);
    client.await.unwrap();
    for (key, history) in recorder.histories() {
        assert!(is_linearizable(&history), "key {key}: {history:#?}");
    }
}

#[test]
fn r20_a_leader_that_returns_by_snapshot_leaves_no_waiter_and_leads_again() {
    for seed in seeds(tier(1, 10)) {
        println!("CLUSTER_SEED={seed}");
        run(depose_and_elect(seed));
    }
}

#[test]
fn a_new_address_is_proposed_again_after_a_snapshot_has_replaced_it() {
    run(async {
        let mut cluster = Cluster::distant().await;
        let (client, moves) = (cluster.client().await, cluster.leader().await);
        let (id, address) = (moves % 3 + 1, cluster.paths.to(cluster.addresses[&moves]));
        cluster.catch_up(&client).await;
        cluster.stop_node(id).await;
        let mut config = cluster.config(id);
        config.moved.insert(moves, address.clone());
        cluster.try_start(config).await.unwrap();
        let member = (moves, address);
        let has_address = |id| cluster.nodes[&id].status().nodes.contains(&member);

        cluster.elect(id).await;
        // It proposes the address only once it has committed an entry.
        let wait = cluster.nodes[&id].raft().wait(Some(STEP_TIMEOUT));
        let has_committed = wait.metrics(
            |it| {
                it.local_committed
                    .is_some_and(|id| id.leader_id.term == it.current_term)
            },
            "it has committed",
        );
        has_committed.await.unwrap();
        cluster.cut_off(id);
        until(|| has_address(id)).await;
        // The node learns of a later term well before the snapshot removes its entry.
        let successor = cluster.nodes[&cluster.successor(id).await].raft();
        let heartbeat = AppendEntriesRequest {
            vote: successor.metrics().borrow_watched().vote,
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        let deposed = cluster.nodes[&id].raft().append_entries(heartbeat);
        deposed.await.unwrap().unwrap();
        cluster.return_by_snapshot(id, &client).await;
        cluster.elect(id).await;
        let stored = timeout(STEP_TIMEOUT / 2, until(|| (1..=3).all(has_address)));
        stored.await.expect("the address is stored");
    });
}
