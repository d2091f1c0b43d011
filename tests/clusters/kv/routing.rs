//! Clients whose list of nodes differs from the addresses that the members have stored.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use aqueduct_kv::internal::override_address;
use aqueduct_kv::{ClientConfig, Cmd, Consistency, Expect, KvClient, KvError, restore};
use aqueduct_testkit::relay::{Impairments, Relay};

use crate::kv::cluster::{CLUSTER, Cluster, STEP_TIMEOUT, run, until, value};
use crate::kv::members::silent_socket;
use crate::kv::mode;

fn config(timeout: Duration) -> ClientConfig {
    let mut config = ClientConfig::new(CLUSTER);
    (config.timeout, config.transport) = (timeout, mode::client());
    config
}

async fn connect(nodes: &[SocketAddr]) -> KvClient {
    let nodes = nodes.iter().map(ToString::to_string).collect();
    let connecting = KvClient::connect(nodes, config(STEP_TIMEOUT));
    connecting.await.unwrap()
}

/// Starts three nodes that reach each other, although their stored addresses lead elsewhere.
async fn stored_as(stored: [String; 3]) -> Cluster {
    let mut cluster = Cluster::empty();
    for id in 1..=3 {
        cluster.start_node(id).await;
    }
    let actual = cluster.members();
    for node in cluster.nodes.values() {
        for (id, address) in &actual {
            override_address(node, *id, address.clone());
        }
    }
    let stored = BTreeMap::from_iter((1..).zip(stored));
    cluster.nodes[&1].initialize(stored).await.unwrap();
    cluster
}

/// Returns the addresses of the nodes, with that of the leader last.
async fn leader_last(cluster: &Cluster) -> [SocketAddr; 3] {
    let leader = cluster.leader().await;
    [0, 1, 2].map(|it| cluster.addresses[&((leader + it) % 3 + 1)])
}

#[test]
fn client_never_uses_another_cluster_at_a_stored_address() {
    run(async {
        let other = Cluster::of(1).await;
        let bystander = other.client().await;
        bystander.put("a", "other").await.unwrap();
        let taken = other.members()[&1].clone();
        let mut cluster = stored_as([(); 3].map(|()| taken.clone())).await;
        let nodes = leader_last(&cluster).await;
        let client = connect(&nodes).await;
        client.put("a", "ours").await.unwrap();
        assert_eq!(value(&bystander, "a").await, Some("other".into()));

        let follower = vec![nodes[0].to_string()];
        let short = config(Duration::from_secs(3));
        let forwarded = connect(&nodes[..1]).await;
        forwarded.put("a", "forwarded").await.unwrap();
        assert_eq!(value(&client, "a").await, Some("forwarded".into()));
        assert_eq!(value(&bystander, "a").await, Some("other".into()));

        // This client learns the address from the member list, and has a connection to it.
        let reader = KvClient::without_session(follower, short).unwrap();
        reader.status(&taken).await.unwrap();
        reader.sync_members().await.unwrap();
        cluster.stop_all().await;
        let (read, backup) = tokio::join!(
            reader.get("a", Consistency::Eventual),
            reader.backup(cluster.path("backup"), Consistency::Eventual)
        );
        assert!(matches!(read, Err(KvError::Unavailable { .. })), "{read:?}");
        backup.unwrap_err();
    });
}

#[test]
fn listed_leader_is_found_although_its_stored_address_is_unreachable() {
    run(async {
        let silent = [(); 3].map(|()| silent_socket());
        let stored = silent.each_ref().map(|it| it.1.clone());
        let cluster = stored_as(stored).await;
        let client = connect(&leader_last(&cluster).await).await;
        client.sync_members().await.unwrap();
        let guard = client.lock("job", STEP_TIMEOUT).await.unwrap();
        for _ in 0..2 {
            cluster.nodes[&cluster.leader().await].hand_over().await;
            client.renew_lease(guard.lease().id()).await.unwrap();
            client.put("a", "1").await.unwrap();
        }
        guard.release().await.unwrap();

        let nodes = Vec::from(leader_last(&cluster).await.map(|it| it.to_string()));
        let admin = KvClient::without_session(nodes, config(STEP_TIMEOUT)).unwrap();
        admin.remove_learner(9).await.unwrap();
    });
}

/// Behind a load balancer, a client has one address, and cannot choose the node that it leads to.
#[test]
fn a_client_that_reaches_only_a_follower_writes_through_it_exactly_once() {
    run(async {
        let silent = [(); 3].map(|()| silent_socket());
        let mut cluster = stored_as(silent.each_ref().map(|it| it.1.clone())).await;
        let leader = cluster.leader().await;
        let client = connect(&[cluster.addresses[&(leader % 3 + 1)]]).await;
        // From here on, the client also knows the addresses that it cannot reach.
        client.sync_members().await.unwrap();
        let guard = client.lock("job", STEP_TIMEOUT).await.unwrap();
        client.renew_lease(guard.lease().id()).await.unwrap();
        client.remove_learner(9).await.unwrap();
        let swapping = async {
            let mut expect = Expect::Absent;
            for number in 0..30 {
                let swapped = client
                    .cas("a", expect, Some(number.to_string().into()))
                    .await;
                expect = Expect::Rev(swapped.unwrap().unwrap());
            }
        };
        let killing = async {
            while value(&client, "a").await.is_none() {}
            drop(cluster.nodes.remove(&leader));
        };
        tokio::join!(swapping, killing);
        assert_eq!(value(&client, "a").await, Some("29".into()));
        guard.release().await.unwrap();
    });
}

/// The other nodes report the leader at its stored address, which must not look like a new leader.
#[test]
fn slow_write_stays_with_a_leader_that_has_two_addresses() {
    run(async {
        let cluster = Cluster::start().await;
        let [first, second, leader] = leader_last(&cluster).await;
        let path = Impairments {
            rate: 200_000,
            ..Impairments::default()
        };
        let relay = Relay::start(leader, path);
        let client = connect(&[relay.local_addr(), first, second]).await;
        let begun = tokio::time::Instant::now();
        client.put("a", vec![7; 200_000]).await.unwrap();
        assert!(begun.elapsed() > Duration::from_millis(800), "it moved");
    });
}

#[test]
fn after_a_restore_only_a_new_client_finds_the_unlisted_leader() {
    run(async {
        let mut cluster = Cluster::start().await;
        let listed = cluster.leader().await % 3 + 1;
        let client = connect(&[cluster.addresses[&listed]]).await;
        client.put("a", "1").await.unwrap();
        client.sync_members().await.unwrap();
        let (file, first) = (cluster.path("backup"), listed % 3 + 1);
        let saved = client.backup(&file, Consistency::Linearizable);
        saved.await.unwrap();
        cluster.stop_all().await;
        for id in 1..=3 {
            std::fs::remove_dir_all(cluster.path(id)).unwrap();
        }
        let config = cluster.config(first);
        restore(&file, &config, cluster.members()).await.unwrap();
        for id in 1..=3 {
            cluster.start_node(id).await;
        }
        let new = connect(&[cluster.addresses[&listed]]).await;
        assert_eq!(value(&new, "a").await, Some("1".into()));
        for node in cluster.nodes.values() {
            until(|| node.report().founding_id.is_some()).await;
        }
        let old = client.execute(Cmd::LeaseRevoke { id: 1, term: None }).await;
        assert!(matches!(old, Err(KvError::OtherFounding { .. })), "{old:?}");
    });
}

#[test]
fn small_write_passes_a_large_one_on_a_narrow_path() {
    run(async {
        let cluster = Cluster::of(1).await;
        let path = Impairments {
            rate: 200_000,
            ..Impairments::default()
        };
        let relay = Relay::start(cluster.addresses[&1], path);
        let client = connect(&[relay.local_addr()]).await;
        let small = async {
            tokio::time::sleep(Duration::from_millis(300)).await;
            client.put("small", "1").await
        };
        let (large, small) = tokio::join!(client.put("large", vec![7; 1 << 20]), small);
        assert!(small.unwrap() < large.unwrap());
    });
}
