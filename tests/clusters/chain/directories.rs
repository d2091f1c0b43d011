//! Replicas that start with missing, old or foreign data.

use std::fs;
use std::path::Path;
use std::time::Duration;

use aqueduct_chain::internal::Wait;
use aqueduct_chain::{ChainNode, Conflict, NodeError, StateMachine, Store};

use crate::chain::cluster::{Cluster, endpoint, run, until, value};

pub(crate) fn copy(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        if entry.path().is_file() {
            fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

pub(crate) async fn expect_wait(cluster: &mut Cluster, id: u64, wait: Wait) {
    let node = cluster.launch(cluster.config(id)).await;
    let expected = match wait {
        Wait::NoSource(_) => format!("{wait}; this replica's data is from epoch "),
        _ => wait.to_string(),
    };
    let waits = |problem: String| problem.starts_with(&expected);
    until(|| node.status().is_serving || node.status().problem.is_some_and(waits)).await;
    assert!(!node.status().is_serving);
    cluster.stop(id).await;
}

#[test]
fn only_the_last_members_current_data_restarts_the_chain() {
    run(async {
        let mut cluster = Cluster::new(1).await;
        cluster.add(1..=2).await;
        let client = cluster.client().await;
        client.put("k", "on both").await.unwrap();
        cluster.stop(1).await;
        client.put("k", "on the last").await.unwrap();
        cluster.stop(2).await;
        expect_wait(&mut cluster, 1, Wait::NoSource(vec![2])).await;

        let [last, old, current] = [2, 8, 9].map(|id| cluster.directory(id));
        copy(&last, &old);
        cluster.add([2]).await;
        assert_eq!(value(&client, "k").await.unwrap(), "on the last");
        client.put("k", "newest").await.unwrap();
        cluster.stop(2).await;
        copy(&last, &current);
        copy(&old, &last);
        expect_wait(&mut cluster, 2, Wait::DataLost).await;
        fs::remove_dir_all(&last).unwrap();
        expect_wait(&mut cluster, 2, Wait::DataLost).await;

        copy(&current, &last);
        cluster.add([2, 1]).await;
        cluster.stop(2).await;
        assert_eq!(value(&client, "k").await.unwrap(), "newest");
    });
}

#[test]
fn a_replica_keeps_its_writes_until_an_operator_accepts_their_loss() {
    run(async {
        let mut cluster = Cluster::new(1).await;
        cluster.add(1..=2).await;
        let client = cluster.client().await;
        client.put("k", "on both").await.unwrap();
        cluster.stop(1).await;
        client.put("k", "only on 2").await.unwrap();
        let committed = cluster.nodes[&2].status().committed;
        // Crash the replica at once. A sole member records each commit with the write itself.
        copy(&cluster.directory(2), &cluster.directory(9));
        cluster.stop(2).await;
        copy(&cluster.directory(9), &cluster.directory(2));
        cluster.recover(cluster.config(1)).await;

        // The chain first has fewer writes than the replica, and then equally many but different
        // ones.
        let mut loss = None;
        for chain_index in [committed - 2, committed] {
            let refused = cluster.launch(cluster.config(2)).await.serving().await;
            let Err(NodeError::Conflict(conflict @ Conflict { replica, chain, .. })) = refused
            else {
                panic!("{refused:?}")
            };
            assert_eq!((replica.index, chain.index), (committed, chain_index));
            assert_ne!(replica.branch, chain.branch);
            assert_eq!(*loss.get_or_insert(conflict.loss()), conflict.loss());
            client.put("k", "only on 1").await.unwrap();
        }

        let mut config = cluster.config(2);
        config.accept_loss = loss;
        let node = cluster.launch(config).await;
        node.serving().await.unwrap();
        let mut config = cluster.config(2);
        config.directory = cluster.nodes[&2].last_set_aside().unwrap();
        assert_eq!(value(&client, "k").await.unwrap(), "only on 1");
        config.control = vec![endpoint().await.local_addr().unwrap().to_string()];
        let aside = ChainNode::<Store>::start(endpoint().await, config).await;
        let found = aside.unwrap().inspect(|it| it.query(&"k".into()));
        assert_eq!(found.unwrap().value, "only on 2");
    });
}

#[test]
fn every_member_records_a_commit_before_the_response() {
    run(async {
        let mut cluster = Cluster::<Store>::new(1).await;
        cluster.add(1..=3).await;
        let revision = cluster.client().await.put("k", "v").await.unwrap();
        for id in 1..=3 {
            copy(&cluster.directory(id), &cluster.directory(10 + id));
        }
        for id in 1..=3 {
            let mut config = cluster.config(id);
            config.directory = cluster.directory(10 + id);
            config.control = vec![endpoint().await.local_addr().unwrap().to_string()];
            let crashed = ChainNode::<Store>::start(endpoint().await, config).await;
            assert_eq!(crashed.unwrap().status().committed, revision);
        }
    });
}

#[test]
fn a_returning_replica_catches_up_from_the_log() {
    run(async {
        let mut cluster = Cluster::<Store>::new(1).await;
        cluster.add(1..=2).await;
        let client = cluster.client().await;
        for (missed, is_in_log) in [(1_000, true), (20_000, false)] {
            cluster.stop(2).await;
            client.put("k", vec![7; missed]).await.unwrap();
            let mut config = cluster.config(2);
            if is_in_log {
                (config.snapshot_bytes_max, config.lease) = (0, Duration::from_secs(10));
            }
            let node = cluster.launch(config).await;
            until(|| node.status().is_serving || node.status().problem.is_some_and(is_refusal))
                .await;
            assert!(node.status().is_serving, "{node:?}");
            assert_eq!(node.last_set_aside(), None);
            assert_eq!(value(&client, "k").await.unwrap(), vec![7; missed]);
        }
    });
}

fn is_refusal(problem: String) -> bool {
    problem.contains("cannot install")
}

#[test]
fn a_snapshot_above_the_limit_is_refused_and_the_chain_continues() {
    run(async {
        let mut cluster = Cluster::<Store>::new(1).await;
        cluster.add([1]).await;
        let client = cluster.client().await;
        client.put("large", vec![0; 1 << 20]).await.unwrap();
        let mut config = cluster.config(2);
        (config.snapshot_bytes_max, config.lease) = (1_000_000, Duration::from_secs(2));
        let node = cluster.launch(config).await;
        until(|| {
            node.status()
                .problem
                .is_some_and(|it| it.contains("limit of 1000000 bytes"))
        })
        .await;
        client.put("k", "v").await.unwrap();
        assert_eq!(node.status().committed, 0);
        let incoming = cluster.directory(2).join("snapshot.incoming");
        until(|| !incoming.exists()).await;
    });
}

#[test]
fn an_operator_can_recover_from_an_older_replica_but_not_by_accident() {
    run(async {
        let mut cluster = Cluster::new(1).await;
        cluster.add(1..=2).await;
        let client = cluster.client().await;
        client.put("k", "kept").await.unwrap();
        cluster.stop(1).await;
        client.put("k", "lost").await.unwrap();
        cluster.stop(2).await;

        let empty = cluster.launch(cluster.config(3)).await;
        until(|| {
            empty
                .status()
                .problem
                .is_some_and(|it| it.contains("has all writes"))
        })
        .await;
        assert_eq!(empty.loss_to_recover(), None);
        cluster.recover(cluster.config(1)).await;
        assert_eq!(value(&client, "k").await.unwrap(), "kept");
    });
}

#[test]
fn a_new_control_plane_never_causes_data_to_be_overwritten() {
    run(async {
        let (mut old, mut new) = (Cluster::new(1).await, Cluster::<Store>::new(1).await);
        old.add([1]).await;
        old.client().await.put("k", "v").await.unwrap();
        old.stop(1).await;
        copy(&old.directory(1), &new.directory(1));
        let error = new.launch(new.config(1)).await.stopped().await;
        assert!(matches!(error, NodeError::Unregistered), "{error}");

        new.recover(new.config(1)).await;
        assert_eq!(value(&new.client().await, "k").await.unwrap(), "v");

        let mut other = Cluster::<Store>::new(1).await;
        other.add([2]).await;
        copy(&old.directory(1), &other.directory(1));
        let error = other.launch(other.config(1)).await.stopped().await;
        assert!(error.to_string().contains("an earlier chain"), "{error}");

        let mut config = old.config(2);
        config.directory = old.directory(1);
        let error = ChainNode::<Store>::start(endpoint().await, config)
            .await
            .unwrap_err();
        assert!(
            error
                .to_string()
                .contains("belongs to replica 1 of chain \"test\""),
            "{error}"
        );
    });
}

#[test]
fn a_wrong_cluster_id_stops_a_new_replica() {
    run(async {
        let mut cluster = Cluster::<Store>::new(1).await;
        let mut config = cluster.config(1);
        // The replica checks the cluster ID after it has tried to register for one lease period.
        (config.cluster, config.lease) = (0xA9, std::time::Duration::from_secs(2));
        let error = cluster.launch(config).await.serving().await.unwrap_err();
        assert!(
            error.to_string().ends_with("cluster c4, expected a9"),
            "{error}"
        );
    });
}
