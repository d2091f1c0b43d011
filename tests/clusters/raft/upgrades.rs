//! Rolling upgrades of the state machine.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use aqueduct_raft::{NodeConfig, RaftNode, RequestError, StateMachine};
use tokio::sync::watch;

use super::stored::tally::{Command, Query, Reply, Tally, first};
use super::types::addresses;
use crate::kv::cluster::{STEP_TIMEOUT, run, until};

pub(super) fn config(id: u64, members: &[(u64, String)], parent: &Path) -> NodeConfig {
    let mut config = NodeConfig::new(id, members.to_vec(), parent.join(id.to_string()));
    config.timeout = STEP_TIMEOUT;
    config
}

/// Repeats a call until the leader has noticed that all members are upgraded.
pub(super) async fn once_upgraded<T, F>(call: impl Fn() -> F) -> T
where
    F: Future<Output = Result<T, RequestError>>,
{
    loop {
        match call().await {
            Err(RequestError::NotUpgraded(_)) => {
                tokio::time::sleep(Duration::from_millis(20)).await
            }
            result => return result.unwrap(),
        }
    }
}

/// Waits until a call fails because this node holds the cluster back in this way.
async fn until_held_back<T, F>(why: &str, call: impl Fn() -> F)
where
    F: Future<Output = Result<T, RequestError>>,
{
    loop {
        match call().await.map(drop) {
            Err(RequestError::NotUpgraded(found)) if found.contains(why) => return,
            Err(RequestError::NotUpgraded(_)) => {
                tokio::time::sleep(Duration::from_millis(20)).await
            }
            other => panic!("{other:?}"),
        }
    }
}

/// Adds 1 again and again until `stop` is dropped, and counts each addition in `added`.
async fn add<S: StateMachine>(
    node: RaftNode<S>,
    one: S::Command,
    added: Arc<AtomicU64>,
    stop: watch::Receiver<()>,
) -> RaftNode<S> {
    while stop.has_changed().is_ok() {
        once_upgraded(|| node.submit(&one)).await;
        added.fetch_add(1, SeqCst);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    node
}

#[test]
fn an_unplanned_upgrade_of_state_and_commands_rolls_out_under_writes() {
    run(async {
        let (parent, members) = (tempfile::tempdir().unwrap(), addresses(3));
        let config = |id| {
            let mut config = config(id, &members, parent.path());
            config.snapshot_after = 10;
            config
        };
        let added = Arc::new(AtomicU64::new(0));
        let progress = || {
            let (added, wanted) = (added.clone(), added.load(SeqCst) + 12);
            until(move || added.load(SeqCst) >= wanted)
        };
        let (mut old, mut new, (stop_new, stopping)) = (Vec::new(), Vec::new(), watch::channel(()));
        for id in 1..=3 {
            let node = RaftNode::<first::Tally>::start(config(id)).await.unwrap();
            let (stop, stopping) = watch::channel(());
            old.push((
                id,
                stop,
                tokio::spawn(add(node, 1, added.clone(), stopping)),
            ));
        }
        let reset = Command::Reset;
        for (id, stop, adding) in old {
            progress().await;
            drop(stop);
            adding.await.unwrap().shutdown().await.unwrap();
            let node = RaftNode::<Tally>::start(config(id)).await.unwrap();
            if id < 3 {
                until_held_back("runs version 0", || node.submit(&reset)).await;
                until_held_back("runs version 0", || node.read(&Query::Additions)).await;
                let before = added.load(SeqCst);
                assert!(node.read(&Query::Sum).await.unwrap() >= before as i64);
                assert_eq!(node.status().unwrap().version, 0);
            }
            let adding = add(node, Command::Add(1), added.clone(), stopping.clone());
            new.push(tokio::spawn(adding));
        }
        progress().await;
        drop(stop_new);
        let mut nodes = Vec::new();
        for adding in new {
            nodes.push(adding.await.unwrap());
        }
        let sum = added.load(SeqCst) as i64 - 1_000;
        let subtract = Command::Add(-1_000);
        assert_eq!(
            once_upgraded(|| nodes[0].submit(&subtract)).await,
            Reply::Sum(sum)
        );
        // The field counts from the upgrade, so all nodes must have converted at the same entry.
        let additions = nodes[0].read(&Query::Additions).await.unwrap();
        for node in &nodes {
            assert_eq!(node.read(&Query::Sum).await, Ok(sum));
            assert_eq!(node.read(&Query::Additions).await, Ok(additions));
            assert_eq!(node.status().unwrap().version, 1);
        }

        nodes.pop().unwrap().shutdown().await.unwrap();
        let error = RaftNode::<first::Tally>::start(config(3))
            .await
            .unwrap_err();
        assert!(error.to_string().contains("has version 1"), "{error}");
        let mut joining = members.clone();
        joining.push((4, addresses(1).remove(0).1));
        let late = self::config(4, &joining, parent.path());
        let late = RaftNode::<first::Tally>::start(late).await.unwrap();
        let names_cause = |it: &RaftNode<Tally>| {
            let problem = it.status().unwrap().problems.remove(&4);
            problem.is_some_and(|it| it.contains("runs version 0"))
        };
        for node in nodes.iter().cycle() {
            if node.add_learner(4, &joining[3].1).await.is_ok() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        until(|| nodes.iter().any(names_cause)).await;
        assert_eq!(late.status().unwrap().applied_index, 0);
    });
}

#[test]
fn a_leader_with_the_old_version_says_so() {
    run(async {
        let (parent, members) = (tempfile::tempdir().unwrap(), addresses(2));
        let old = RaftNode::<first::Tally>::start(config(1, &members[..1], parent.path())).await;
        let new = RaftNode::<Tally>::start(config(2, &members, parent.path())).await;
        let (old, new) = (old.unwrap(), new.unwrap());
        old.submit(&5).await.unwrap();
        old.add_learner(2, &members[1].1).await.unwrap();
        let why = "the leader runs version 0 of the state machine";
        let refused = RequestError::NotUpgraded(why.into());
        assert_eq!(new.submit(&Command::Reset).await, Err(refused.clone()));
        assert_eq!(new.read(&Query::Additions).await, Err(refused));
        assert_eq!(new.submit(&Command::Add(1)).await, Ok(Reply::Sum(6)));
    });
}

#[test]
fn a_new_cluster_waits_for_all_members_and_begins_with_the_newest_version() {
    run(async {
        let (parent, members) = (tempfile::tempdir().unwrap(), addresses(3));
        let start = |id| RaftNode::<Tally>::start(config(id, &members, parent.path()));
        let nodes = [start(1).await.unwrap(), start(2).await.unwrap()];
        until(|| nodes[0].status().unwrap().waiting_for == [3]).await;
        assert_eq!(nodes[1].status().unwrap().waiting_for, [1]);
        // Node 3 stays only until the cluster exists, which is before its first election.
        let third = start(3).await.unwrap();
        while nodes[0].status().unwrap().voters.is_empty() {
            tokio::task::yield_now().await;
        }
        drop(third);
        assert_eq!(nodes[1].submit(&Command::Add(-1)).await, Ok(Reply::Sum(-1)));
        assert_eq!(nodes[1].read(&Query::Additions).await, Ok(1));
        assert!(nodes[0].status().unwrap().waiting_for.is_empty());
    });
}
