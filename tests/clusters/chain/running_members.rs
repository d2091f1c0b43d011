//! An outdated replica that starts with `recover` although a member may be running.

use std::time::Duration;

use aqueduct_chain::internal::recovery_cancelled;
use aqueduct_chain::{ChainNode, NodeConfig, Role, Store};
use tokio::time::timeout;

use crate::chain::cluster::{Cluster, endpoint, run, until, value};

const SHORT_LEASE: Duration = Duration::from_secs(2);

/// Leaves replica 2 running with the new value, and advertising this address. Returns the settings
/// with which replica 1 would recover the old value. It cannot finish joining.
async fn scene(advertise: Option<String>, lease: Duration) -> (Cluster, NodeConfig) {
    let mut cluster = Cluster::new(1).await;
    cluster.add(1..=2).await;
    let client = cluster.client().await;
    client.put("k", "old").await.unwrap();
    cluster.stop(1).await;
    client.put("large", vec![7; 20_000]).await.unwrap();
    client.put("k", "new").await.unwrap();
    cluster.stop(2).await;
    let (mut outdated, mut member) = (cluster.config(1), cluster.config(2));
    (member.advertise, member.lease) = (advertise, lease);
    cluster.launch(member).await.serving().await.unwrap();
    (outdated.recover, outdated.snapshot_bytes_max) = (true, 0);
    (cluster, outdated)
}

/// Returns a socket that never responds, and its address.
fn unreachable() -> (std::net::UdpSocket, Option<String>) {
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap().to_string();
    (socket, Some(address))
}

/// Restarts the member once the outdated replica has had time to find this proof.
async fn expect_no_takeover(mut cluster: Cluster, outdated: NodeConfig, proof: &str) {
    let node = cluster.launch(outdated).await;
    let cancelled = until(|| recovery_cancelled(node).is_some());
    let _ = timeout(Duration::from_secs(20), cancelled).await;
    cluster.stop(2).await;
    let node = &cluster.nodes[&1];
    let waits = |problem: String| problem.contains("has all writes");
    until(|| node.status().is_serving || node.status().problem.is_some_and(waits)).await;
    assert!(!node.status().is_serving, "the outdated replica serves");
    assert_eq!(recovery_cancelled(node).as_deref(), Some(proof));
    cluster.add([2]).await;
    assert_eq!(value(&cluster.client().await, "k").await.unwrap(), "new");
}

#[test]
fn a_link_from_the_tail_cancels_recovery() {
    run(async {
        let (_socket, nowhere) = unreachable();
        let (cluster, outdated) = scene(nowhere, SHORT_LEASE * 15).await;
        expect_no_takeover(cluster, outdated, "the tail has connected").await;
    });
}

#[test]
fn a_members_response_cancels_recovery_while_another_replica_joins() {
    run(async {
        let (_socket, nowhere) = unreachable();
        let (mut cluster, outdated) = scene(None, SHORT_LEASE * 15).await;
        let mut stuck = cluster.config(3);
        stuck.advertise = nowhere;
        cluster.launch(stuck).await;
        cluster.find(Role::Joining).await;
        expect_no_takeover(cluster, outdated, "replica 2 responds as a member").await;
    });
}

#[test]
fn a_change_by_an_unreachable_member_cancels_recovery() {
    run(async {
        let (_socket, nowhere) = unreachable();
        let (cluster, mut outdated) = scene(nowhere.clone(), SHORT_LEASE * 15).await;
        (outdated.advertise, outdated.lease) = (nowhere, SHORT_LEASE);
        expect_no_takeover(cluster, outdated, "a member has changed the membership").await;
    });
}

#[test]
fn a_killed_members_lease_and_its_empty_replacement_do_not_cancel_recovery() {
    run(async {
        let endpoint = endpoint().await;
        let address = endpoint.local_addr().unwrap().to_string();
        let (mut cluster, outdated) = scene(Some(address), SHORT_LEASE).await;
        let mut empty = cluster.config(2);
        empty.directory = cluster.directory(9);
        let _empty = ChainNode::<Store>::start(endpoint, empty).await.unwrap();
        cluster.nodes.remove(&2);
        let node = cluster.launch(outdated).await;
        until(|| node.status().is_serving || recovery_cancelled(node).is_some()).await;
        assert_eq!(recovery_cancelled(node), None);
        assert_eq!(value(&cluster.client().await, "k").await.unwrap(), "old");
    });
}
