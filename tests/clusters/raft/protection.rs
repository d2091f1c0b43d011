//! Tests of lost data, stalled disks, cluster creation and leadership transfer.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use aqueduct::msg::tokio::{CallCx, RpcServer};
use aqueduct::msg::{Codec, Hello, Postcard, ServerConfig, Status, code};
use aqueduct::tokio::Listener;
use aqueduct_raft::internal::PRE_VOTE;
use aqueduct_raft::{OpenError, RedbLog, RefusalCause};
use openraft::async_runtime::WatchReceiver;
use openraft::impls::ProgressResponder;
use openraft::raft::VoteResponse;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::{BasicNode, ReadPolicy, ServerState, Vote};
use tokio::time::{sleep, timeout};

use crate::raft::cluster::{cluster, leader, write};
use crate::raft::faulty_disk::FaultyDisk;
use crate::raft::node::{Cuts, Node, STEP_TIMEOUT, Timer, profile};
use crate::raft::slow::members;
use crate::raft::store::{content, entry};
use crate::raft::{Types, block_on, identity};

async fn until(condition: impl Fn() -> bool) {
    let poll = async {
        while !condition() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(STEP_TIMEOUT, poll)
        .await
        .expect("the condition holds");
}

#[test]
fn leader_survives_follower_that_lost_entries() {
    for is_protected in [false, true] {
        block_on(async {
            let (cuts, mut nodes, mut written) = (Cuts::default(), Vec::new(), Vec::new());
            for id in 1..=3 {
                nodes.push(
                    Node::start_with(id, None, FaultyDisk::default(), &cuts, is_protected).await,
                );
            }
            let members: BTreeMap<_, _> = nodes
                .iter()
                .map(|it| (it.id, BasicNode::new(it.addr)))
                .collect();
            assert!(
                nodes[0]
                    .net
                    .initialize(&nodes[0].raft, members)
                    .await
                    .unwrap()
            );
            write(&nodes, 3, &mut written).await;
            let follower = nodes.remove((leader(&nodes).await + 1) % 3);
            // Copy the disk while the node runs. The copy then has the same record of the node's
            // restarts as the original, so only its shorter log can show that it is stale.
            let (id, copy) = (follower.id, FaultyDisk::holding(follower.disk.bytes()));
            write(&nodes, 3, &mut written).await;
            let at = leader(&nodes).await;
            let has_all = || {
                let metrics = nodes[at].raft.metrics().borrow_watched().clone();
                metrics.replication.unwrap()[&id].map(|it| it.index) == metrics.last_log_index
            };
            until(has_all).await;
            let (addr, _) = follower.stop().await;
            let back = Node::start_with(id, Some(addr), copy, &cuts, is_protected).await;
            if is_protected {
                let refusal = timeout(STEP_TIMEOUT, back.net.refused()).await.unwrap();
                assert_eq!(refusal.cause, RefusalCause::Stale);
                until(|| back.raft.metrics().borrow_watched().state == ServerState::Shutdown).await;
            } else {
                let heard = back.raft.with_raft_state(|it| it.vote_last_modified());
                let started = heard.await.unwrap();
                while back
                    .raft
                    .with_raft_state(|it| it.vote_last_modified())
                    .await
                    .unwrap()
                    == started
                {
                    sleep(Duration::from_millis(5)).await;
                }
            }
            write(&nodes, 10, &mut written).await;
            assert!(
                nodes
                    .iter()
                    .all(|it| it.raft.metrics().borrow_watched().running_state.is_ok())
            );
        });
    }
}

#[test]
fn conflicting_initializations_create_only_one_cluster() {
    block_on(async {
        let (cuts, mut nodes) = (Cuts::default(), Vec::new());
        for id in 1..=3 {
            nodes.push(Node::start_with(id, None, FaultyDisk::default(), &cuts, true).await);
        }
        // Each of the two nodes that initialize a cluster lists only itself and the third node.
        let found = async |founder: &Node| {
            let members = [founder, &nodes[2]].map(|it| (it.id, BasicNode::new(it.addr)));
            let created = founder.net.initialize(&founder.raft, members.into()).await;
            let refusal = founder.net.refusal();
            (created.unwrap(), refusal.map(|it| (it.cause, it.peer)))
        };
        let (one, two) = tokio::join!(found(&nodes[0]), found(&nodes[1]));
        let (winner, loser, rival) = if one.0 {
            (one, two, "1")
        } else {
            (two, one, "2")
        };
        assert_eq!(winner, (true, None));
        assert_eq!(
            loser,
            (false, Some((RefusalCause::Contradicted, rival.into())))
        );
    });
}

#[test]
fn node_that_refuses_reserve_does_not_agree_to_a_new_cluster() {
    const REFUSALS: u32 = 60;
    block_on(async {
        let founder =
            Node::start_with(1, None, FaultyDisk::default(), &Cuts::default(), true).await;
        let listener = Listener::bind("127.0.0.1:0").await.unwrap();
        let members = [(1, founder.addr), (2, listener.local_addr().unwrap())];
        let mut hello = Hello {
            node: identity(2).node,
            ..founder.net.hello()
        };
        // It has no records to identify itself with.
        hello.features &= !1;
        let asked = Arc::new(AtomicU32::new(0));
        let count = asked.clone();
        let answer = move |cx: CallCx, _: bytes::Bytes| {
            let empty = VoteResponse::<Types>::new(Vote::new(0, 2), None, true);
            std::future::ready(match cx.method {
                PRE_VOTE => Ok(Postcard.encode(&(0_u8, empty)).unwrap()),
                _ => match count.fetch_add(1, Ordering::Relaxed) {
                    REFUSALS.. => Ok(Postcard.encode(&(0_u8, None::<()>)).unwrap()),
                    odd if odd % 2 == 1 => Err(Status::refused(code::OVERLOADED, "busy")),
                    _ => Err(Status::refused(code::UNKNOWN_METHOD, "unknown")),
                },
            })
        };
        let server = RpcServer::new(hello, ServerConfig::default(), answer);
        tokio::spawn(async move { server.serve(&listener).await });
        let members = members.map(|(id, address)| (id, BasicNode::new(address)));
        let created = founder.net.initialize(&founder.raft, members.into());
        assert!(timeout(STEP_TIMEOUT, created).await.unwrap().unwrap());
        assert!(asked.load(Ordering::Relaxed) > REFUSALS);
    });
}

#[test]
fn leader_replicates_during_fsync_but_commits_after_fsync() {
    block_on(async {
        let nodes = cluster(3, &Cuts::default()).await;
        let mut written = Vec::new();
        write(&nodes, 1, &mut written).await;
        let at = leader(&nodes).await;
        let (lead, behind, other) = (&nodes[at], &nodes[(at + 1) % 3], &nodes[(at + 2) % 3]);
        let before = lead.machine.strings();
        other.wait_for_strings(&before).await;
        let last = lead.raft.metrics().borrow_watched().last_log_index;
        // With one follower stalled, a quorum needs the leader's own disk.
        let stalls = [lead.disk.stall(), behind.disk.stall()];
        let (responder, response) = ProgressResponder::complete_only();
        let proposed = lead
            .raft
            .client_write_ff("unsynced".into(), Some(responder));
        proposed.await.unwrap();
        until(|| other.raft.metrics().borrow_watched().last_log_index > last).await;
        sleep(Duration::from_millis(200)).await;
        assert!(
            nodes
                .iter()
                .all(|node| node.machine.strings().len() <= before.len())
        );
        drop(stalls);
        response.await.unwrap().unwrap();
        other
            .wait_for_strings(&[before, vec!["unsynced".into()]].concat())
            .await;
    });
}

#[test]
fn leadership_is_handed_over_without_an_election_timeout() {
    for count in [2, 3, 5] {
        block_on(async {
            let nodes = cluster(count, &Cuts::default()).await;
            let mut written = Vec::new();
            write(&nodes, 2, &mut written).await;
            let old = &nodes[leader(&nodes).await];
            // The old leader keeps sending heartbeats, so an election timeout cannot be what elects
            // the successor.
            let successor = old.net.hand_over(&old.raft).await.expect("a successor");
            assert_ne!(successor, old.id);
            assert_eq!(
                old.net.hand_over(&old.raft).await,
                None,
                "it no longer leads"
            );
            write(&nodes, 2, &mut written).await;
        });
    }
}

/// A new leader's followers all hold its lease, which its consent must end.
/// The old leader hears nothing of the election, so only its own step can have ended its lease.
#[test]
fn a_leader_that_has_handed_over_serves_no_read_by_its_lease() {
    block_on(async {
        let (cuts, mut nodes) = (Cuts::default(), Vec::new());
        let mut long_lease = profile();
        long_lease.election_max = STEP_TIMEOUT;
        for id in 1..=3 {
            let (disk, timing) = (FaultyDisk::default(), (&long_lease, Timer::Builtin));
            nodes.push(Node::start_with_timer(id, None, disk, &cuts, true, timing).await);
        }
        nodes[0].raft.initialize(members(&nodes)).await.unwrap();
        write(&nodes, 2, &mut Vec::new()).await;
        let old = nodes.remove(leader(&nodes).await);
        let read = || old.raft.ensure_linearizable(ReadPolicy::LeaseRead);
        read().await.unwrap();
        nodes.iter().for_each(|it| cuts.cut(it.id, old.id));
        let mut written = Vec::new();
        tokio::select! {
            _ = old.net.hand_over(&old.raft) => panic!("it has heard of its successor"),
            () = write(&nodes, 1, &mut written) => {}
        }
        read().await.unwrap_err();
    });
}

#[test]
fn a_new_leader_hands_over_in_one_election() {
    block_on(async {
        let nodes = cluster(5, &Cuts::default()).await;
        let mut old = &nodes[leader(&nodes).await];
        for _ in 0..3 {
            let term = old.raft.metrics().borrow_watched().current_term;
            let successor = old.net.hand_over(&old.raft).await.expect("a successor");
            assert_eq!(old.raft.metrics().borrow_watched().current_term, term + 1);
            old = nodes.iter().find(|node| node.id == successor).unwrap();
            let leads = old.raft.wait(Some(STEP_TIMEOUT));
            leads.state(ServerState::Leader, "").await.unwrap();
        }
    });
}

/// Returns the bytes of a log and of its receipt file, which holds the number of the last durable
/// commit. Both are as a crash after three commits leaves them.
fn crashed_log(directory: &Path) -> [Vec<u8>; 2] {
    let path = directory.join("running.redb");
    let mut log = RedbLog::<Types>::open(&path, &identity(1)).unwrap();
    for index in 0..3 {
        block_on(log.blocking_append([entry(index)])).unwrap();
    }
    [path, directory.join("running.redb.receipt")].map(|path| fs::read(path).unwrap())
}

#[test]
fn corrupt_last_commit_is_distinguished_from_torn_write() {
    let directory = tempfile::tempdir().unwrap();
    let [whole, receipt] = crashed_log(directory.path());
    let last_index = |log: &[u8], receipt: &[u8]| {
        let path = directory.path().join("log.redb");
        fs::write(&path, log).unwrap();
        fs::write(directory.path().join("log.redb.receipt"), receipt).unwrap();
        let mut log = RedbLog::<Types>::open(&path, &identity(1))?;
        Ok(block_on(log.get_log_state())
            .unwrap()
            .last_log_id
            .map(|id| id.index))
    };
    let needle = content(2).into_bytes();
    let mut corrupt = whole.clone();
    corrupt[whole
        .windows(needle.len())
        .position(|it| it == needle)
        .unwrap()] ^= 1;
    assert!(matches!(
        last_index(&corrupt, &receipt),
        Err(OpenError::Corrupt { .. })
    ));
    // Without a receipt, the corrupt commit looks like a torn write, so the log reverts to the
    // previous commit. An intact log opens even if its receipt is damaged.
    assert_eq!(last_index(&corrupt, &[]).unwrap(), Some(1));
    for receipt in [&receipt[..], &receipt[..9], &[0xff; 40]] {
        assert_eq!(last_index(&whole, receipt).unwrap(), Some(2));
    }
}
