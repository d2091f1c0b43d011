//! Leaders whose disk stalls.

use std::time::Duration;

use aqueduct_raft::{PreVoteTransport, RaftProfile};
use openraft::async_runtime::WatchReceiver;
use openraft::raft::VoteRequest;
use openraft::{BasicNode, Vote};
use tokio::time::{sleep, timeout};

use crate::raft::block_on;
use crate::raft::cluster::{leader, write};
use crate::raft::node::{Node, STEP_TIMEOUT};
use crate::raft::slow::{members, start};

/// It is longer than the 3 s after which a leader asks the others.
const STALL: Duration = Duration::from_secs(4);

async fn cluster(count: u64) -> Vec<Node> {
    cluster_with_heartbeat(count, Duration::from_millis(70)).await
}

/// The maximum election timeout is ten heartbeats.
async fn cluster_with_heartbeat(count: u64, heartbeat: Duration) -> Vec<Node> {
    let profile = RaftProfile::from_measured(Duration::ZERO, heartbeat);
    let mut nodes = Vec::new();
    for id in 1..=count {
        nodes.push(start(id, &profile, Duration::ZERO).await);
    }
    nodes[0].raft.initialize(members(&nodes)).await.unwrap();
    write(&nodes, 2, &mut Vec::new()).await;
    nodes
}

#[test]
fn a_leader_whose_disk_stalls_is_replaced_and_follows_once_it_answers() {
    for count in [3, 5] {
        block_on(async {
            let mut nodes = cluster(count).await;
            let old = nodes.remove(leader(&nodes).await);
            let stall = old.disk.stall();
            old.raft
                .client_write_ff("early".into(), None)
                .await
                .unwrap();
            write(&nodes, 2, &mut Vec::new()).await;
            assert!(!old.net.has_quorum() || !old.raft.is_leader());
            drop(stall);
            let new = &nodes[leader(&nodes).await];
            old.wait_for_strings(&new.machine.strings()).await;
        });
    }
}

/// Each stall lasts for four election timeouts.
#[test]
fn a_leader_keeps_its_term_through_stalls_of_two_seconds() {
    block_on(async {
        let nodes = cluster_with_heartbeat(3, Duration::from_millis(50)).await;
        let lead = &nodes[leader(&nodes).await];
        let term = lead.raft.metrics().borrow_watched().current_term;
        for _ in 0..2 {
            let stall = lead.disk.stall();
            let early = lead.raft.client_write_ff("early".into(), None);
            early.await.unwrap();
            sleep(Duration::from_secs(2)).await;
            assert!(lead.net.has_quorum());
            drop(stall);
            let written = lead.raft.client_write("late".into()).await.unwrap();
            assert_eq!(written.log_id.leader_id.term, term);
        }
        assert!(
            lead.machine
                .strings()
                .ends_with(&["early".into(), "late".into()])
        );
    });
}

#[test]
fn a_leader_gives_way_once_the_disk_of_a_follower_has_recovered() {
    block_on(async {
        let mut nodes = cluster(3).await;
        let old = nodes.remove(leader(&nodes).await);
        let (_stall, follower_stall) = (old.disk.stall(), nodes[0].disk.stall());
        let early = old.raft.client_write_ff("early".into(), None);
        early.await.unwrap();
        sleep(STALL * 2).await;
        drop(follower_stall);
        // If the follower's one slow sync still counted, the leader would stay for longer.
        let giving_way = async {
            while old.net.has_quorum() && old.raft.is_leader() {
                sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(STALL * 4, giving_way).await.unwrap();
        write(&nodes, 2, &mut Vec::new()).await;
    });
}

#[test]
fn a_leader_whose_disk_hangs_serves_reads_if_no_other_can_be_elected() {
    block_on(async {
        let mut nodes = cluster(3).await;
        let lead = nodes.remove(leader(&nodes).await);
        nodes.remove(0).stop().await;
        // The follower's connection is open, so that its pre-vote needs no disk.
        let (vote, address) = (Vote::new(0, nodes[0].id), BasicNode::new(lead.addr));
        let ask = || (nodes[0].net).ask(lead.id, address.clone(), VoteRequest::new(vote, None));
        let asking = async {
            while ask().await.is_none() {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(STEP_TIMEOUT, asking).await.unwrap();
        let term = || nodes[0].raft.metrics().borrow_watched().current_term;
        let before = term();
        let (_stall, reads) = (lead.disk.stall(), lead.net.read_batcher(lead.raft.clone()));
        let early = lead.raft.client_write_ff("early".into(), None);
        early.await.unwrap();
        let reading = async {
            // It tries to give way, because the voter that is down may only be out of its reach.
            while lead.net.has_quorum() {
                sleep(Duration::from_millis(20)).await;
            }
            while reads.linearizable().await.is_err() {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(STEP_TIMEOUT, reading).await.unwrap();
        assert_eq!(term(), before);
    });
}

#[test]
fn a_leader_with_a_slow_disk_stays_while_that_completes_writes() {
    block_on(async {
        let nodes = cluster(3).await;
        let lead = &nodes[leader(&nodes).await];
        let term = lead.raft.metrics().borrow_watched().current_term;
        lead.disk.set_sync_time(Duration::from_millis(100));
        for _ in 0..30 {
            let written = lead.raft.client_write("slow".into()).await.unwrap();
            assert_eq!(written.log_id.leader_id.term, term);
            sleep(STALL / 30).await;
        }
    });
}

/// The others of a cluster of two are no quorum.
#[test]
fn a_leader_stays_unless_a_quorum_of_the_others_has_faster_disks() {
    let check = async |count, stalled| {
        let nodes = cluster(count).await;
        let at = leader(&nodes).await;
        let disks = nodes.iter().cycle().skip(at).take(stalled);
        let stalls = Vec::from_iter(disks.map(|it| it.disk.stall()));
        let lead = &nodes[at];
        let term = lead.raft.metrics().borrow_watched().current_term;
        let writing = lead.raft.client_write("slow".into());
        let stalling = async {
            sleep(STALL).await;
            assert!(lead.net.has_quorum(), "{stalled} of {count}");
            drop(stalls);
        };
        let (written, ()) = tokio::join!(timeout(STEP_TIMEOUT, writing), stalling);
        assert_eq!(written.unwrap().unwrap().log_id.leader_id.term, term);
    };
    block_on(async { _ = tokio::join!(check(1, 1), check(2, 1), check(3, 2), check(3, 3)) });
}
