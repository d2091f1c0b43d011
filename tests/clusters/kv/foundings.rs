//! Tests that no second cluster takes the place of the first, for its nodes or its clients.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use aqueduct_kv::{
    ClientConfig, Consistency, KvClient, KvError, NodeError, RecoverOptions, RestoreError,
    recover_with,
};
use aqueduct_raft::RefusalCause;

use crate::kv::cluster::{CLUSTER, Cluster, copy_directory, run, until, value};
use crate::kv::mode;

impl Cluster {
    /// Starts a cluster, and stops it once all nodes have the key `settled`.
    async fn stopped(count: u64) -> Self {
        let mut cluster = Cluster::of(count).await;
        cluster.settle(&cluster.client().await).await;
        cluster.stop_all().await;
        cluster
    }

    async fn start_empty(&mut self, ids: &[u64]) {
        for id in ids {
            fs::remove_dir_all(self.path(id)).unwrap();
            self.start_node(*id).await;
        }
    }

    async fn refusal_at_start(&mut self, id: u64) -> RefusalCause {
        match self.try_start(self.config(id)).await {
            Err(NodeError::Refused(refusal)) => refusal.cause,
            started => panic!("node {id}: {started:?}"),
        }
    }

    async fn recover(&self, id: u64) -> Result<u64, RestoreError> {
        let mut options = RecoverOptions::default();
        (options.transport, options.lost) = (mode::client(), vec![1, 2, 3]);
        let recovered = recover_with(&self.config(id), None, &options).await;
        recovered.map(|it| it.source_revision)
    }
}

pub(super) fn reader(addresses: Vec<String>, timeout: Duration) -> KvClient {
    let mut config = ClientConfig::new(CLUSTER);
    (config.transport, config.timeout) = (mode::client(), timeout);
    KvClient::without_session(addresses, config).unwrap()
}

#[test]
fn an_empty_majority_waits_for_the_member_that_is_down() {
    run(async {
        let mut cluster = Cluster::stopped(3).await;
        cluster.start_empty(&[1, 2]).await;
        let founder = &cluster.nodes[&1];
        founder.initialize(cluster.members()).await.unwrap();
        until(|| founder.report().problems.iter().map(|it| it.id).eq([3])).await;
        assert_eq!(founder.status().last_log_index, None);
        cluster.start_node(3).await;
        for id in [1, 2] {
            assert_eq!(cluster.refusal(id).await, RefusalCause::Replaced);
        }
        // An empty directory holds nothing that could stay refused.
        cluster.start_node(2).await;
    });
}

#[test]
fn a_second_cluster_stays_refused_and_is_not_taken_for_the_first() {
    run(async {
        let mut cluster = Cluster::stopped(3).await;
        cluster.start_empty(&[1, 2]).await;
        // Only openraft's own call still creates a cluster without node 3.
        let nodes = cluster.members().into_iter();
        let nodes = BTreeMap::from_iter(nodes.map(|(id, addr)| (id, openraft::BasicNode { addr })));
        cluster.nodes[&1].raft().initialize(nodes).await.unwrap();
        let client = cluster.client().await;
        client.put("second", "yes").await.unwrap();
        cluster.catch_up(&client).await;
        until(|| cluster.nodes[&2].report().founding_id.is_some()).await;
        let beside = cluster.recover(3).await;
        assert!(
            matches!(beside, Err(RestoreError::OtherFounding { id: 1, .. })),
            "{beside:?}"
        );

        cluster.start_node(3).await;
        for id in [1, 2] {
            assert_eq!(cluster.refusal(id).await, RefusalCause::Refounded);
        }
        cluster.stop_all().await;
        for id in [1, 2, 1] {
            assert_eq!(cluster.refusal_at_start(id).await, RefusalCause::Refounded);
        }
        // Either history can still be chosen.
        for (id, key) in [(3, "settled"), (1, "second")] {
            cluster.recover(id).await.unwrap();
            cluster.start_node(id).await;
            assert_eq!(
                value(&cluster.client().await, key).await,
                Some("yes".into())
            );
            cluster.stop_all().await;
        }
    });
}

/// The copy is from when node 1 was the only voter, so it needs no other node to lead.
#[test]
fn a_refused_copy_of_the_only_voter_does_not_lead_again() {
    run(async {
        let mut cluster = Cluster::stopped(1).await;
        copy_directory(&cluster.path(1), &cluster.path("copy"));
        for id in [1, 2] {
            cluster.start_node(id).await;
        }
        let client = cluster.client().await;
        client.add_learner(2, &cluster.members()[&2]).await.unwrap();
        cluster.settle(&client).await;
        cluster.stop_node(1).await;
        copy_directory(&cluster.path("copy"), &cluster.path(1));
        cluster.start_node(1).await;
        assert_eq!(cluster.refusal(1).await, RefusalCause::Stale);
        cluster.stop_all().await;
        cluster.start_node(1).await;
        assert!(!cluster.nodes[&1].report().is_serving);
        assert_eq!(cluster.refusal(1).await, RefusalCause::Stale);
    });
}

#[test]
fn a_client_stays_with_its_founding() {
    run(async {
        let mut cluster = Cluster::of(1).await;
        let address = cluster.members()[&1].clone();
        let (writer, reader) = (
            cluster.client().await,
            reader(vec![address.clone()], Duration::from_secs(60)),
        );
        writer.put("color", "red").await.unwrap();
        let lease = writer.lease(Duration::from_secs(3)).await.unwrap();
        assert_eq!(value(&reader, "color").await, Some("red".into()));
        cluster.stop_all().await;
        fs::rename(cluster.path(1), cluster.path("first")).unwrap();
        cluster.start_node(1).await;
        cluster.nodes[&1]
            .initialize(cluster.members())
            .await
            .unwrap();

        let other = KvError::OtherFounding { address };
        for client in [&writer, &reader] {
            for consistency in [Consistency::Linearizable, Consistency::Eventual] {
                assert_eq!(client.get("color", consistency).await, Err(other.clone()));
            }
            assert_eq!(client.watch("", 0).await, Err(other.clone()));
        }
        assert_eq!(writer.put("color", "blue").await, Err(other));
        lease.lost().await;
        assert_eq!(value(&cluster.client().await, "color").await, None);

        cluster.stop_all().await;
        copy_directory(&cluster.path("first"), &cluster.path(1));
        cluster.start_node(1).await;
        assert_eq!(value(&reader, "color").await, Some("red".into()));
    });
}

#[test]
fn a_listed_leftover_of_another_cluster_does_not_capture_a_new_client() {
    run(async {
        let (mut old, new) = tokio::join!(Cluster::stopped(2), Cluster::of(1));
        new.client().await.put("color", "red").await.unwrap();
        old.start_node(1).await;
        let listed = vec![old.members()[&1].clone(), new.members()[&1].clone()];
        let client = reader(listed, Duration::from_secs(60));
        assert_eq!(value(&client, "color").await, Some("red".into()));
        new.nodes[&1].raft().shutdown().await.unwrap();
        let stale = client.get("settled", Consistency::Eventual);
        let stale = tokio::time::timeout(Duration::from_secs(1), stale).await;
        assert!(!matches!(stale, Ok(Ok(_))), "{stale:?}");
    });
}
