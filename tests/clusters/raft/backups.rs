//! Backup, restore and recovery of a `RaftNode`.

use std::fs;
use std::io::ErrorKind::AlreadyExists;
use std::path::Path;

use aqueduct_raft::{NodeConfig, NodeError, RaftNode, RestoreError, StateMachine};
use tempfile::tempdir;

use super::stored::tally::{Command, Query, Reply, Tally, first};
use super::types::{Account, First, Inserted, SIGNED, addresses};
use super::upgrades::{config, once_upgraded};
use crate::kv::cluster::{run, until};

async fn start<S: StateMachine>(members: &[(u64, String)], parent: &Path) -> Vec<RaftNode<S>> {
    let mut nodes = Vec::new();
    for (id, _) in members {
        nodes.push(RaftNode::start(config(*id, members, parent)).await.unwrap());
    }
    nodes
}

#[test]
fn a_backup_of_a_running_cluster_restores_onto_new_nodes_with_a_later_program() {
    run(async {
        let (old, new, files) = (tempdir().unwrap(), tempdir().unwrap(), tempdir().unwrap());
        let (mut members, path) = (addresses(6), files.path().join("backup"));
        let others = members.split_off(3);
        let nodes = start::<first::Tally>(&members, old.path()).await;
        let mut index = 0;
        #[cfg(unix)]
        std::os::unix::fs::symlink("target", &path).unwrap();
        for (writer, saver) in [(0, 1), (1, 2), (2, 0)] {
            once_upgraded(|| nodes[writer].submit(&10)).await;
            let before = std::mem::replace(&mut index, nodes[saver].backup(&path).await.unwrap());
            assert!(index > before);
        }
        assert_eq!(path.is_symlink(), cfg!(unix));
        #[cfg(unix)]
        assert_eq!(
            std::os::unix::fs::MetadataExt::mode(&path.metadata().unwrap()) & 0o777,
            0o600
        );
        nodes[0].submit(&1).await.unwrap();

        let wrong = RaftNode::<Tally>::restore(&path, &config(5, &others, new.path())).await;
        assert!(wrong.unwrap_err().to_string().contains("only node 4"));
        let first = config(4, &others, new.path());
        let restored = RaftNode::<Tally>::restore(&path, &first).await.unwrap();
        assert_eq!(restored.source_index, index);
        let again = RaftNode::<Tally>::restore(&path, &first).await;
        assert!(matches!(again, Err(RestoreError::NotEmpty(_))), "{again:?}");
        let nodes = start::<Tally>(&others, new.path()).await;
        let subtract = Command::Add(-1);
        assert_eq!(
            once_upgraded(|| nodes[2].submit(&subtract)).await,
            Reply::Sum(29)
        );
        for node in &nodes {
            assert_eq!(node.read(&Query::Sum).await, Ok(29));
            assert!(node.status().unwrap().applied_index > restored.index);
        }

        // Neither the old cluster's backup nor another file is replaced.
        fs::write(files.path().join("notes"), "notes").unwrap();
        for name in ["backup", "notes"] {
            let path = files.path().join(name);
            let before = fs::read(&path).unwrap();
            assert_eq!(
                nodes[0].backup(&path).await.unwrap_err().kind(),
                AlreadyExists
            );
            assert_eq!(fs::read(&path).unwrap(), before);
        }
        assert_eq!(
            fs::read_dir(&files).unwrap().count(),
            2 + usize::from(cfg!(unix))
        );
    });
}

#[test]
fn an_unusable_backup_is_refused_and_an_interrupted_restore_can_be_repeated() {
    run(async {
        type Node = RaftNode<Account<First>>;
        let (parent, members) = (tempdir().unwrap(), addresses(1));
        let [path, damaged, directory] =
            ["backup", "damaged", "new"].map(|it| parent.path().join(it));
        let node: Node = start(&members, parent.path()).await.remove(0);
        node.submit(&First::Withdraw(29)).await.unwrap();
        node.backup(&path).await.unwrap();
        let (intact, config) = (
            fs::read(&path).unwrap(),
            NodeConfig::new(1, addresses(1), &directory),
        );
        for at in 0..intact.len() {
            let mut flipped = intact.clone();
            flipped[at] ^= 1;
            for bytes in [&flipped[..], &intact[..at]] {
                fs::write(&damaged, bytes).unwrap();
                let result = Node::restore(&damaged, &config).await;
                assert!(
                    matches!(result, Err(RestoreError::Backup { .. })),
                    "at {at}"
                );
            }
        }
        let signed = RaftNode::<Account<First, i64>>::restore(&path, &config).await;
        let other = RaftNode::<Tally>::restore(&path, &config).await;
        for (result, why) in [(signed, SIGNED), (other, "a state of \"account\"")] {
            let Err(RestoreError::Backup { source, .. }) = result else {
                panic!("{result:?}");
            };
            assert!(source.to_string().contains(why), "{source}");
        }
        assert!(!directory.exists());

        // A backup holds no commands, so their type may differ.
        RaftNode::<Account<Inserted>>::restore(&path, &config)
            .await
            .unwrap();
        fs::write(directory.join("restore.unfinished"), "").unwrap();
        fs::write(directory.join("state/current.snap"), "torn").unwrap();
        let error = Node::start(config.clone()).await.unwrap_err();
        assert!(error.to_string().contains("interrupted"), "{error}");
        Node::restore(&path, &config).await.unwrap();
        assert_eq!(Node::start(config).await.unwrap().read(&()).await, Ok(-29));
    });
}

#[test]
fn a_cluster_recovers_from_its_newest_survivor_only() {
    run(async {
        type Node = RaftNode<first::Tally>;
        let (parent, members) = (tempdir().unwrap(), addresses(3));
        let config = |id| config(id, &members, parent.path());
        let nodes: Vec<Node> = start(&members, parent.path()).await;
        once_upgraded(|| nodes[2].submit(&1)).await;
        nodes[2].read(&()).await.unwrap();
        nodes[2].shutdown().await.unwrap();
        assert_eq!(nodes[1].submit(&1).await, Ok(2));
        let result = Node::recover(&config(3), &[1, 2]).await;
        // The leader may have lost its majority for a moment, on a busy host.
        assert!(
            matches!(
                result,
                Err(RestoreError::ClusterIsRunning(_) | RestoreError::NewerSurvivor(_))
            ),
            "{result:?}"
        );
        nodes[1].read(&()).await.unwrap();
        nodes[0].shutdown().await.unwrap();
        until(|| nodes[1].status().unwrap().leader.is_none()).await;
        let result = Node::recover(&config(3), &[1]).await;
        assert!(
            matches!(result, Err(RestoreError::NewerSurvivor(2))),
            "{result:?}"
        );
        nodes[1]
            .backup_local(parent.path().join("backup"))
            .await
            .unwrap();
        nodes[1].shutdown().await.unwrap();
        let result = Node::recover(&config(2), &[1]).await;
        assert!(
            matches!(result, Err(RestoreError::Unchecked { id: 3, .. })),
            "{result:?}"
        );

        let recovered = Node::recover(&config(2), &[1, 3]).await.unwrap();
        assert_eq!(recovered.not_compared, [1, 3]);
        let node = Node::start(config(2)).await.unwrap();
        assert_eq!(node.submit(&1).await, Ok(3));
        let old = Node::start(config(3)).await.unwrap();
        assert!(matches!(old.stopped().await, NodeError::Refused(_)));
        fs::remove_dir_all(config(1).directory).unwrap();
        node.add_learner(1, &members[0].1).await.unwrap();
        let new = Node::start(config(1)).await.unwrap();
        assert_eq!(new.submit(&1).await, Ok(4));
    });
}
