//! Bad commands, settings and directories on a single node.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use aqueduct_raft::{NodeConfig, NodeError, RaftNode, RequestError, StateMachine};
use aqueduct_secure::PrivateKey;
use tokio::task::JoinSet;

use super::trap::Trapped;
use crate::kv::cluster::{run, until};
use crate::unreadable::{Careless, Command, Value, misread, nested};

const PLAIN: Command = Command::Echo(Value::Plain);

fn config(directory: &Path) -> NodeConfig {
    NodeConfig::new(1, [(1, "127.0.0.1:0")], directory)
}

async fn start(directory: &Path, snapshot_after: u64) -> RaftNode<Careless> {
    let mut config = config(directory);
    config.snapshot_after = snapshot_after;
    let node = RaftNode::start(config).await.unwrap();
    node.leader_changed(None).await.unwrap();
    node
}

async fn assert_refused(config: NodeConfig, why: &str) {
    let error = RaftNode::<Careless>::start(config).await.unwrap_err();
    assert!(error.to_string().contains(why), "{error}");
}

#[test]
fn unreadable_and_oversized_commands_are_not_proposed() {
    run(async {
        let directory = tempfile::tempdir().unwrap();
        let node = start(directory.path(), 100).await;
        // The variant and the length take five bytes.
        let sized = |bytes: usize| Command::Pad("x".repeat(bytes - 5));
        for (command, cause) in [
            (Command::Echo(misread()), "`ttl`"),
            (Command::Echo(Value::Json(1.into())), "serde_json::Value"),
            (Command::Echo(nested(256)), "more than 256 levels"),
            (sized((4 << 20) + 1), "the limit is 4194304"),
        ] {
            let error = node.write(&command).await.unwrap_err();
            assert!(
                matches!(&error, RequestError::Invalid(why) if why.contains(cause)),
                "{error}"
            );
        }
        assert_eq!(node.write(&sized(4 << 20)).await, Ok(Value::Plain));
        let response = node.write(&Command::RespondUnreadably).await;
        assert!(matches!(response, Err(RequestError::UnreadableResponse(_))));
        assert_eq!(node.submit(&sized(4 << 20)).await, Ok(Value::Plain));
        let response = node.submit(&Command::RespondUnreadably).await;
        assert!(matches!(response, Err(RequestError::UnreadableResponse(_))));
        let response = node.submit(&Command::RespondAtLength(4 << 20)).await;
        assert!(
            matches!(response, Err(RequestError::UnreadableResponse(it)) if it.contains("limit"))
        );
        assert_eq!(node.read(&true).await, Ok(Ok(5)));
        let (stopped, changed, ended) = tokio::join!(
            node.stopped(),
            node.leader_changed(Some(1)),
            node.shutdown()
        );
        assert!(matches!(
            (stopped, changed, ended),
            (NodeError::ShutDown, Err(_), Ok(()))
        ));
        assert!(matches!(
            node.write(&PLAIN).await,
            Err(RequestError::Stopped(_))
        ));
    });
}

#[test]
fn a_state_may_be_deeper_than_a_command() {
    run(async {
        let directory = tempfile::tempdir().unwrap();
        let node = start(directory.path(), 2).await;
        node.write(&Command::Deepen(1_000)).await.unwrap();
        let mut count = 1;
        while node.status().unwrap().purged_index < 4 {
            let deepest = Command::Echo(nested(255));
            assert_eq!(node.write(&deepest).await, Ok(nested(255)));
            count += 1;
        }
        node.shutdown().await.unwrap();
        let node = start(directory.path(), 2).await;
        assert_eq!(node.read(&true).await, Ok(Ok(count)));
    });
}

#[test]
fn an_unreadable_state_or_a_panic_stops_the_node_and_loses_nothing() {
    run(async {
        let directory = tempfile::tempdir().unwrap();
        let node = start(directory.path(), 10).await;
        node.write(&Command::BecomeUnreadable).await.unwrap();
        let mut acknowledged = 1;
        while node.write(&PLAIN).await.is_ok() {
            acknowledged += 1;
        }
        let error = node.stopped().await.to_string();
        assert!(error.contains("serde_json::Value"), "{error}");
        assert_eq!(node.shutdown().await.unwrap_err().to_string(), error);

        let node = start(directory.path(), u64::MAX).await;
        let count = node.read(&true).await.unwrap().unwrap();
        assert!((acknowledged..=acknowledged + 1).contains(&count));
        assert!(
            node.write(&Command::Panic)
                .await
                .unwrap_err()
                .maybe_applied()
        );
        assert!(node.stopped().await.to_string().contains("as commanded"));
        assert!(matches!(
            node.read_local(&true).await,
            Err(RequestError::Stopped(_))
        ));
    });
}

#[test]
fn a_damaged_or_foreign_directory_is_refused_and_left_intact() {
    run(async {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        let node = start(directory, 2).await;
        let mut count = 0;
        while node.status().unwrap().purged_index == 0 {
            node.write(&PLAIN).await.unwrap();
            count += 1;
        }
        assert_refused(config(directory), "open already").await;
        node.shutdown().await.unwrap();
        let other = RaftNode::<Trapped>::start(config(directory)).await;
        assert!(
            other
                .unwrap_err()
                .to_string()
                .contains("another cluster or state machine")
        );
        assert_refused(
            NodeConfig::new(2, [(2, "127.0.0.1:0")], directory),
            "another node",
        )
        .await;
        let [log, snapshot, aside] =
            ["log.redb", "state/current.snap", "aside"].map(|it| directory.join(it));
        for path in [&log, &snapshot] {
            fs::rename(path, &aside).unwrap();
            assert_refused(config(directory), "is missing").await;
            fs::rename(&aside, path).unwrap();
        }
        let intact = fs::read(&snapshot).unwrap();
        assert!(intact.starts_with(b"AQRS\x02"));
        for (at, is_sealed, why) in [
            (20, false, "checksum"),
            (4, true, "format 0"),
            (5, true, "another cluster"),
        ] {
            let mut bytes = intact.clone();
            bytes[at] ^= 2;
            if let Some((content, sum)) = bytes.split_last_chunk_mut().filter(|_| is_sealed) {
                *sum = crc32c::crc32c(content).to_be_bytes();
            }
            fs::write(&snapshot, bytes).unwrap();
            assert_refused(config(directory), why).await;
        }
        fs::write(&snapshot, intact).unwrap();
        let node = start(directory, 2).await;
        assert_eq!(node.read(&true).await, Ok(Ok(count)));

        // Dropping the node also releases the directory.
        drop(node);
        until(|| redb::Database::open(&log).is_ok()).await;
    });
}

#[test]
fn invalid_settings_are_refused_before_a_directory_is_created() {
    run(async {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("node");
        let with = |change: fn(&mut NodeConfig)| {
            let mut config = config(&directory);
            change(&mut config);
            config
        };
        for (config, why) in [
            (with(|it| it.id = 2), "not among the members"),
            (with(|it| it.timeout = Duration::ZERO), "zero"),
            (
                NodeConfig::new(1, [(1, "127.0.0.2:0"), (1, "127.0.0.1:0")], &directory),
                "two members have the ID 1",
            ),
            (
                with(|it| it.members.extend([(2, "127.0.0.1".into())])),
                "`host:port`",
            ),
            (
                with(|it| it.members.extend([(2, "127.0.0.1:0".into())])),
                "two members",
            ),
            (
                with(|it| it.members.extend((2..=257).map(|id| (id, String::new())))),
                "at most 256",
            ),
            (
                with(|it| {
                    it.keys
                        .push((1, PrivateKey::generate().unwrap().public_key()))
                }),
                "secure",
            ),
        ] {
            assert_refused(config, why).await;
        }
        assert!(!directory.exists());
    });
}

#[test]
#[ignore = "runs in the full tier"]
fn default_snapshots_follow_the_size_of_the_state() {
    run(async {
        let directory = tempfile::tempdir().unwrap();
        let node = Arc::new(
            RaftNode::<Text>::start(config(directory.path()))
                .await
                .unwrap(),
        );
        let write = |text: &str, times: usize| {
            let writer = |_| {
                let (node, text) = (node.clone(), text.to_owned());
                async move {
                    for _ in 0..times / 50 {
                        node.write(&text).await.unwrap();
                    }
                }
            };
            JoinSet::from_iter((0..50).map(writer)).join_all()
        };
        let file = directory.path().join("state/current.snap");
        let snapshot_bytes = || fs::metadata(&file).map_or(0, |it| it.len());
        node.submit(&"x".repeat(3_000_000)).await.unwrap();
        write("", 10_000).await;
        until(|| snapshot_bytes() > 3_000_000).await;
        let first = snapshot_bytes();
        write("y", 25_000).await;
        assert_eq!(snapshot_bytes(), first, "the log is smaller than the state");
        write(&"z".repeat(60_000), 50).await;
        until(|| snapshot_bytes() > first).await;
        node.shutdown().await.unwrap();
        let node = RaftNode::<Text>::start(config(directory.path()))
            .await
            .unwrap();
        node.leader_changed(None).await.unwrap();
        assert_eq!(node.read(&()).await, Ok(6_025_000));
    });
}

/// Appends each command to its text.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Text(String);

impl StateMachine for Text {
    const NAME: &str = "text";
    type Command = String;
    type Response = ();
    type Query = ();
    type Answer = usize;

    fn apply(&mut self, _: u64, text: String) {
        self.0 += &text;
    }

    fn query(&self, (): &()) -> usize {
        self.0.len()
    }
}
