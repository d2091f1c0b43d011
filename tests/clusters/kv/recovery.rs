//! Backup, restore and recovery from one node.

use std::fs;
use std::time::Duration;

use aqueduct_kv::{
    Consistency, KvError, NodeConfig, NodeError, RecoverOptions, RestoreError, Restored,
    recover_with, restore,
};
use aqueduct_raft::RefusalCause;

use crate::kv::cluster::{Cluster, copy_directory, run, value};
use crate::kv::mode;

const TTL: Duration = Duration::from_secs(600);

async fn recover(config: &NodeConfig) -> Result<Restored, RestoreError> {
    let mut options = RecoverOptions::default();
    (options.transport, options.lost) = (mode::client(), vec![1, 2, 3]);
    recover_with(config, None, &options).await
}

#[test]
fn restore_keeps_data_and_never_reuses_revisions() {
    run(async {
        let mut cluster = Cluster::start().await;
        let client = cluster.client().await;
        cluster.settle(&client).await;
        let lease = client.lease(TTL).await.unwrap();
        let kept = client.put("a", vec![7; 300_000]).await.unwrap();
        let file = cluster.path("backup");
        let revision = client
            .backup(&file, Consistency::Linearizable)
            .await
            .unwrap();
        assert!(revision >= kept);
        client.put("later", "lost").await.unwrap();
        let mut token = client.lock("job", TTL).await.unwrap().token();
        cluster.stop_all().await;
        fs::rename(cluster.path(3), cluster.path("old")).unwrap();

        for first in [2, 1] {
            for id in 1..=3 {
                let _ = fs::remove_dir_all(cluster.path(id));
            }
            let restored = restore(&file, &cluster.config(first), cluster.members()).await;
            assert_eq!(restored.unwrap().source_revision, revision);
            for id in [1, 2] {
                cluster.start_node(id).await;
            }
            cluster.nodes[&1]
                .initialize(cluster.members())
                .await
                .unwrap();
            let client = cluster.client().await;
            let found = client
                .get("a", Consistency::Linearizable)
                .await
                .unwrap()
                .unwrap();
            assert_eq!(
                (found.mod_rev, found.value),
                (kept, vec![7; 300_000].into())
            );
            assert_eq!(value(&client, "later").await, None);
            client.renew_lease(lease.id()).await.unwrap();
            assert_eq!(
                client.watch("", revision + 1).await,
                Err(KvError::Compacted)
            );
            let next = client.lock("job", TTL).await.unwrap().token();
            assert!(next > std::mem::replace(&mut token, next));
            if first == 2 {
                fs::rename(cluster.path("old"), cluster.path(3)).unwrap();
                cluster.start_node(3).await;
                assert_eq!(cluster.refusal(3).await, RefusalCause::Superseded);
            }
            cluster.stop_all().await;
        }
    });
}

#[test]
fn corrupt_backup_is_refused_before_any_write() {
    run(async {
        let cluster = Cluster::of(1).await;
        let client = cluster.client().await;
        client.put("a", "1").await.unwrap();
        let (file, notes) = (cluster.path("backup"), cluster.path("notes"));
        for _ in 0..2 {
            client
                .backup(&file, Consistency::Linearizable)
                .await
                .unwrap();
        }
        fs::write(&notes, "mine").unwrap();
        client
            .backup(&notes, Consistency::Linearizable)
            .await
            .unwrap_err();
        assert_eq!(fs::read(&notes).unwrap(), b"mine");

        let (whole, config) = (fs::read(&file).unwrap(), cluster.config(9));
        let members = || [(9, "127.0.0.1:9".to_owned())].into();
        for at in 0..whole.len() {
            let mut flipped = whole.clone();
            flipped[at] ^= 1 << (at % 8);
            for damaged in [&flipped, &whole[..at], &[&whole, &whole[..=at]].concat()] {
                fs::write(&notes, damaged).unwrap();
                let result = restore(&notes, &config, members()).await;
                assert!(
                    matches!(result, Err(RestoreError::Backup { .. })),
                    "byte {at}: {result:?}"
                );
                assert!(!config.folder.exists());
            }
        }
        let result = restore(&file, &cluster.config(1), cluster.members()).await;
        assert!(
            matches!(result, Err(RestoreError::NotEmpty(_))),
            "{result:?}"
        );
    });
}

#[test]
fn disaster_recovery_keeps_all_entries_of_surviving_node() {
    run(async {
        let mut cluster = Cluster::start().await;
        let client = cluster.client().await;
        cluster.settle(&client).await;
        let survivor = cluster.leader().await % 3 + 1;
        let (other, config) = (survivor % 3 + 1, cluster.config(survivor));
        cluster.stop_node(survivor).await;
        let result = recover(&config).await;
        assert!(
            matches!(result, Err(RestoreError::ClusterIsRunning(_))),
            "{result:?}"
        );
        cluster.start_node(survivor).await;
        // With `other` stopped, the next write needs the survivor for a majority. The survivor
        // therefore stores the entry, but might not learn that it was committed.
        cluster.stop_node(other).await;
        let revision = client.put("last", "kept").await.unwrap();
        cluster.stop_all().await;

        cluster.start_node(survivor).await;
        let result = recover(&cluster.config(other)).await;
        assert!(
            matches!(result, Err(RestoreError::NewerSurvivor(id)) if id == survivor),
            "{result:?}"
        );
        cluster.stop_all().await;

        for _ in 0..2 {
            assert!(recover(&config).await.unwrap().source_revision >= revision);
        }
        cluster.start_node(survivor).await;
        cluster.start_node(other).await;
        assert_eq!(cluster.refusal(other).await, RefusalCause::Superseded);
        let client = cluster.client().await;
        assert_eq!(value(&client, "last").await, Some("kept".into()));
        fs::remove_dir_all(cluster.path(other)).unwrap();
        cluster.start_node(other).await;
        client
            .add_learner(other, &cluster.members()[&other])
            .await
            .unwrap();
        cluster.settle(&client).await;
    });
}

/// A firewall that rejects packets sends the same error as a closed port.
#[test]
fn recovery_needs_the_id_of_each_member_whose_port_is_closed() {
    run(async {
        let mut cluster = Cluster::start().await;
        cluster.settle(&cluster.client().await).await;
        cluster.stop_all().await;
        let (config, mut options) = (cluster.config(1), RecoverOptions::default());
        options.transport = mode::client();
        for unnamed in [2, 3] {
            let result = recover_with(&config, None, &options).await;
            assert!(
                matches!(result, Err(RestoreError::Unchecked { id, .. }) if id == unnamed),
                "{result:?}"
            );
            options.lost.push(unnamed);
        }
        let recovered = recover_with(&config, None, &options).await;
        assert_eq!(recovered.unwrap().not_compared, [2, 3]);
    });
}

#[test]
fn node_refuses_to_start_until_interrupted_recovery_is_rerun() {
    run(async {
        let mut cluster = Cluster::of(1).await;
        let client = cluster.client().await;
        client.put("a", "1").await.unwrap();
        let saved = cluster.path("1/recovery.backup");
        client
            .backup(&saved, Consistency::Linearizable)
            .await
            .unwrap();
        cluster.stop_all().await;
        fs::write(cluster.path("1/restore.unfinished"), "").unwrap();
        fs::remove_file(cluster.path("1/log.redb")).unwrap();
        let started = cluster.try_start(cluster.config(1)).await;
        assert!(matches!(started, Err(NodeError::Unfinished)), "{started:?}");
        let restored = restore(&saved, &cluster.config(1), cluster.members()).await;
        assert!(
            matches!(restored, Err(RestoreError::NotEmpty(_))),
            "{restored:?}"
        );
        recover(&cluster.config(1)).await.unwrap();
        cluster.start_node(1).await;
        assert_eq!(value(&cluster.client().await, "a").await, Some("1".into()));
        assert!(!saved.exists());
    });
}

#[test]
fn recovery_refuses_a_state_from_another_directory() {
    run(async {
        let mut clusters = [Cluster::of(1).await, Cluster::of(1).await];
        for cluster in &mut clusters {
            cluster.client().await.put("a", "1").await.unwrap();
            cluster.stop_all().await;
        }
        copy_directory(&clusters[1].path("1/state"), &clusters[0].path("1/state"));
        let result = recover(&clusters[0].config(1)).await;
        assert!(
            matches!(result, Err(RestoreError::Node(NodeError::Mismatched))),
            "{result:?}"
        );
    });
}
