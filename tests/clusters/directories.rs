//! What the data directories of `RaftNode`, the store and the chain have in common.
#![cfg(unix)]

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use aqueduct_chain::{ChainNode, Store};
use aqueduct_kv::{Consistency, restore};
use aqueduct_raft::{NodeConfig, RaftNode};

use crate::chain::cluster as chain;
use crate::kv::cluster::{Cluster, run, until, value};
use crate::unreadable::{Careless, Command, Value};

/// Returns this path and all below it.
fn tree(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).into_iter().flatten();
    let below = entries.flat_map(|it| tree(&it.unwrap().path()));
    below.chain([path.to_owned()]).collect()
}

fn mode(path: &Path) -> u32 {
    path.metadata().unwrap().permissions().mode() & 0o777
}

/// Checks that each directory has this mode, and each file the same without the right to execute.
fn assert_modes(directory: &Path, expected: u32) {
    for path in tree(directory) {
        let mask = if path.is_dir() { 0o777 } else { 0o666 };
        assert_eq!(mode(&path), expected & mask, "{path:?}");
    }
}

/// Checks that a stopped node's files are private, and gives them the modes of the umask 022.
fn check_and_publish(directory: &Path) {
    assert_modes(directory, 0o700);
    for path in tree(directory) {
        let mode = if path.is_dir() { 0o755 } else { 0o644 };
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }
}

async fn raft_node(directory: &Path) -> RaftNode<Careless> {
    let mut config = NodeConfig::new(1, [(1, "127.0.0.1:0")], directory);
    config.snapshot_after = 50;
    let node = RaftNode::start(config).await.unwrap();
    node.leader_changed(None).await.unwrap();
    node
}

#[test]
fn files_of_a_raft_node_are_private() {
    run(async {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("node");
        let node = raft_node(&directory).await;
        while !directory.join("state/current.snap").exists() {
            node.write(&Command::Echo(Value::Plain)).await.unwrap();
        }
        node.shutdown().await.unwrap();
        check_and_publish(&directory);
        raft_node(&directory).await.shutdown().await.unwrap();
        assert_modes(&directory, 0o750);
    });
}

#[test]
fn files_of_the_store_are_private_and_those_of_others_are_left_alone() {
    run(async {
        let mut cluster = Cluster::of(1).await;
        let (client, backup) = (cluster.client().await, cluster.path("backup"));
        client.put("a", "1").await.unwrap();
        let saved = client.backup(&backup, Consistency::Linearizable);
        saved.await.unwrap();
        cluster.stop_all().await;
        let (directory, notes) = (cluster.path(1), cluster.path("1/notes"));
        assert_modes(&directory, 0o700);
        fs::remove_dir_all(&directory).unwrap();
        let config = cluster.config(1);
        restore(&backup, &config, cluster.members()).await.unwrap();
        check_and_publish(&directory);

        fs::copy(directory.join("log.redb"), &notes).unwrap();
        cluster.start_node(1).await;
        cluster.stop_all().await;
        let modes = [&directory, &notes, &directory.join("log.redb")].map(|it| mode(it));
        assert_eq!(modes, [0o755, 0o644, 0o640]);
        assert_modes(&directory.join("state"), 0o750);
        fs::remove_file(notes).unwrap();
        cluster.start_node(1).await;
        cluster.stop_all().await;
        assert_modes(&directory, 0o750);
    });
}

#[test]
fn files_of_a_replica_are_private() {
    chain::run(async {
        let mut cluster = chain::Cluster::<Store>::new(1).await;
        cluster.add([1]).await;
        let (client, directory) = (cluster.client().await, cluster.directory(1));
        client.put("a", vec![7; 20_000]).await.unwrap();
        until(|| directory.join("snapshot").exists()).await;
        cluster.stop(1).await;
        check_and_publish(&directory);
        let aside = directory.join("aside/1-overwritten");
        fs::create_dir_all(&aside).unwrap();
        fs::copy(directory.join("snapshot"), aside.join("snapshot")).unwrap();
        cluster.add([1]).await;
        cluster.stop(1).await;
        assert_eq!(mode(&directory.join("log.redb")), 0o640);
        assert!(tree(&directory).iter().all(|it| mode(it) & 0o007 == 0));
    });
}

/// With one thread, a dropped node cannot close its files before the next one tries to open them.
#[test]
fn nodes_start_right_after_a_drop() {
    crate::block_on(async {
        let directory = tempfile::tempdir().unwrap();
        for count in 0..3 {
            let node = raft_node(directory.path()).await;
            assert_eq!(node.read(&true).await.unwrap().unwrap(), count);
            node.write(&Command::Echo(Value::Plain)).await.unwrap();
        }

        let mut store = Cluster::of(1).await;
        store.client().await.put("a", "1").await.unwrap();
        store.nodes.clear();
        store.addresses.clear();
        store.start_node(1).await;
        assert_eq!(value(&store.client().await, "a").await, Some("1".into()));

        let chain = chain::Cluster::<Store>::new(1).await;
        for _ in 0..3 {
            let started = ChainNode::<Store>::start(chain::endpoint().await, chain.config(1));
            started.await.unwrap();
        }
    });
}
