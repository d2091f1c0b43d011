//! Tests what a node says about missing, older or foreign data. `accidents` tests the consequences.

use std::fs;

use aqueduct_kv::{KvClient, NodeError};
use aqueduct_raft::RefusalCause;

use crate::kv::cluster::{Cluster, copy_directory, run, until, value};

impl Cluster {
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
}

#[test]
fn a_refusal_names_what_is_wrong_with_the_directory() {
    run(async {
        let (mut cluster, mut other) = tokio::join!(Cluster::start(), Cluster::start());
        other.settle(&other.client().await).await;
        other.stop_all().await;
        let client = cluster.client().await;
        let [used, older, current, empty] =
            ["2", "older", "current", "empty"].map(|it| cluster.path(it));
        fs::create_dir(&empty).unwrap();
        cluster.settle(&client).await;
        cluster.stop_node(2).await;
        copy_directory(&used, &older);
        cluster.start_node(2).await;
        cluster.settle(&client).await;
        cluster.stop_node(2).await;
        copy_directory(&used, &current);
        for (directory, cause) in [
            (empty, RefusalCause::Replaced),
            (older, RefusalCause::Stale),
            (other.path(2), RefusalCause::Foreign),
        ] {
            copy_directory(&directory, &used);
            cluster.start_node(2).await;
            assert_eq!(cluster.refusal(2).await, cause);
        }
        copy_directory(&current, &used);
        cluster.start_node(2).await;
        cluster.settle(&client).await;
        cluster.stop_node(1).await;
        assert_eq!(value(&client, "settled").await, Some("yes".into()));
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
