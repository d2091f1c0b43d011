//! Commands that cannot share a revision: writes to one key, and writes under leases.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use aqueduct_kv::{Answer, Cmd, Expect, KvClient, Mutex};
use aqueduct_testkit::random::Random;
use aqueduct_testkit::relay::{Impairments, Relay};
use aqueduct_testkit::tier;
use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::kv::cluster::{Cluster, STEP_TIMEOUT, number, run, until, value};
use crate::kv::history::Recorder;
use crate::kv::linearizability::is_linearizable;
use crate::kv::register::{Call, Reply};

const GRANT: Cmd = Cmd::LeaseGrant { ttl_ms: 600_000 };

fn put(key: impl Into<Bytes>, value: u64, lease: Option<u64>) -> Cmd {
    let (key, value) = (key.into(), value.to_string().into());
    Cmd::Put { key, value, lease }
}

async fn revision(client: &KvClient, cmd: Cmd) -> u64 {
    match client.execute(cmd).await.unwrap() {
        Answer::Written { rev } | Answer::Granted { id: rev } => rev,
        other => panic!("{other:?}"),
    }
}

/// Starts two nodes. Node 1 leads, and keeps accepting writes while the relay to node 2 is cut.
async fn pair() -> (Cluster, Relay) {
    let mut cluster = Cluster::empty();
    for id in [1, 2] {
        let mut config = cluster.config(id);
        config.profile.election_max = STEP_TIMEOUT;
        cluster.try_start(config).await.unwrap();
    }
    let relay = Relay::start(cluster.addresses[&2], Impairments::default());
    let (mut members, leader) = (cluster.members(), &cluster.nodes[&1]);
    members.insert(2, relay.local_addr().to_string());
    leader.initialize(members).await.unwrap();
    (cluster, relay)
}

#[test]
fn uncommitted_commands_are_limited_in_size() {
    run(async {
        let (cluster, relay) = pair().await;
        let client = cluster.client().await;
        let before = client.put("first", "").await.unwrap();
        relay.cut(true);
        let writes = JoinSet::from_iter((0..12).map(|n| {
            let client = client.clone();
            async move { client.put("large", vec![n; 1 << 20]).await.unwrap() }
        }));
        let metrics = &cluster.nodes[&1].raft().metrics();
        let logged = |count: u64| {
            until(move || metrics.borrow_watched().last_log_index >= Some(before + count))
        };
        logged(8).await;
        assert!(timeout(Duration::from_secs(1), logged(12)).await.is_err());
        relay.cut(false);
        assert_eq!(BTreeSet::from_iter(writes.join_all().await).len(), 12);
    });
}

#[test]
fn conflicting_commands_are_logged_before_any_of_them_commits() {
    run(async {
        let (cluster, relay) = pair().await;
        let client = cluster.client().await;
        let lease = revision(&client, GRANT).await;
        relay.cut(true);
        let mut writes = JoinSet::new();
        for n in 0..10 {
            let contender = Mutex::lock(&n.to_string(), "me", lease).acquire();
            for cmd in [GRANT, contender, put("hot", n, Some(lease))] {
                let client = client.clone();
                writes.spawn(async move { revision(&client, cmd).await });
            }
        }
        let metrics = cluster.nodes[&1].raft().metrics();
        let logged = until(|| metrics.borrow_watched().last_log_index >= Some(lease + 30));
        timeout(Duration::from_secs(10), logged)
            .await
            .expect("no command waits for a commit");
        assert!(writes.try_join_next().is_none());
        relay.cut(false);
        assert_eq!(BTreeSet::from_iter(writes.join_all().await).len(), 30);
    });
}

#[derive(Default)]
struct Load {
    recorder: Recorder,
    calls: AtomicU64,
    stops: AtomicBool,
    /// The token of the lock's latest holder.
    token: AtomicU64,
    is_locked: AtomicBool,
}

impl Load {
    /// Reads, writes and swaps one key. Returns the revision and value of each write.
    async fn write(self: Arc<Self>, client: KvClient, seed: u64) -> Vec<(u64, u64)> {
        let (mut random, mut written, mut seen) = (Random::new(seed), Vec::new(), None);
        let lease = revision(&client, GRANT).await;
        while !self.stops.load(Ordering::SeqCst) {
            let new = self.calls.fetch_add(1, Ordering::SeqCst);
            let call = match random.below(3) {
                0 => Call::Get,
                1 => Call::Put(new),
                _ => Call::Swap {
                    expect: seen,
                    value: Some(new),
                },
            };
            let open = self.recorder.call("hot", call.clone());
            let result = match call {
                Call::Get => Err(value(&client, "hot").await),
                Call::Put(_) => {
                    let lease = random.happens(0.5).then_some(lease);
                    Ok(revision(&client, put("hot", new, lease)).await)
                }
                _ => {
                    let expect =
                        seen.map_or(Expect::Absent, |it| Expect::Value(it.to_string().into()));
                    let swapped = client.cas("hot", expect, Some(new.to_string().into()));
                    swapped.await.unwrap().map_err(|it| Some(it?.value))
                }
            };
            open.reply(match result {
                Ok(rev) => {
                    written.push((rev, new));
                    seen = Some(new);
                    Reply::Done
                }
                Err(found) => {
                    seen = found.as_ref().map(number);
                    if call == Call::Get {
                        Reply::Value(seen)
                    } else {
                        Reply::Not(seen)
                    }
                }
            });
        }
        written
    }

    async fn contend(self: Arc<Self>, client: KvClient) {
        while !self.stops.load(Ordering::SeqCst) {
            let guard = client.lock("job", STEP_TIMEOUT).await.unwrap();
            assert!(!self.is_locked.swap(true, Ordering::SeqCst), "two holders");
            assert!(self.token.swap(guard.token(), Ordering::SeqCst) < guard.token());
            client.put("large", vec![7; 70_000]).await.unwrap();
            self.is_locked.store(false, Ordering::SeqCst);
            guard.release().await.unwrap();
        }
    }

    async fn progress(&self) {
        let read = || [&self.calls, &self.token].map(|it| it.load(Ordering::SeqCst));
        let [calls, token] = read();
        until(|| read()[0] > calls + 40 && read()[1] > token).await;
    }
}

/// Returns the revision and value of each write to the key, until it is deleted.
async fn watch(client: KvClient) -> Vec<(u64, u64)> {
    let (mut seen, mut at) = (Vec::new(), 0);
    loop {
        let events;
        (events, at) = client.watch("hot", at).await.unwrap();
        for event in events {
            let Some(record) = event.record else {
                return seen;
            };
            seen.push((event.rev, number(&record.value)));
        }
    }
}

/// The paths are long enough for the leader to keep several appends in flight.
#[test]
fn k1_k5_a_hot_key_a_lock_and_a_watch_stay_consistent_across_failovers() {
    for seed in 0..tier(1, 10) {
        println!("seed {seed}");
        run(fail_over_under_contention(seed));
    }
}

async fn fail_over_under_contention(seed: u64) {
    let (mut cluster, mut relays) = (Cluster::empty(), BTreeMap::new());
    // A node that installs a snapshot lacks the events before it.
    let config = |cluster: &Cluster, id| {
        let mut config = cluster.config(id);
        config.snapshot_after = u64::MAX;
        config
    };
    for id in 1..=3 {
        cluster.try_start(config(&cluster, id)).await.unwrap();
        let path = Impairments {
            delay: Duration::from_millis(8),
            loss: 0.02,
            seed,
            ..Impairments::default()
        };
        relays.insert(id, Relay::start(cluster.addresses[&id], path));
    }
    let members = relays
        .iter()
        .map(|(id, it)| (*id, it.local_addr().to_string()));
    cluster.nodes[&1]
        .initialize(members.collect())
        .await
        .unwrap();
    let (load, client) = (Arc::new(Load::default()), cluster.client().await);
    let watching = tokio::spawn(watch(client.clone()));
    let (mut writers, mut contenders) = (JoinSet::new(), JoinSet::new());
    for n in 0..6 {
        let client = cluster.client_near(Some(n % 3 + 1)).await;
        writers.spawn(load.clone().write(client.clone(), seed * 6 + n));
        contenders.spawn(load.clone().contend(client));
    }
    for _ in 0..tier(1, 4) {
        load.progress().await;
        let leader = cluster.leader().await;
        cluster.stop_node(leader).await;
        load.progress().await;
        cluster.try_start(config(&cluster, leader)).await.unwrap();
    }
    load.stops.store(true, Ordering::SeqCst);
    contenders.join_all().await;
    let mut written = writers.join_all().await.concat();
    written.sort_unstable();
    assert!(written.is_sorted_by(|a, b| a.0 < b.0), "a shared revision");
    client.delete("hot").await.unwrap();
    assert_eq!(watching.await.unwrap(), written);
    let history = &load.recorder.histories()["hot"];
    assert!(is_linearizable(history), "{history:#?}");
    let state = |id| cluster.nodes[&id].store().read(Clone::clone);
    until(|| state(1) == state(2) && state(2) == state(3)).await;
}
