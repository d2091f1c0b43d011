//! Opens the directory that a killed `RaftNode` of a release left.

#[path = "../kv/fixtures/notes.rs"]
mod notes;
#[path = "../kv/fixtures/tally.rs"]
pub(super) mod tally;

use aqueduct_clusters::archive::{Archive, OTHER_BUILDS, RELEASES, since_0_3, since_0_4};
use aqueduct_raft::{NodeConfig, NodeError, Previous, RaftNode, RequestError, Upgrade};

use self::notes::{EARLY, Note, Notes, commands};
use self::tally::{Command, Query, Reply, Tally, first};
use crate::kv::cluster::{STEP_TIMEOUT, run, until};

/// Another type under the name of [`Notes`].
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Numbers(Vec<u64>);

impl aqueduct_raft::StateMachine for Numbers {
    const NAME: &str = "notes";
    type Command = Note;
    type Response = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: u64, _: Note) {}

    fn query(&self, (): &()) {}
}

/// Another second version of the tally, which only the record of the types reveals.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct SignedTally(i64);

impl aqueduct_raft::StateMachine for SignedTally {
    const NAME: &str = "tally";
    type Command = u64;
    type Response = u64;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: u64, amount: u64) -> u64 {
        amount
    }

    fn query(&self, (): &()) {}

    fn previous() -> Option<Previous<Self>> {
        let upgrade = Upgrade::<first::Tally, Self> {
            state: |old| SignedTally(old.0.cast_signed()),
            command: |amount| Some(*amount),
            response: |sum| sum,
            query: |_, ()| Some(()),
        };
        Some(upgrade.into())
    }
}

/// The tally with an `apply` that adds each amount `FACTOR` times.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
#[serde(transparent)]
struct Scaled<const FACTOR: i64>(Tally);

impl<const FACTOR: i64> aqueduct_raft::StateMachine for Scaled<FACTOR> {
    const NAME: &str = "tally";
    type Command = Command;
    type Response = Reply;
    type Query = Query;
    type Answer = i64;

    fn apply(&mut self, index: u64, mut command: Command) -> Reply {
        if let Command::Add(amount) = &mut command {
            *amount *= FACTOR;
        }
        self.0.apply(index, command)
    }

    fn query(&self, query: &Query) -> i64 {
        self.0.query(query)
    }

    fn previous() -> Option<Previous<Self>> {
        let upgrade = Upgrade::<first::Tally, Self> {
            state: |old| {
                let (sum, additions) = (old.0.cast_signed(), 0);
                Scaled(Tally { sum, additions })
            },
            command: |_| None,
            response: |sum| Reply::Sum(sum.cast_signed()),
            query: |_, _| None,
        };
        Some(upgrade.into())
    }
}

/// Returns the release among these that wrote the notes, which is the first with `RaftNode`.
fn with_notes(releases: &[&'static str]) -> &'static str {
    releases[position_of_notes(releases)]
}

/// Returns the later releases, which wrote a tally.
fn with_tally(releases: &'static [&'static str]) -> &'static [&'static str] {
    let later = &releases[position_of_notes(releases) + 1..];
    assert!(!later.is_empty());
    later
}

fn position_of_notes(releases: &[&str]) -> usize {
    let position = releases.iter().position(|it| it.starts_with("929e5b1c"));
    position.unwrap()
}

async fn start(archive: &Archive) -> Result<RaftNode<Notes>, NodeError> {
    let mut config = NodeConfig::new(1, [(1, "127.0.0.1:0")], archive.path(1));
    (config.snapshot_after, config.timeout) = (EARLY as u64, STEP_TIMEOUT);
    RaftNode::start(config).await
}

#[test]
fn released_raft_node_opens_with_all_data() {
    let release = with_notes(RELEASES);
    run(async move {
        let (archive, mut expected) = (Archive::unpack(release, "raft_node"), commands());
        let snapshot = || std::fs::read(archive.path("1/state/current.snap")).unwrap();
        let has = |text: &[u8]| snapshot().windows(text.len()).any(|it| it == text);
        assert!(has(b"note 2") && !has(b"note 10"));
        // The second start reads a snapshot that this release has taken of the deep state.
        for _ in 0..2 {
            let node = start(&archive).await.unwrap();
            node.leader_changed(None).await.unwrap();
            assert!(node.read(&()).await.unwrap() == expected);
            let deep = node.write(&expected[EARLY + 2]).await;
            assert!(matches!(deep, Err(RequestError::Invalid(_))), "{deep:?}");
            for _ in 0..EARLY {
                let note = Note::Text("new note".into());
                assert_eq!(node.write(&note).await, Ok(expected.len() + 1));
                expected.push(note);
            }
            until(|| has(b"new note")).await;
            node.shutdown().await.unwrap();
        }
        // The directory has gained a record of its types.
        let config = NodeConfig::new(1, [(1, "127.0.0.1:0")], archive.path(1));
        let error = RaftNode::<Numbers>::start(config).await.unwrap_err();
        assert!(error.to_string().contains("would misread"), "{error}");
    });
}

#[test]
fn upgraded_raft_node_opens_and_its_backup_restores_in_any_build() {
    let config = |directory| NodeConfig::new(1, [(1, "127.0.0.1:0")], directory);
    run(async move {
        for (own, other) in with_tally(RELEASES).iter().zip(with_tally(OTHER_BUILDS)) {
            let archive = Archive::unpack(own, "tally");
            let snapshot = std::fs::read(archive.path("1/state/current.snap")).unwrap();
            assert!(snapshot.starts_with(b"AQRS\x02"));
            let earlier = RaftNode::<first::Tally>::start(config(archive.path(1))).await;
            assert!(earlier.unwrap_err().to_string().contains("has version 1"));
            let signed = RaftNode::<SignedTally>::start(config(archive.path(1))).await;
            let error = signed.unwrap_err().to_string();
            assert!(error.contains("would misread"), "{error}");
            let node = RaftNode::<Tally>::start(config(archive.path(1)))
                .await
                .unwrap();
            assert_eq!(node.submit(&Command::Add(-3)).await, Ok(Reply::Sum(34)));
            assert_eq!(node.read(&Query::Additions).await, Ok(3));
            for build in [own, other] {
                let archive = Archive::unpack(build, "tally");
                let config = config(archive.path("new"));
                RaftNode::<Tally>::restore(archive.path("backup"), &config)
                    .await
                    .unwrap();
                let node = RaftNode::<Tally>::start(config).await.unwrap();
                assert_eq!(node.read(&Query::Sum).await, Ok(39));
            }
        }
    });
}

/// The checksums of 0.3.0 have another hash, so the first start takes the replay as it is.
#[test]
fn released_checksums_give_way_to_ones_that_reveal_a_changed_apply() {
    let config = |archive: &Archive| NodeConfig::new(1, [(1, "127.0.0.1:0")], archive.path(1));
    run(async move {
        let archive = Archive::unpack(since_0_3()[0], "tally");
        assert!(archive.log_has(1, "checksums"));
        let node = RaftNode::<Scaled<1>>::start(config(&archive))
            .await
            .unwrap();
        assert_eq!(node.read(&Query::Sum).await, Ok(37));
        node.shutdown().await.unwrap();
        let error = RaftNode::<Scaled<2>>::start(config(&archive))
            .await
            .unwrap_err();
        assert!(matches!(error, NodeError::OtherState { .. }), "{error}");
    });
}

#[test]
fn released_checksum_reveals_a_changed_apply() {
    let config = |archive: &Archive| NodeConfig::new(1, [(1, "127.0.0.1:0")], archive.path(1));
    run(async move {
        for release in since_0_4() {
            let archive = Archive::unpack(release, "tally");
            assert!(archive.log_has(1, "checksum"));
            let error = RaftNode::<Scaled<2>>::start(config(&archive))
                .await
                .unwrap_err();
            assert!(matches!(error, NodeError::OtherState { .. }), "{error}");
            let node = RaftNode::<Scaled<1>>::start(config(&archive))
                .await
                .unwrap();
            assert_eq!(node.read(&Query::Sum).await, Ok(37));
        }
    });
}

#[test]
fn raft_node_refuses_the_directory_and_the_snapshot_of_another_build() {
    run(async {
        let other = Archive::unpack(with_notes(OTHER_BUILDS), "raft_node");
        let own = Archive::unpack(with_notes(RELEASES), "raft_node");
        let snapshot = "1/state/current.snap";
        std::fs::copy(other.path(snapshot), own.path(snapshot)).unwrap();
        for archive in [other, own] {
            let refusal = async { start(&archive).await.unwrap_err().to_string() };
            archive.assert_refused_as_other_build(refusal).await;
        }
        for release in with_tally(OTHER_BUILDS) {
            let archive = Archive::unpack(release, "tally");
            let config = NodeConfig::new(1, [(1, "127.0.0.1:0")], archive.path(1));
            let refusal = async {
                RaftNode::<Tally>::start(config)
                    .await
                    .unwrap_err()
                    .to_string()
            };
            archive.assert_refused_as_other_build(refusal).await;
        }
    });
}
