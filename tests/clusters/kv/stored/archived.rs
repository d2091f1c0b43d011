//! Tests data that each release wrote: the directories of three killed nodes, and a backup. The
//! keys under `early/` are in each node's snapshot, and the other keys are in its log.

use std::collections::BTreeMap;
use std::fs::{self, File};

use aqueduct::tokio::Endpoint;
use aqueduct_kv::{
    ClientConfig, KvClient, KvNode, Limits, NodeConfig, NodeError, RecoverOptions, StateMachine,
    read_backup, recover_with, restore,
};
use aqueduct_raft::{OpenError, RefusalCause};

use super::archive::{Archive, CLUSTER, OTHER_BUILDS, RELEASES, records_of, since_0_3, since_0_4};
use crate::kv::cluster::{STEP_TIMEOUT, run, until};

fn for_each<F>(releases: &[&str], name: &str, test: fn(Archive) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    // Each mostly waits for elections, so they run at once. A panic names its thread.
    std::thread::scope(|scope| {
        for &release in releases {
            let thread = std::thread::Builder::new().name(release.into());
            let test = move || run(test(Archive::unpack(release, name)));
            thread.spawn_scoped(scope, test).unwrap();
        }
    });
}

async fn endpoint() -> Endpoint {
    Endpoint::bind("127.0.0.1:0").await.unwrap()
}

/// Starts the three nodes at new addresses, and returns the nodes and their addresses.
async fn start(archive: &Archive) -> (Vec<KvNode>, Vec<String>) {
    let endpoints = [endpoint().await, endpoint().await, endpoint().await];
    let addresses = endpoints
        .iter()
        .map(|it| it.local_addr().unwrap().to_string());
    let (addresses, mut nodes) = (Vec::from_iter(addresses), Vec::new());
    for (id, endpoint) in (1..).zip(endpoints) {
        let mut config = NodeConfig::new(CLUSTER, id, archive.path(id));
        config.moved = (1..).zip(addresses.clone()).collect();
        nodes.push(KvNode::start(endpoint, config).await.unwrap());
    }
    (nodes, addresses)
}

fn revision(archive: &Archive) -> u64 {
    archive.objects("records.json")[0]["revision"]
        .as_u64()
        .unwrap()
}

fn founding_id(archive: &Archive) -> Option<u128> {
    let status = &archive.objects("status.json")[0];
    Some(u128::from_str_radix(status["founding"].as_str().unwrap(), 16).unwrap())
}

fn assert_whole(state: &StateMachine, archive: &Archive) {
    let records = archive.records("records.json");
    assert_eq!((records_of(state), records.len()), (records.clone(), 17));
    // The records with a lease are `early/leased`, `late/leased` and the lock.
    let leased = records
        .iter()
        .filter_map(|(key, it)| Some((it.lease?, key)));
    let leases = Vec::from_iter(leased.zip([3_600_000, 1_800_000, 900_000]));
    assert_eq!(state.leases().count(), 3);
    for ((id, key), ttl_ms) in leases {
        assert_eq!(state.lease_ttl_ms(id), Some(ttl_ms));
        assert_eq!(state.lease_keys(id), std::slice::from_ref(key));
    }
}

#[test]
fn released_store_opens_with_all_data() {
    for_each(RELEASES, "store", |archive| async move {
        // The log plus either the state file or the snapshot is enough to start.
        fs::remove_file(archive.path("2/state/state.redb")).unwrap();
        fs::remove_file(archive.path("3/state/current.snap")).unwrap();
        for _ in 0..2 {
            let (nodes, addresses) = start(&archive).await;
            let mut config = ClientConfig::new(CLUSTER);
            config.timeout = STEP_TIMEOUT;
            let client = KvClient::connect(addresses, config).await.unwrap();
            assert!(client.put("new", "").await.unwrap() > revision(&archive));
            assert!(client.delete("new").await.unwrap());
            for node in &nodes {
                node.store().wait_applied(client.token()).await;
                let state = node.store().read(Clone::clone);
                assert_whole(&state, &archive);
                // One session belongs to this client, and one to the lock's holder.
                assert_eq!(state.session_count(), 2);
                let report = node.report();
                assert_eq!(report.founding_id, founding_id(&archive));
                assert_eq!(report.status.voters, [1, 2, 3]);
            }
            client.close().await.unwrap();
            for node in nodes {
                node.shutdown().await.unwrap();
            }
        }
    });
}

#[test]
fn node_with_wiped_directory_is_refused_after_upgrade() {
    for_each(RELEASES, "store", |archive| async move {
        fs::remove_dir_all(archive.path(3)).unwrap();
        fs::create_dir(archive.path(3)).unwrap();
        match start(&archive).await.0[2].stopped().await {
            NodeError::Refused(refusal) => assert_eq!(refusal.cause, RefusalCause::Replaced),
            error => panic!("{error}"),
        }
    });
}

#[test]
fn stored_refusal_keeps_a_node_from_starting() {
    for_each(since_0_3(), "refused", |archive| async move {
        assert!(archive.log_has(3, "refusal"));
        let config = NodeConfig::new(CLUSTER, 3, archive.path(3));
        match KvNode::start(endpoint().await, config).await.unwrap_err() {
            NodeError::Refused(refusal) => {
                assert_eq!(refusal.cause, RefusalCause::Foreign);
                let output = fs::read_to_string(archive.path("output")).unwrap();
                assert!(output.contains(&format!("with node {}:", refusal.peer)));
            }
            error => panic!("{error}"),
        }
    });
}

#[test]
fn stored_move_does_not_undo_a_later_change_of_address() {
    for_each(since_0_4(), "moved", |archive| async move {
        // The setting gave node 2 the port 2, and a command then gave it the port 3.
        let mut config = NodeConfig::new(CLUSTER, 1, archive.path(1));
        let endpoint = endpoint().await;
        let own = endpoint.local_addr().unwrap().to_string();
        config.moved = [(1, own.clone()), (2, "127.0.0.1:2".into())].into();
        let node = KvNode::start(endpoint, config).await.unwrap();
        // One entry has all addresses that the setting changes.
        until(|| node.status().nodes[0] == (1, own.clone())).await;
        assert_eq!(node.status().nodes[1], (2, "127.0.0.1:3".into()));
    });
}

#[test]
fn upgraded_node_refuses_older_copy_of_its_log() {
    for_each(RELEASES, "store", |archive| async move {
        fs::rename(archive.path("earlier-log.redb"), archive.path("1/log.redb")).unwrap();
        let config = NodeConfig::new(CLUSTER, 1, archive.path(1));
        match KvNode::start(endpoint().await, config).await.unwrap_err() {
            NodeError::Log(OpenError::Corrupt { what, .. }) if what.contains(".receipt") => {}
            error => panic!("{error}"),
        }
    });
}

#[test]
fn released_backup_restores_all_data() {
    // A restore replaces all log IDs, so any build can read any backup.
    for_each(
        &[RELEASES, OTHER_BUILDS].concat(),
        "backup",
        |archive| async move {
            let path = archive.path("backup");
            let backup = read_backup(&mut File::open(&path).unwrap(), &Limits::default()).unwrap();
            assert_whole(&backup.state, &archive);
            assert_eq!(backup.founding_id, founding_id(&archive));
            assert_eq!(backup.state.session_count(), 1);

            let (endpoint, config) = (
                endpoint().await,
                NodeConfig::new(CLUSTER, 1, archive.path(1)),
            );
            let members = BTreeMap::from([(1, endpoint.local_addr().unwrap().to_string())]);
            let restored = restore(&path, &config, members).await.unwrap();
            assert_eq!(restored.source_revision, revision(&archive));
            let node = KvNode::start(endpoint, config).await.unwrap();
            node.store().wait_applied(restored.revision + 1).await;
            assert_whole(&node.store().read(Clone::clone), &archive);
        },
    );
}

#[test]
fn store_of_another_build_is_refused() {
    for_each(OTHER_BUILDS, "store", |archive| async move {
        let config = NodeConfig::new(CLUSTER, 1, archive.path(1));
        let start = async || {
            let started = KvNode::start(endpoint().await, config.clone()).await;
            started.unwrap_err().to_string()
        };
        let recover = async {
            let recovered = recover_with(&config, None, &RecoverOptions::default()).await;
            recovered.unwrap_err().to_string()
        };
        archive.assert_refused_as_other_build(recover).await;
        // Each of the three files is refused by itself.
        for name in ["1/log.redb", "1/state/state.redb"] {
            archive.assert_refused_as_other_build(start()).await;
            fs::remove_file(archive.path(name)).unwrap();
        }
        super::archive::assert_names_other_build(&start().await);
        // The new state file has taken nothing from the snapshot.
        fs::remove_file(archive.path("1/state/current.snap")).unwrap();
        let node = KvNode::start(endpoint().await, config).await.unwrap();
        assert_eq!(node.store().applied_index(), 0);
    });
}
