//! Clusters with the default timeouts on slow disks and long paths.

use std::collections::BTreeMap;
use std::time::Duration;

use aqueduct_raft::RaftProfile;
use aqueduct_testkit::relay::{Impairments, Relay};
use aqueduct_testkit::tier;
use openraft::async_runtime::WatchReceiver;
use openraft::{BasicNode, LinearizerOption, ServerState};
use tokio::time::{sleep, timeout};

use crate::raft::block_on;
use crate::raft::cluster::{leader, write};
use crate::raft::faulty_disk::FaultyDisk;
use crate::raft::node::{Cuts, Node, STEP_TIMEOUT};

/// A commit takes two syncs, which together are longer than openraft waits for a vote.
const SLOW_SYNC: Duration = Duration::from_millis(80);

pub(crate) async fn start(id: u64, profile: &RaftProfile, sync: Duration) -> Node {
    let disk = FaultyDisk::default();
    let node = Node::start_with_profile(id, None, disk, &Cuts::default(), true, profile).await;
    node.disk.set_sync_time(sync);
    node
}

async fn slow_nodes(count: u64) -> Vec<Node> {
    let mut nodes = Vec::new();
    for id in 1..=count {
        nodes.push(start(id, &RaftProfile::lan(), SLOW_SYNC).await);
    }
    nodes
}

pub(crate) fn members(nodes: &[Node]) -> BTreeMap<u64, BasicNode> {
    let member = |node: &Node| (node.id, BasicNode::new(node.addr));
    nodes.iter().map(member).collect()
}

/// Puts a relay between each pair of nodes, and returns them by caller and target.
fn separate(nodes: &[Node], rtt: Duration, loss: f64) -> BTreeMap<(u64, u64), Relay> {
    let mut relays = BTreeMap::new();
    for from in nodes {
        for to in nodes.iter().filter(|to| to.id != from.id) {
            let impairments = Impairments {
                delay: rtt / 2,
                loss,
                seed: from.id * 10 + to.id,
                ..Impairments::default()
            };
            let relay = Relay::start(to.addr, impairments);
            let address = relay.local_addr().to_string();
            from.net.override_address(to.id, Some(address));
            relays.insert((from.id, to.id), relay);
        }
    }
    relays
}

/// Writes one string, and checks that a linearizable read finds it.
async fn write_and_read(nodes: &[Node], written: &mut Vec<String>) {
    let served = async {
        write(nodes, 1, written).await;
        loop {
            let node = &nodes[leader(nodes).await];
            match node
                .net
                .read_batcher(node.raft.clone())
                .linearizable()
                .await
            {
                Ok(()) => return node.machine.strings(),
                Err(error) => println!("reading again: {error}"),
            }
        }
    };
    let mut found = timeout(STEP_TIMEOUT, served)
        .await
        .expect("the cluster serves");
    found.dedup();
    assert_eq!(found, *written);
}

#[test]
fn cluster_on_slow_disks_serves_and_fails_over() {
    block_on(async {
        let (mut nodes, mut written) = (slow_nodes(3).await, Vec::new());
        let first = &nodes[0];
        let created = first.net.initialize(&first.raft, members(&nodes)).await;
        assert!(created.unwrap());
        write_and_read(&nodes, &mut written).await;
        let old = &nodes[leader(&nodes).await];
        assert!(old.net.hand_over(&old.raft).await.is_some());
        write_and_read(&nodes, &mut written).await;
        nodes.remove(leader(&nodes).await).stop().await;
        write_and_read(&nodes, &mut written).await;
        for node in &nodes {
            let term = node.raft.metrics().borrow_watched().current_term;
            assert!(term < 10, "three elections took {term} terms");
            assert!(!node.net.timeout_extension().is_zero());
        }
    });
}

/// openraft's own lease is shorter than a round trip in the first case, and than a commit in the second.
#[test]
fn default_timeouts_keep_a_leader_on_a_long_lossy_path_and_on_very_slow_disks() {
    let ms = Duration::from_millis;
    let check = async |rtt, loss, sync| {
        let (mut nodes, mut written) = (Vec::new(), Vec::new());
        for id in 1..=3 {
            nodes.push(start(id, &RaftProfile::lan(), sync).await);
        }
        let _relays = separate(&nodes, rtt, loss);
        nodes[0].raft.initialize(members(&nodes)).await.unwrap();
        write_and_read(&nodes, &mut written).await;
        let lead = &nodes[leader(&nodes).await];
        let term = lead.raft.metrics().borrow_watched().current_term;
        for number in 0..tier(4, 60) {
            let written = lead.raft.client_write(number.to_string()).await.unwrap();
            assert_eq!(written.log_id.leader_id.term, term);
            sleep(ms(400)).await;
        }
    };
    block_on(async {
        // A commit takes two syncs here.
        tokio::join!(check(ms(400), 0.02, ms(0)), check(ms(0), 0.0, ms(250)));
    });
}

#[test]
fn extended_timeouts_reset_when_disks_become_fast_again() {
    block_on(async {
        let (nodes, mut written) = (slow_nodes(2).await, Vec::new());
        nodes[0].raft.initialize(members(&nodes)).await.unwrap();
        write_and_read(&nodes, &mut written).await;
        let is_extended = |node: &Node| !node.net.timeout_extension().is_zero();
        assert!(nodes.iter().all(is_extended));
        for node in &nodes {
            node.disk.set_sync_time(Duration::ZERO);
        }
        while nodes.iter().any(is_extended) {
            assert!(written.len() < 100, "the timeouts stay extended");
            write(&nodes, 1, &mut written).await;
        }
    });
}

#[test]
fn delayed_votes_from_a_minority_elect_no_leader() {
    block_on(async {
        let mut nodes = slow_nodes(4).await;
        let members = members(&nodes);
        for node in nodes.split_off(2) {
            node.stop().await;
        }
        nodes[0].raft.initialize(members).await.unwrap();
        let voter = nodes[1].raft.wait(Some(STEP_TIMEOUT));
        let voted = voter.metrics(|it| it.current_term > 0, "node 2 votes");
        voted.await.unwrap();
        sleep(SLOW_SYNC * 4).await;
        let state = nodes[0].raft.with_raft_state(|state| state.server_state);
        assert_eq!(state.await.unwrap(), ServerState::Candidate);
    });
}

/// The old leader's quorum timeout has not expired when the other nodes replace it.
#[test]
fn deposed_leader_refuses_reads_even_before_its_quorum_timeout() {
    block_on(async {
        let mut long_timeouts = RaftProfile::lan();
        long_timeouts.election_max = STEP_TIMEOUT;
        let mut nodes = vec![start(1, &long_timeouts, Duration::ZERO).await];
        for id in [2, 3] {
            nodes.push(start(id, &RaftProfile::lan(), Duration::ZERO).await);
        }
        let (relays, mut written) = (
            separate(&nodes, Duration::from_millis(160), 0.0),
            Vec::new(),
        );
        nodes[0].raft.initialize(members(&nodes)).await.unwrap();
        write_and_read(&nodes, &mut written).await;
        assert_eq!(leader(&nodes).await, 0);
        let old = nodes.remove(0);
        for ((from, to), relay) in &relays {
            relay.cut(*from == old.id || *to == old.id);
        }
        write_and_read(&nodes, &mut written).await;
        assert!(old.net.has_quorum());
        assert_eq!(
            old.raft.metrics().borrow_watched().state,
            ServerState::Leader
        );
        let reads = old.net.read_batcher(old.raft.clone());
        reads.linearizable().await.unwrap_err();
        let fresh = LinearizerOption::new(Some(Duration::ZERO), true).with_wait_timeout(SLOW_SYNC);
        old.raft.ensure_linearizable(fresh).await.unwrap_err();
    });
}
