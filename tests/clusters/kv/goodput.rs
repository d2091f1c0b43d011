//! A store whose clients keep starting more writes than it can replicate.

use std::time::Duration;

use aqueduct_kv::{ClientConfig, KvClient};
use aqueduct_raft::RaftProfile;
use aqueduct_testkit::tier;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::kv::cluster::{CLUSTER, Cluster, run};
use crate::kv::mode;
use crate::open_loop::{TIMEOUT, VALUE, check_cases, keeps_goodput, slow_path};

#[test]
#[ignore = "runs in the full tier"]
fn store_writes_succeed_under_a_lasting_overload() {
    check_cases(overload);
}

/// The path needs longer than the timeout for all writes, and a quarter of it for those in flight.
#[test]
fn bulk_load_may_take_longer_than_the_timeout() {
    run(async {
        let (mut cluster, count) = (Cluster::empty(), tier(900, 10_000));
        cluster.start_node(1).await;
        // The client would leave the slow path if the node advertised its own address.
        let (path, mut members) = (slow_path(cluster.addresses[&1]), cluster.members());
        members.insert(1, path.local_addr().to_string());
        cluster.nodes[&1].initialize(members).await.unwrap();
        cluster.leader().await;
        let mut config = ClientConfig::new(CLUSTER);
        (config.timeout, config.transport) = (TIMEOUT * 2, mode::client());
        let client = KvClient::connect(vec![path.local_addr().to_string()], config);
        let (client, mut puts) = (client.await.unwrap(), JoinSet::new());
        let start = Instant::now();
        for number in 0..count {
            let client = client.clone();
            puts.spawn(async move { client.put(format!("{number}"), VALUE).await.unwrap() });
        }
        puts.join_all().await;
        assert_eq!(cluster.nodes[&1].status().records, count);
        assert!(start.elapsed() > TIMEOUT * 2, "the load was too short");
    });
}

async fn overload((count, percent): (usize, u32)) -> bool {
    let mut cluster = Cluster::empty();
    for id in 1..=2 {
        let mut config = cluster.config(id);
        config.profile = RaftProfile::from_measured(Duration::ZERO, Duration::from_millis(200));
        config.snapshot_after = u64::MAX;
        cluster.try_start(config).await.unwrap();
    }
    let (path, mut members) = (slow_path(cluster.addresses[&2]), cluster.members());
    members.insert(2, path.local_addr().to_string());
    cluster.nodes[&1].initialize(members).await.unwrap();
    let seeds = vec![cluster.addresses[&cluster.leader().await].to_string()];
    let (mut clients, mut config) = (Vec::new(), ClientConfig::new(CLUSTER));
    (config.timeout, config.transport) = (TIMEOUT, mode::client());
    // On a busy host, connecting can outlast the short timeout.
    while clients.len() < count {
        let client = KvClient::connect(seeds.clone(), config.clone());
        clients.extend(client.await.ok());
    }
    keeps_goodput(&clients, percent, |client, number| async move {
        client.put(number.to_string(), VALUE).await.is_ok()
    })
    .await
}
