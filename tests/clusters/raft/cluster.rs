//! Clusters of nodes in one process, over loopback.

use std::collections::BTreeMap;
use std::time::Duration;

use aqueduct_clusters::paths::LongPaths;
use aqueduct_raft::ReadBatcher;
use aqueduct_testkit::random::Random;
use aqueduct_testkit::tier;
use openraft::async_runtime::WatchReceiver;
use openraft::{BasicNode, RaftMetrics, ServerState};

use crate::raft::block_on;
use crate::raft::faulty_disk::FaultyDisk;
use crate::raft::node::{Cuts, Node, STEP_TIMEOUT};

/// Starts nodes 1 to `count`, and initializes them as a cluster.
pub(crate) async fn cluster(count: u64, cuts: &Cuts) -> Vec<Node> {
    cluster_at(count, cuts, |node| node.addr.to_string()).await
}

async fn cluster_at(
    count: u64,
    cuts: &Cuts,
    mut address: impl FnMut(&Node) -> String,
) -> Vec<Node> {
    let mut nodes = Vec::new();
    for id in 1..=count {
        nodes.push(Node::start(id, None, FaultyDisk::default(), cuts).await);
    }
    let members: BTreeMap<_, _> = nodes
        .iter()
        .map(|node| (node.id, BasicNode::new(address(node))))
        .collect();
    nodes[0].raft.initialize(members).await.unwrap();
    nodes
}

/// Waits until all nodes agree on a leader among them that accepts writes, and returns its index in
/// `nodes`. A new leader refuses writes until a quorum has responded.
pub(crate) async fn leader(nodes: &[Node]) -> usize {
    let led = async {
        loop {
            let leaders: Vec<_> = nodes
                .iter()
                .map(|node| node.raft.metrics().borrow_watched().current_leader)
                .collect();
            let at = nodes.iter().position(|node| Some(node.id) == leaders[0]);
            if let Some(at) = at
                && leaders.iter().all(|leader| *leader == leaders[0])
                && (nodes[at].raft.metrics().borrow_watched().last_quorum_acked).is_some()
            {
                return at;
            }
            // Poll, because openraft can wait on only one node's metrics.
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let led = tokio::time::timeout(STEP_TIMEOUT, led).await;
    led.expect("the nodes agree on a leader")
}

/// Writes `count` strings through the current leader, and appends them to `written`.
pub(crate) async fn write(nodes: &[Node], count: usize, written: &mut Vec<String>) {
    for _ in 0..count {
        let string = format!("string {}", written.len());
        let mut tries = 0;
        loop {
            let at = leader(nodes).await;
            match nodes[at].raft.client_write(string.clone()).await {
                Ok(_) => break,
                Err(error) => println!("retrying: {error}"),
            }
            tries += 1;
            assert!(tries < 100, "no leader accepts the write");
            tokio::time::sleep(Duration::from_millis(tries * 5)).await;
        }
        written.push(string);
    }
}

/// Asserts that `found` equals `written`, ignoring duplicates from retried writes.
fn assert_all_applied(found: &[String], written: &[String]) {
    let mut found = found.to_vec();
    found.dedup();
    assert_eq!(found, written);
}

#[test]
fn three_nodes_replicate_and_survive_leader_loss() {
    block_on(async {
        let cuts = Cuts::default();
        let mut random = Random::new(3);
        let mut nodes = cluster(3, &cuts).await;
        let mut written = Vec::new();
        for round in 0..tier(1, 3) {
            write(&nodes, 40, &mut written).await;
            let at = leader(&nodes).await;
            let lost = nodes.remove(at);
            let id = lost.id;
            println!("round {round}: node {id} was the leader and is stopped");
            let (addr, disk) = lost.stop().await;
            write(&nodes, 40, &mut written).await;
            // Restart the node with the data that survived a power loss.
            let disk = disk.crashed(&mut random);
            nodes.push(Node::start(id, Some(addr), disk, &cuts).await);
        }
        write(&nodes, 10, &mut written).await;
        let at = leader(&nodes).await;
        let strings = nodes[at].machine.strings();
        assert_all_applied(&strings, &written);
        for node in &nodes {
            node.wait_for_strings(&strings).await;
        }
        let health = nodes[at].net.peer_health(&nodes[(at + 1) % 3].id);
        let health = health.expect("the leader has contacted the peer");
        println!("{health:?}");
        assert!(health.log.is_open && health.incarnation.is_some());
    });
}

#[test]
fn acknowledged_writes_survive_power_loss_on_all_nodes() {
    block_on(async {
        let cuts = Cuts::default();
        let mut random = Random::new(5);
        let mut nodes = cluster(3, &cuts).await;
        let mut written = Vec::new();
        for _ in 0..2 {
            write(&nodes, 60, &mut written).await;
            let mut stopped = Vec::new();
            for node in nodes {
                let id = node.id;
                stopped.push((id, node.stop().await));
            }
            nodes = Vec::new();
            for (id, (addr, disk)) in stopped {
                let disk = disk.crashed(&mut random);
                nodes.push(Node::start(id, Some(addr), disk, &cuts).await);
            }
        }
        write(&nodes, 1, &mut written).await;
        let at = leader(&nodes).await;
        let strings = nodes[at].machine.strings();
        assert_all_applied(&strings, &written);
        for node in &nodes {
            node.wait_for_strings(&strings).await;
        }
    });
}

/// Proposes a string every millisecond, and returns the acknowledged ones once there are `count`.
/// Later ones are then still in flight.
async fn write_ahead(nodes: &[Node], round: usize, count: usize) -> Vec<String> {
    let (mut writes, mut written, mut number) = (tokio::task::JoinSet::new(), Vec::new(), 0);
    while written.len() < count {
        if writes.len() < 16 {
            let raft = nodes[leader(nodes).await].raft.clone();
            let string = format!("round {round}, string {number}");
            writes.spawn(async move { raft.client_write(string.clone()).await.map(|_| string) });
            number += 1;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
        written.extend(std::iter::from_fn(|| writes.try_join_next()).flat_map(Result::unwrap));
    }
    written
}

/// The former leader returns last, so the followers' disks must hold every acknowledged write.
#[test]
fn r5_acknowledged_writes_survive_power_loss_while_appends_are_sent_ahead() {
    block_on(async {
        let (cuts, mut paths, mut random) = (Cuts::default(), LongPaths::default(), Random::new(7));
        let mut nodes = cluster_at(3, &cuts, |node| paths.to(node.addr)).await;
        let mut written = Vec::new();
        for round in 0..tier(1, 12) {
            let writing = write_ahead(&nodes, round, 30 + random.below(60));
            written.extend(tokio::time::timeout(STEP_TIMEOUT, writing).await.unwrap());
            nodes.sort_by_key(|node| node.raft.metrics().borrow_watched().state.is_leader());
            // The nodes run on this thread, so they exchange nothing between these copies.
            let disks = Vec::from_iter(nodes.iter().map(|node| node.disk.crashed(&mut random)));
            let mut stopped = Vec::new();
            for node in std::mem::take(&mut nodes) {
                stopped.push((node.id, node.stop().await.0));
            }
            for ((id, addr), disk) in stopped.into_iter().zip(disks) {
                if nodes.len() == 2 {
                    write(&nodes, 1, &mut written).await;
                }
                nodes.push(Node::start(id, Some(addr), disk, &cuts).await);
            }
            let strings = nodes[leader(&nodes).await].machine.strings();
            assert_eq!(written.iter().find(|it| !strings.contains(it)), None);
            for node in &nodes {
                node.wait_for_strings(&strings).await;
            }
        }
    });
}

#[test]
fn linearizable_reads_fail_on_partitioned_leader() {
    block_on(async {
        let cuts = Cuts::default();
        let mut nodes = cluster(3, &cuts).await;
        let mut written = Vec::new();
        write(&nodes, 5, &mut written).await;
        let at = leader(&nodes).await;
        let old = nodes.remove(at);
        let batcher = ReadBatcher::new(old.raft.clone());
        let mut reads = tokio::task::JoinSet::new();
        for _ in 0..200 {
            let batcher = batcher.clone();
            reads.spawn(async move { batcher.linearizable().await });
        }
        while let Some(read) = reads.join_next().await {
            read.unwrap().unwrap();
        }
        assert_eq!(old.machine.strings().len(), 5);

        for node in &nodes {
            cuts.cut(old.id, node.id);
        }
        // The other nodes elect a new leader, and commit without the old one.
        write(&nodes, 5, &mut written).await;
        batcher.linearizable().await.unwrap_err();
        assert!(
            old.machine.strings().len() <= 5,
            "the old leader lacks the new writes"
        );
        cuts.heal();
        nodes.push(old);
        let at = leader(&nodes).await;
        let strings = nodes[at].machine.strings();
        for node in &nodes {
            node.wait_for_strings(&strings).await;
        }
    });
}

/// openraft#2080: without the quorum guard, the one follower that still hears the old leader (the
/// bridge) refuses all candidates, and the cluster stalls forever.
#[test]
fn r10_partially_connected_leader_is_replaced() {
    block_on(async {
        let cuts = Cuts::default();
        let mut nodes = cluster(5, &cuts).await;
        let mut written = Vec::new();
        write(&nodes, 5, &mut written).await;
        let at = leader(&nodes).await;
        let old = nodes.remove(at);
        let bridge = nodes.remove(0);
        let dead = nodes.pop().unwrap();
        println!(
            "old leader {}, bridge {}, dead {}",
            old.id, bridge.id, dead.id
        );
        dead.stop().await;
        for node in &nodes {
            cuts.cut(old.id, node.id);
        }
        // The bridge and the two other nodes are fully connected, and form a quorum.
        nodes.push(bridge);
        let terms: Vec<_> = nodes
            .iter()
            .map(|node| node.raft.metrics().borrow_watched().current_term)
            .collect();
        let elected = |metrics: &RaftMetrics<super::Types>| {
            let leader = metrics.current_leader;
            leader.is_some_and(|id| nodes.iter().any(|node| node.id == id))
                && metrics.current_term > terms[0]
        };
        for node in &nodes {
            let wait = node.raft.wait(Some(STEP_TIMEOUT));
            wait.metrics(elected, "a new leader").await.unwrap();
        }
        write(&nodes, 5, &mut written).await;
        cuts.heal();
        let follows = |metrics: &RaftMetrics<super::Types>| {
            metrics.state == ServerState::Follower || metrics.current_leader != Some(old.id)
        };
        let wait = old.raft.wait(Some(STEP_TIMEOUT));
        wait.metrics(follows, "the old leader follows")
            .await
            .unwrap();
        let at = leader(&nodes).await;
        let strings = nodes[at].machine.strings();
        assert_all_applied(&strings, &written);
        old.wait_for_strings(&strings).await;
    });
}

#[test]
fn shutdown_frees_the_address_although_the_network_is_still_held() {
    block_on(async {
        let nodes = cluster(3, &Cuts::default()).await;
        write(&nodes, 3, &mut Vec::new()).await;
        for node in &nodes {
            node.raft.shutdown().await.unwrap();
            node.server.shutdown().await;
            std::net::UdpSocket::bind(node.addr).unwrap();
        }
    });
}
