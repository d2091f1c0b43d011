//! Tests that data directories written by other releases open correctly or are refused.
//!
//! `fixtures/0fa8c88` was written by that release with `single-term-leader`, and the process ended
//! without closing it. The snapshot ends at revision 39, and the log at 53.
//!
//! The scripts in `fixtures` describe the archives of the later releases.

mod archived;

use std::path::Path;

use aqueduct_clusters::archive;
use aqueduct_kv::{NodeError, StoreError};

use crate::kv::cluster::{Cluster, copy_directory, run};

fn with_fixture() -> Cluster {
    let cluster = Cluster::empty();
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("kv/fixtures/0fa8c88");
    copy_directory(&fixture, &cluster.path(1));
    cluster
}

#[test]
#[cfg(feature = "single-term-leader")]
fn first_release_directory_opens_with_all_data() {
    for removed in [None, Some("state.redb"), Some("current.snap")] {
        run(async move {
            let mut cluster = with_fixture();
            if let Some(name) = removed {
                std::fs::remove_file(cluster.path("1/state").join(name)).unwrap();
            }
            for _ in 0..2 {
                cluster.start_node(1).await;
                let store = cluster.nodes[&1].store();
                store.wait_applied(53).await;
                let state = store.read(Clone::clone);
                let record = |key: &str| state.record(key.as_bytes()).cloned();
                for number in 0..45 {
                    let found =
                        record(&format!("key/{number:02}")).map(|it| (it.value, it.mod_rev));
                    let expected = (format!("value {number}").into(), 6 + number);
                    assert_eq!(found, (number != 7).then_some(expected));
                }
                assert!(record("once").unwrap().is_final);
                assert_eq!(
                    ["early", "late"].map(|key| record(key).unwrap().lease),
                    [Some(3), Some(52)]
                );
                assert_eq!(
                    Vec::from_iter(state.leases()),
                    [(3, 3_600_000), (52, 3_600_000)]
                );
                assert_eq!((state.records(), state.session_count()), (47, 1));
                crate::kv::cluster::until(|| cluster.nodes[&1].report().founding_id.is_some())
                    .await;
                cluster.stop_all().await;
            }
        });
    }
}

#[test]
fn state_file_of_newer_release_is_refused() {
    run(async {
        let mut cluster = with_fixture();
        std::fs::remove_file(cluster.path("1/log.redb")).unwrap();
        let db = redb::Database::open(cluster.path("1/state/state.redb")).unwrap();
        let transaction = db.begin_write().unwrap();
        let meta = redb::TableDefinition::<&str, &[u8]>::new("meta");
        transaction
            .open_table(meta)
            .unwrap()
            .insert("format", &[2][..])
            .unwrap();
        transaction.commit().unwrap();
        drop(db);
        let error = cluster.try_start(cluster.config(1)).await.unwrap_err();
        assert!(
            matches!(error, NodeError::Store(StoreError::Version { found: 2 })),
            "{error}"
        );
    });
}
