//! Tests the client's guarantees under cancellation, oversized requests, contention and timeouts.

use std::time::Duration;

use aqueduct_kv::{
    Answer, ClientConfig, Cmd, Consistency, Expect, KvClient, KvError, Limits, Op, Refusal, Txn,
};
use aqueduct_testkit::tier;
use tokio::task::JoinSet;

use crate::kv::cluster::{CLUSTER, Cluster, run};
use crate::kv::members::silent_socket;

/// A session caches 256 unacknowledged responses, and this test cancels more writes than that.
#[test]
fn cancelled_writes_do_not_fill_session_response_cache() {
    run(async {
        let cluster = Cluster::of(tier(1, 3)).await;
        let client = cluster.client().await;
        client.put("a", "0").await.unwrap();
        let leader = cluster.leader().await;
        let store = cluster.nodes[&leader].store();
        for number in 0..600 {
            // Cancel the write after it is applied, but before its response arrives.
            tokio::select! {
                biased;
                () = store.wait_applied(store.applied_index() + 1) => {}
                _ = client.put("a", number.to_string()) => {}
            }
        }
        client.put("a", "last").await.unwrap();
    });
}

fn txn(then: Vec<Op>) -> Txn {
    let (cmp, els) = (Vec::new(), Vec::new());
    Txn { cmp, then, els }
}

/// The responses of either burst exceed the 1 MiB that a session caches.
#[test]
fn writes_wait_while_their_responses_fill_the_session() {
    run(async {
        let cluster = Cluster::of(1).await;
        let client = cluster.client().await;
        client.put("large", vec![7; 100_000]).await.unwrap();
        let put = |key: String| Op::Put {
            key: key.into(),
            value: "x".into(),
            lease: None,
        };
        let puts = (0..200).map(|n| Vec::from_iter((0..100).map(|it| put(format!("{n}/{it}")))));
        let gets = (0..60).map(|_| {
            vec![Op::Get {
                key: "large".into(),
            }]
        });
        for burst in [Vec::from_iter(puts), Vec::from_iter(gets)] {
            let calls = JoinSet::from_iter(burst.into_iter().map(|ops| {
                let client = client.clone();
                async move { (ops.len(), client.txn(txn(ops)).await.unwrap()) }
            }));
            for (count, answer) in calls.join_all().await {
                assert!(matches!(answer, Answer::Txn { results, .. } if results.len() == count));
            }
        }
        assert_eq!(cluster.nodes[&1].status().records, 20_001);
    });
}

#[test]
fn write_fails_if_an_empty_session_has_no_room() {
    run(async {
        let (mut cluster, mut limits) = (Cluster::empty(), Limits::default());
        limits.session_bytes = 0;
        cluster.start_node_with(1, limits).await;
        let initializing = cluster.nodes[&1].initialize(cluster.members());
        initializing.await.unwrap();
        let put = cluster.client().await.put("a", "1").await;
        assert_eq!(put, Err(KvError::Refused(Refusal::SessionFull)));
    });
}

/// An entry with oversized keys could not be replicated, and would block the log forever.
#[test]
fn oversized_commands_never_enter_the_log() {
    run(async {
        let cluster = Cluster::start().await;
        let client = cluster.client().await;
        let rev = client.put("a", "0").await.unwrap();
        let refused = client.delete("x".repeat(3 << 20)).await;
        assert!(matches!(refused, Err(KvError::Refused(_))), "{refused:?}");
        let never_sent = client.put("x", vec![0; 5 << 20]).await;
        assert!(
            matches!(never_sent, Err(KvError::Invalid(_))),
            "{never_sent:?}"
        );
        assert_eq!(client.put("a", "1").await.unwrap(), rev + 1);
    });
}

#[test]
fn every_response_advances_clients_last_seen_revision() {
    run(async {
        let cluster = Cluster::start().await;
        let (one, other) = (cluster.client().await, cluster.client().await);
        let rev = other.put("a", "1").await.unwrap();
        let refused = one.cas("a", Expect::Absent, None).await.unwrap();
        assert!(refused.is_err() && one.token() >= rev);

        other.delete("a").await.unwrap();
        let deleted = other.token();
        let refused = one.cas("a", Expect::Exists, None).await.unwrap();
        assert!(
            refused.is_err() && one.token() >= deleted,
            "the token covers the delete"
        );

        let rev = other.put("a", "2").await.unwrap();
        let (events, _) = one.watch("a", deleted).await.unwrap();
        assert_eq!(events.last().map(|event| event.rev), Some(rev));
        assert!(one.token() >= rev);

        let rev = other.put("a", "3").await.unwrap();
        for node in cluster.nodes.values() {
            node.store().wait_applied(rev).await;
        }
        one.get("a", Consistency::Eventual).await.unwrap();
        assert!(one.token() >= rev, "or a sequential read could go back");
    });
}

/// A client that waits for a lock writes nothing to the log, even while keys with names similar to
/// the lock's change.
#[test]
fn lock_waiters_append_no_log_entries() {
    run(async {
        let cluster = Cluster::start().await;
        let (holder, waiter) = (cluster.client().await, cluster.client().await);
        let ttl = Duration::from_secs(60);
        let held = holder.lock("job", ttl).await.unwrap();
        let waiting = tokio::spawn(async move { waiter.lock("job", ttl).await.unwrap().token() });
        for _ in 0..20 {
            holder.put("lock/job-of-others", "x").await.unwrap();
        }
        let begin = holder.put("lock/job-of-others", "x").await.unwrap();
        for _ in 0..20 {
            holder.put("lock/job-of-others", "x").await.unwrap();
        }
        assert_eq!(holder.token(), begin + 20);
        let token = held.token();
        held.release().await.unwrap();
        assert!(waiting.await.unwrap() > token);
    });
}

#[test]
fn simultaneous_lease_expiries_share_log_entries() {
    const LEASES: u64 = 300;
    run(async {
        let cluster = Cluster::of(tier(1, 3)).await;
        let client = cluster.client().await;
        let ttl_ms = 5_000;
        for _ in 0..LEASES {
            client.execute(Cmd::LeaseGrant { ttl_ms }).await.unwrap();
        }
        let granted = client.put("a", "x").await.unwrap();
        let leader = cluster.leader().await;
        let store = cluster.nodes[&leader].store();
        while store.read(|state| state.leases().count()) > 0 {
            store.wait_applied(store.applied_index() + 1).await;
        }
        let entries = store.applied_index() - granted;
        println!("{LEASES} leases ended with {entries} entries");
        assert!(entries < LEASES / 3);
    });
}

/// Connecting, waiting for a response and finding a new leader must share one deadline. The test
/// runs in virtual time.
#[tokio::test(start_paused = true)]
async fn call_ends_at_its_total_timeout() {
    let ((_one, first), (_other, second)) = (silent_socket(), silent_socket());
    let mut config = ClientConfig::new(CLUSTER);
    config.timeout = config.attempt;
    let end = tokio::time::Instant::now() + config.timeout + Duration::from_millis(10);
    let client = KvClient::without_session(vec![first, second], config).unwrap();
    let put = tokio::time::timeout_at(end, client.put("a", "1")).await;
    assert!(
        matches!(put, Ok(Err(KvError::Unavailable { .. }))),
        "{put:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn member_refresh_times_out_on_silent_nodes() {
    let silent = [(); 8].map(|()| std::net::UdpSocket::bind("127.0.0.1:0").unwrap());
    let seeds = silent.iter().map(|it| it.local_addr().unwrap().to_string());
    let mut config = ClientConfig::new(CLUSTER);
    config.timeout = config.attempt * 5 / 2;
    let client = KvClient::without_session(seeds.collect(), config).unwrap();
    let synced = client.sync_members().await;
    assert!(
        matches!(synced, Err(KvError::Unavailable { tried: 3, .. })),
        "{synced:?}"
    );
}
