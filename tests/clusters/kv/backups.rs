//! Where a backup lands, and what becomes of one whose transfer breaks.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use aqueduct_kv::{ClientConfig, Consistency, KvClient, Limits, read_backup};
use aqueduct_testkit::relay::{Impairments, Relay};
use tokio::time::timeout;

use crate::kv::cluster::{CLUSTER, Cluster, run, until};
use crate::kv::mode;

fn revision(path: &Path) -> u64 {
    let backup = read_backup(&mut File::open(path).unwrap(), &Limits::default());
    backup.unwrap().state.applied().index
}

#[test]
fn backup_outlives_its_node_after_the_timeout_and_leaves_no_other_file() {
    const TIMEOUT: Duration = Duration::from_secs(2);
    run(async {
        let mut cluster = Cluster::start().await;
        let writer = cluster.client().await;
        let written = writer.put("large", vec![7; 1_000_000]).await.unwrap();
        cluster.catch_up(&writer).await;
        let slow = Relay::start(
            cluster.addresses[&1],
            Impairments {
                rate: 50_000,
                ..Impairments::default()
            },
        );
        let mut config = ClientConfig::new(CLUSTER);
        (config.timeout, config.attempt) = (TIMEOUT, TIMEOUT);
        config.transport = mode::client();
        let seeds = [slow.local_addr(), cluster.addresses[&2]].map(|it| it.to_string());
        let client = KvClient::without_session(seeds.into(), config).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let (path, files) = (directory.path().join("backup"), || {
            directory.path().read_dir().unwrap().count()
        });

        let mut backup = Box::pin(client.backup(&path, Consistency::Eventual));
        tokio::select! {
            ended = &mut backup => panic!("the transfer has ended early: {ended:?}"),
            () = until(|| slow.counts().passed > 50) => {}
        }
        assert!(timeout(TIMEOUT, &mut backup).await.is_err());
        // This is what a killed process would leave.
        assert_eq!(files(), usize::from(!cfg!(target_os = "linux")));
        let (saved, ()) = tokio::join!(backup, cluster.stop_node(1));
        assert!(saved.unwrap() >= written && revision(&path) >= written);
        assert_eq!(files(), 1);
    });
}

#[cfg(unix)]
#[test]
fn backup_follows_symbolic_links() {
    use std::os::unix::fs::symlink;
    run(async {
        let cluster = Cluster::of(1).await;
        let client = cluster.client().await;
        let [latest, inner, target, cycle] =
            ["latest", "nested/inner", "target", "cycle"].map(|it| cluster.path(it));
        std::fs::create_dir(cluster.path("nested")).unwrap();
        symlink(&inner, &latest).unwrap();
        symlink("../target", &inner).unwrap();
        // The target is missing at first.
        for value in ["1", "2"] {
            client.put("a", value).await.unwrap();
            let saved = client.backup(&latest, Consistency::Linearizable).await;
            assert_eq!(saved.unwrap(), revision(&target));
            assert!(latest.is_symlink() && inner.is_symlink());
        }
        symlink("cycle", &cycle).unwrap();
        assert!(
            client
                .backup(&cycle, Consistency::Linearizable)
                .await
                .is_err()
        );
        assert!(cycle.is_symlink());
    });
}
