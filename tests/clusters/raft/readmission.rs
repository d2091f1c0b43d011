//! A node that has taken over a removed node's ID, with a Raft that its user runs directly.

use std::net::SocketAddr;
use std::time::Duration;

use aqueduct_raft::RaftProfile;
use openraft::async_runtime::WatchReceiver;
use openraft::network::RPCOption;
use openraft::raft::AppendEntriesRequest;
use openraft::{BasicNode, RaftNetworkFactory, RaftNetworkV2, ServerState, Vote};
use tokio::time::{sleep, timeout};

use crate::raft::block_on;
use crate::raft::cluster::{cluster, leader, write};
use crate::raft::faulty_disk::FaultyDisk;
use crate::raft::node::{Cuts, Node, STEP_TIMEOUT, Timer, profile};

/// The entries that node 1 writes while it is the only member.
const ALONE: usize = 40;

/// Returns node 2 as the leader of a cluster that node 1 has founded and left, and the address of
/// node 1, whose ID is readmitted.
async fn successor(cuts: &Cuts, written: &mut Vec<String>) -> (Node, SocketAddr) {
    let mut nodes = cluster(1, cuts).await;
    write(&nodes, ALONE, written).await;
    let mut one_by_one = profile();
    one_by_one.payload_entries = 1;
    let second = Node::start_with_profile(2, None, FaultyDisk::default(), cuts, true, &one_by_one);
    let (first, second) = (nodes.remove(0), second.await);
    let added = first.raft.add_learner(2, BasicNode::new(second.addr), true);
    added.await.unwrap();
    first.raft.change_membership([2], false).await.unwrap();
    let (addr, _) = first.stop().await;
    write(std::slice::from_ref(&second), 1, written).await;
    second.net.readmit(&1).await.unwrap();
    (second, addr)
}

/// Returns a new node 1 whose link has failed while its log names it as the only voter.
async fn half_copied(leader: &Node, addr: SocketAddr, cuts: &Cuts, timer: Timer) -> Node {
    let (disk, fast) = (FaultyDisk::default(), RaftProfile::fast());
    let node = Node::start_with_timer(1, Some(addr), disk, cuts, true, (&fast, timer)).await;
    node.disk.set_sync_time(Duration::from_millis(10));
    let added = leader.raft.add_learner(1, BasicNode::new(addr), false);
    added.await.unwrap();
    let copying = node.raft.wait(Some(STEP_TIMEOUT));
    let copied = copying.metrics(|it| it.last_log_index.is_some(), "it copies the log");
    copied.await.unwrap();
    cuts.cut(1, 2);
    sleep(fast.election_max * 6).await;
    assert_eq!(Vec::from_iter(node.raft.voter_ids()), [1]);
    node
}

#[test]
fn no_timer_elects_a_node_that_is_copying_the_log() {
    for timer in [Timer::Elections, Timer::Builtin] {
        block_on(async {
            let (cuts, mut written) = (Cuts::default(), Vec::new());
            let (second, addr) = successor(&cuts, &mut written).await;
            let first = half_copied(&second, addr, &cuts, timer).await;
            let metrics = first.raft.metrics().borrow_watched().clone();
            assert_eq!(metrics.state, ServerState::Follower, "{timer:?}");
            assert_eq!(metrics.current_leader, Some(2));

            first.disk.set_sync_time(Duration::ZERO);
            cuts.heal();
            first.wait_for_strings(&written).await;
            second.raft.change_membership([1, 2], false).await.unwrap();
            let is_on = first.raft.runtime_config().is_elect_enabled();
            assert_eq!(is_on, timer == Timer::Builtin);
        });
    }
}

#[test]
fn a_forced_election_stops_a_node_that_is_copying_the_log() {
    block_on(async {
        let cuts = Cuts::default();
        let (second, addr) = successor(&cuts, &mut Vec::new()).await;
        let first = half_copied(&second, addr, &cuts, Timer::Elections).await;
        first.raft.trigger().elect(false).await.unwrap();
        let written = timeout(STEP_TIMEOUT, first.raft.client_write("lost".into())).await;
        written.unwrap().unwrap_err();
        let mut metrics = first.raft.metrics();
        let stopped = metrics.wait_until(|it| it.running_state.is_err());
        drop(timeout(STEP_TIMEOUT, stopped).await.unwrap());
        let state = first.raft.metrics().borrow_watched().running_state.clone();
        let why = state.unwrap_err().to_string();
        assert!(why.contains("campaigns before it has caught up"), "{why}");
    });
}

/// A leader from before the removal still counts the ID as a voter.
#[test]
fn a_node_that_is_copying_the_log_follows_no_leader_that_lacks_its_removal() {
    block_on(async {
        let cuts = Cuts::default();
        let (second, addr) = successor(&cuts, &mut Vec::new()).await;
        let _first = half_copied(&second, addr, &cuts, Timer::Elections).await;
        leader(std::slice::from_ref(&second)).await;
        let metrics = second.raft.metrics().borrow_watched().clone();
        let mut peer = (second.net.clone())
            .new_client(1, &BasicNode::new(addr))
            .await;
        for (leader_commit, is_followed) in [(None, false), (metrics.local_committed, true)] {
            let heartbeat = AppendEntriesRequest {
                vote: Vote::new_committed(metrics.current_term, 2),
                prev_log_id: None,
                entries: Vec::new(),
                leader_commit,
            };
            let response = peer
                .append_entries(heartbeat, RPCOption::new(STEP_TIMEOUT))
                .await;
            assert_eq!(response.is_ok(), is_followed, "{response:?}");
        }
    });
}
