//! Tests invalid membership changes, and nodes that have been removed or have stopped.

use std::net::UdpSocket;
use std::time::Duration;

use aqueduct_kv::{ClientConfig, Consistency, KvClient, KvError, Limits};
use aqueduct_testkit::tier;
use openraft::RaftMetrics;

use crate::kv::cluster::{CLUSTER, Cluster, STEP_TIMEOUT, run};
use crate::kv::mode;

/// Returns a socket that never responds, and its address.
pub(crate) fn silent_socket() -> (UdpSocket, String) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap().to_string();
    (socket, address)
}

/// Returns the members that the leader reports.
async fn members(cluster: &Cluster) -> Vec<(u64, String)> {
    let leader = cluster.leader().await;
    cluster.nodes[&leader].status().nodes
}

/// Creates a read-only client that tries these addresses in order.
fn reader(seeds: Vec<String>, timeout: Duration) -> KvClient {
    let mut config = ClientConfig::new(CLUSTER);
    config.transport = mode::client();
    config.timeout = timeout;
    KvClient::without_session(seeds, config).unwrap()
}

/// If most voters were unreachable, nothing could ever be committed again, not even their removal.
#[test]
fn membership_change_to_unreachable_majority_is_refused() {
    run(async {
        let cluster = Cluster::start().await;
        let client = cluster.client().await;
        let (_socket, address) = silent_socket();
        for id in [4, 5] {
            client.add_learner(id, &address).await.unwrap();
        }
        let refused = client.change_membership(vec![1, 4, 5]).await;
        assert!(
            matches!(&refused, Err(KvError::Invalid(why)) if why.contains("[4, 5]")),
            "{refused:?}"
        );
        client.put("a", "1").await.unwrap();
        // One of three voters may be unreachable.
        client.change_membership(vec![1, 2, 4]).await.unwrap();
        client.put("a", "2").await.unwrap();
    });
}

#[test]
fn learner_can_be_readdressed_and_removed() {
    run(async {
        let mut cluster = Cluster::start().await;
        let client = cluster.client().await;
        let (_socket, wrong) = silent_socket();
        client.add_learner(4, &wrong).await.unwrap();
        cluster.start_node(4).await;
        let right = cluster.addresses[&4].to_string();
        client.add_learner(4, &right).await.unwrap();
        assert!(members(&cluster).await.contains(&(4, right)));
        client.put("a", "1").await.unwrap();
        cluster.nodes[&4].store().wait_applied(client.token()).await;

        let moved = client.add_learner(1, &wrong).await;
        assert!(matches!(moved, Err(KvError::Invalid(_))), "{moved:?}");

        // A learner remains a member when the voters change.
        client.change_membership(vec![1, 2, 3]).await.unwrap();
        assert_eq!(members(&cluster).await.len(), 4);
        let voter = client.remove_learner(1).await;
        assert!(matches!(voter, Err(KvError::Invalid(_))), "{voter:?}");
        for _ in 0..2 {
            client.remove_learner(4).await.unwrap();
            let ids = members(&cluster).await.into_iter().map(|(id, _)| id);
            assert_eq!(ids.collect::<Vec<_>>(), [1, 2, 3]);
        }
    });
}

/// A node configured with different store limits would disagree with the other nodes on which
/// commands succeed.
#[test]
fn node_with_mismatched_store_limits_receives_no_entries() {
    run(async {
        let mut cluster = Cluster::start().await;
        let client = cluster.client().await;
        let mut limits = Limits::default();
        limits.value_bytes *= 2;
        cluster.start_node_with(4, limits).await;
        let address = cluster.addresses[&4].to_string();
        client.add_learner(4, &address).await.unwrap();
        let refused = client.change_membership(vec![4]).await;
        assert!(matches!(refused, Err(KvError::Invalid(_))), "{refused:?}");
        assert_eq!(cluster.nodes[&4].store().applied_index(), 0);
    });
}

#[test]
fn watch_fails_over_from_a_removed_node() {
    run(async {
        let cluster = Cluster::start().await;
        let client = cluster.client().await;
        let mut at = client.put("w", "0").await.unwrap();
        let leaves = cluster.leader().await % 3 + 1;
        let stay: Vec<u64> = (1..=3).filter(|id| *id != leaves).collect();
        let seeds = [leaves, stay[0], stay[1]].map(|id| cluster.addresses[&id].to_string());
        let watcher = reader(seeds.into(), Duration::from_secs(10));
        client.change_membership(stay).await.unwrap();
        let rev = client.put("w", "1").await.unwrap();
        for _ in 0..5 {
            let (events, upto) = watcher.watch("w", at).await.unwrap();
            if let Some(event) = events.first() {
                assert_eq!(event.rev, rev);
                return;
            }
            at = upto;
        }
        panic!("the event never arrived");
    });
}

#[test]
fn a_node_that_is_no_member_refuses_local_reads_but_can_be_backed_up() {
    run(async {
        let mut cluster = Cluster::start().await;
        let client = cluster.client().await;
        let rev = client.put("a", "1").await.unwrap();
        // A leader always learns of its own removal. Node 4 is never added.
        let removed = cluster.leader().await;
        let others = Vec::from_iter((1..=3).filter(|id| *id != removed));
        client.change_membership(others.clone()).await.unwrap();
        cluster.start_node(4).await;
        cluster.nodes[&others[0]].store().wait_applied(rev).await;
        let at = |ids: &[u64]| {
            ids.iter()
                .map(|id| cluster.addresses[id].to_string())
                .collect()
        };
        for (id, consistency) in [
            (removed, Consistency::Eventual),
            (4, Consistency::Sequential(0)),
        ] {
            let alone = reader(at(&[id]), Duration::from_secs(2));
            let error = alone.get("a", consistency).await.unwrap_err().to_string();
            assert!(error.contains("is not a member"), "{error}");
        }
        let both = reader(at(&[4, others[0]]), STEP_TIMEOUT);
        let found = both.get("a", Consistency::Eventual).await.unwrap();
        assert_eq!(found.unwrap().value, "1");
        let alone = reader(at(&[removed]), STEP_TIMEOUT);
        let saved = alone.backup(cluster.path("saved"), Consistency::Eventual);
        assert!(saved.await.unwrap() >= rev);
    });
}

/// Raft stops while the process keeps running, as after a disk failure.
#[test]
fn node_with_stopped_raft_serves_no_reads() {
    run(async {
        let cluster = Cluster::start().await;
        let client = cluster.client().await;
        let rev = client.put("a", "1").await.unwrap();
        let leader = cluster.leader().await;
        let stopped = &cluster.nodes[&leader];
        stopped.raft().shutdown().await.unwrap();
        let status = stopped.status();
        assert_eq!(status.state, "Shutdown");
        assert_eq!((status.leader, status.has_quorum), (None, false));
        let timeout = Duration::from_secs(tier(3, 10));
        let alone = reader(vec![cluster.addresses[&leader].to_string()], timeout);
        let (read, watched) =
            tokio::join!(alone.get("a", Consistency::Eventual), alone.watch("a", rev));
        assert!(matches!(read, Err(KvError::Unavailable { .. })), "{read:?}");
        assert!(
            matches!(watched, Err(KvError::Unavailable { .. })),
            "{watched:?}"
        );
        client.put("a", "2").await.unwrap();
    });
}

/// Starts a cluster whose only voter is the permanent leader, with node 4 as a learner. Also
/// returns a client and the voter's ID.
async fn one_voter_and_a_learner() -> (Cluster, KvClient, u64) {
    let mut cluster = Cluster::start().await;
    let client = cluster.client().await;
    let voter = cluster.leader().await;
    client.change_membership(vec![voter]).await.unwrap();
    cluster.start_node(4).await;
    let address = cluster.addresses[&4].to_string();
    client.add_learner(4, &address).await.unwrap();
    let rev = client.put("a", "1").await.unwrap();
    cluster.nodes[&4].store().wait_applied(rev).await;
    (cluster, client, voter)
}

#[test]
fn the_only_voter_can_be_exchanged_for_a_learner() {
    run(async {
        let (cluster, client, _) = one_voter_and_a_learner().await;
        client.change_membership(vec![4]).await.unwrap();
        let client = cluster.client().await;
        client.put("a", "2").await.unwrap();
        assert_eq!(cluster.nodes[&4].status().voters, [4]);
    });
}

/// A change to unrelated majorities takes two log entries. If it stopped after the first entry, every commit
/// would still need a majority of both the old and the new voters.
#[test]
fn cancelled_membership_change_still_completes() {
    run(async {
        let (cluster, client, voter) = one_voter_and_a_learner().await;
        let (_socket, absent) = silent_socket();
        client.add_learner(5, &absent).await.unwrap();
        let (release, held) = std::sync::mpsc::channel::<()>();
        let hold = move || _ = held.recv();
        cluster.nodes[&4]
            .raft()
            .external_request(|_| tokio::task::block_in_place(hold))
            .await
            .unwrap();
        let leader = &cluster.nodes[&voter];
        let (term, wait) = (leader.status().term, leader.raft().wait(Some(STEP_TIMEOUT)));
        tokio::select! {
            changed = client.change_membership(vec![voter, 4, 5]) => panic!("{changed:?}"),
            begun = wait.metrics(is_joint, "it has begun") => drop(begun.unwrap()),
        }
        // This request follows the cancellation on the same connection, so its response shows that
        // the node has seen the cancellation.
        let address = cluster.addresses[&voter].to_string();
        let answered = async { while client.status(&address).await.is_err() {} };
        tokio::time::timeout(STEP_TIMEOUT, answered).await.unwrap();
        drop(release);
        // On a busy machine the leader may be deposed, and then it cannot finish the change.
        let finished = wait.metrics(
            |now| !is_joint(now) || now.current_term > term,
            "it is finished",
        );
        finished.await.unwrap();
    });
}

/// The change that removes the leader has written only the first of its two log entries. The first
/// entry of the next change completes that removal.
#[test]
fn another_change_can_follow_a_half_done_removal_of_the_leader() {
    run(async {
        let cluster = Cluster::start().await;
        let client = cluster.client().await;
        let id = cluster.leader().await;
        let others: Vec<u64> = (1..=3).filter(|it| *it != id).collect();
        // Polling the change once proposes only its first entry.
        tokio::select! {
            biased;
            _ = cluster.nodes[&id].raft().change_membership([others[0]], false) => {}
            () = std::future::ready(()) => {}
        }
        client.put("a", "1").await.unwrap();
        client.change_membership(vec![others[1]]).await.unwrap();
        client.put("a", "2").await.unwrap();
        assert_eq!(cluster.nodes[&others[1]].status().voters, [others[1]]);
    });
}

#[test]
fn a_change_that_meets_another_is_retried_at_the_same_leader() {
    run(async {
        let cluster = Cluster::distant().await;
        cluster.client().await.put("a", "1").await.unwrap();
        // Under a second address, the leader would look like a new one.
        let seeds = members(&cluster).await.into_iter().map(|(_, it)| it);
        let client = reader(seeds.collect(), Duration::from_secs(10));
        let (_socket, address) = silent_socket();
        let added = tokio::join!(
            client.add_learner(4, &address),
            client.add_learner(5, &address)
        );
        assert_eq!(added, (Ok(()), Ok(())));
        assert_eq!(
            members(&cluster).await[3..],
            [(4, address.clone()), (5, address)]
        );
    });
}

fn is_joint(metrics: &RaftMetrics<aqueduct_kv::internal::KvTypes>) -> bool {
    let members = metrics.membership_config.membership();
    members.get_joint_config().len() > 1
}
