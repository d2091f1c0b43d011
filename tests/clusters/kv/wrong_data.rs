//! Tests nodes that restart with missing, older or foreign data.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use aqueduct_kv::{Consistency, KvClient, NodeError};
use aqueduct_raft::RefusalCause;
use aqueduct_testkit::random::Random;
use aqueduct_testkit::tier;

use crate::kv::cluster::{Cluster, copy_directory, run, until, value, work};
use crate::kv::history::Recorder;
use crate::kv::linearizability::is_linearizable;

impl Cluster {
    /// Starts a node as a service manager would: node 1 tries to create the cluster at every start.
    async fn start_as_usual(&mut self, id: u64) {
        self.start_node(id).await;
        if id == 1 {
            // Ignore the result. The call fails if a peer has already refused this node's data.
            let _ = self.nodes[&1].initialize(self.members()).await;
        }
    }

    pub(crate) async fn refusal(&mut self, id: u64) -> RefusalCause {
        let error = self.nodes[&id].stopped().await;
        self.stop_node(id).await;
        match error {
            NodeError::Refused(refusal) => refusal.cause,
            error => panic!("node {id}: {error}"),
        }
    }

    /// Writes a key, and waits until all nodes have it and have recorded each other's latest start.
    pub(crate) async fn settle(&self, client: &KvClient) {
        client.put("settled", "yes").await.unwrap();
        self.catch_up(client).await;
        until(|| {
            self.nodes
                .values()
                .all(|it| it.report().founding_id.is_some())
        })
        .await;
    }

    async fn replace(&mut self, client: &KvClient, id: u64) {
        let mut voters = self.nodes[&self.leader().await].status().voters;
        voters.retain(|voter| *voter != id);
        client.change_membership(voters.clone()).await.unwrap();
        client.add_learner(id, &self.members()[&id]).await.unwrap();
        let _ = fs::remove_dir_all(self.path(id));
        self.start_as_usual(id).await;
        self.nodes[&id]
            .store()
            .wait_applied(client.token() + 1)
            .await;
        voters.push(id);
        client.change_membership(voters).await.unwrap();
    }

    fn assert_healthy(&self) {
        for node in self.nodes.values() {
            assert_eq!(node.report().failure, None, "{node:?}");
        }
    }
}

#[test]
fn wiped_voter_cannot_elect_a_stale_node() {
    run(async {
        let mut cluster = Cluster::start().await;
        let client = cluster.client().await;
        cluster.settle(&client).await;
        let leader = cluster.leader().await;
        let (emptied, behind) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        cluster.stop_node(behind).await;
        client.put("precious", "kept").await.unwrap();
        cluster.stop_all().await;
        fs::remove_dir_all(cluster.path(emptied)).unwrap();
        cluster.start_as_usual(behind).await;
        cluster.start_as_usual(emptied).await;
        assert_eq!(cluster.refusal(emptied).await, RefusalCause::Replaced);
        cluster.start_as_usual(leader).await;
        assert_eq!(value(&client, "precious").await, Some("kept".into()));

        cluster.replace(&client, emptied).await;
        cluster.stop_node(leader).await;
        client.put("precious", "again").await.unwrap();
        cluster.assert_healthy();
    });
}

#[test]
fn missing_or_mismatched_log_prevents_startup() {
    run(async {
        let (mut cluster, mut other) = tokio::join!(Cluster::of(1), Cluster::of(1));
        for cluster in [&mut cluster, &mut other] {
            cluster.client().await.put("a", "1").await.unwrap();
            cluster.stop_all().await;
        }
        copy_directory(&other.path("1/state"), &cluster.path("1/state"));
        fs::remove_file(other.path("1/log.redb")).unwrap();
        for cluster in [&mut cluster, &mut other] {
            let started = cluster.try_start(cluster.config(1)).await;
            assert!(matches!(started, Err(NodeError::Mismatched)), "{started:?}");
        }
    });
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Empty,
    Older,
    Foreign,
}

/// Restarts some nodes with wrong data while clients run, leaving at least one node intact. Each
/// restarted node is refused, and then gets its own directory back or is replaced.
async fn survive_wrong_data(seed: u64) {
    let mut random = Random::new(seed);
    let count = 3 + seed % 2 * 2;
    let (mut cluster, mut other) = tokio::join!(Cluster::of(count), Cluster::of(count));
    other.settle(&other.client().await).await;
    other.stop_all().await;
    let client = cluster.client().await;
    let (recorder, stop) = (Recorder::default(), Arc::new(AtomicBool::new(false)));
    let working = tokio::spawn(work(
        cluster.client().await,
        recorder.clone(),
        stop.clone(),
        seed,
    ));
    for round in 0..3 {
        let fault = [Fault::Empty, Fault::Older, Fault::Foreign][round];
        // Give data from another cluster to at most a minority. Without a leader, the nodes could
        // not tell which of the two clusters is the right one.
        let most = if let Fault::Foreign = fault {
            count / 2
        } else {
            count - 1
        };
        let mut any = |end: u64| 1 + random.next() % end;
        let faulty: BTreeSet<_> = (0..any(most)).map(|_| any(count)).collect();
        println!("{fault:?}: nodes {faulty:?} of {count}");
        cluster.settle(&client).await;
        for id in &faulty {
            cluster.stop_node(*id).await;
            copy_directory(&cluster.path(id), &cluster.path(format!("older{id}")));
            cluster.start_as_usual(*id).await;
            cluster.settle(&client).await;
        }
        client.put("round", round.to_string()).await.unwrap();
        for id in &faulty {
            cluster.stop_node(*id).await;
            copy_directory(&cluster.path(id), &cluster.path(format!("right{id}")));
            match fault {
                Fault::Empty => fs::remove_dir_all(cluster.path(id)).unwrap(),
                Fault::Older => {
                    copy_directory(&cluster.path(format!("older{id}")), &cluster.path(id))
                }
                Fault::Foreign => copy_directory(&other.path(id), &cluster.path(id)),
            }
        }
        for id in &faulty {
            cluster.start_as_usual(*id).await;
        }
        for id in &faulty {
            let expected = [
                RefusalCause::Replaced,
                RefusalCause::Stale,
                RefusalCause::Foreign,
            ];
            assert_eq!(cluster.refusal(*id).await, expected[round], "node {id}");
        }
        cluster.assert_healthy();
        let replaced = faulty.first().filter(|_| random.happens(0.5));
        for id in faulty.iter().filter(|id| Some(*id) != replaced) {
            copy_directory(&cluster.path(format!("right{id}")), &cluster.path(id));
            cluster.start_as_usual(*id).await;
        }
        if let Some(id) = replaced {
            cluster.settle(&client).await;
            cluster.replace(&client, *id).await;
        }
        assert_eq!(
            value(&client, "round").await,
            Some(round.to_string().into())
        );
    }
    stop.store(true, Ordering::Relaxed);
    working.await.unwrap();
    client
        .find("round", Consistency::Linearizable)
        .await
        .unwrap();
    cluster.catch_up(&client).await;
    cluster.assert_healthy();
    for (key, history) in &recorder.histories() {
        assert!(is_linearizable(history), "{key}: {history:#?}");
    }
}

#[test]
fn restarts_with_wrong_data_directory_preserve_linearizability() {
    for seed in crate::kv::sim::seeds(tier(1, 20)) {
        run(survive_wrong_data(seed));
    }
}
