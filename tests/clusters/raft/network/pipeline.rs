//! Appends that a leader sends before the earlier ones are acknowledged.

use std::collections::BTreeMap;
use std::time::Duration;

use aqueduct::msg::tokio::RpcClient;
use aqueduct::msg::{ClientConfig, Codec, Postcard, Status};
use aqueduct_raft::RaftProfile;
use aqueduct_raft::internal::log_id;
use aqueduct_raft::internal::{APPEND, AppendResponse, WIRE_VERSION};
use aqueduct_testkit::relay::{Impairments, Relay};
use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use openraft::{BasicNode, Entry, EntryPayload, Vote};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{decode_append, encode_response, fake, hello_of, success};
use crate::raft::cluster::{cluster, leader};
use crate::raft::faulty_disk::FaultyDisk;
use crate::raft::node::{Cuts, Node, STEP_TIMEOUT};
use crate::raft::{Types, block_on};

const APPEND_AHEAD: u16 = 0x010b;
/// How long a test waits to see that nothing happens.
const QUIET: Duration = Duration::from_millis(200);

type Respond = oneshot::Sender<Result<Bytes, Status>>;

/// A leader with a distant learner, for which the test responds to the appends of strings.
struct Scene {
    leader: Node,
    appends: mpsc::UnboundedReceiver<(u16, u64, Respond)>,
    _relay: Relay,
}

impl Scene {
    async fn start() -> Scene {
        let (arrived, appends) = mpsc::unbounded_channel();
        let hello = hello_of(2).await;
        let addr = fake(hello, move |cx, body| {
            let (respond, response) = oneshot::channel();
            match decode_append(&body).entries.last() {
                Some(last) if matches!(last.payload, EntryPayload::Normal(_)) => {
                    _ = arrived.send((cx.method, last.log_id.index, respond));
                }
                _ => _ = respond.send(Ok(success())),
            }
            async { response.await.unwrap_or(Ok(Bytes::new())) }
        });
        let path = Impairments {
            delay: Duration::from_millis(5),
            ..Impairments::default()
        };
        let relay = Relay::start(addr.await, path);
        let (disk, profile) = (FaultyDisk::default(), RaftProfile::wan(STEP_TIMEOUT));
        let leader =
            Node::start_with_profile(1, None, disk, &Cuts::default(), true, &profile).await;
        let members = BTreeMap::from([(1, BasicNode::new(leader.addr))]);
        leader.raft.initialize(members).await.unwrap();
        let wait = leader.raft.wait(Some(STEP_TIMEOUT));
        wait.applied_index(Some(1), "it leads").await.unwrap();
        let learner = BasicNode::new(relay.local_addr());
        leader.raft.add_learner(2, learner, false).await.unwrap();
        let scene = Scene {
            leader,
            appends,
            _relay: relay,
        };
        scene.expect_matched(2).await;
        scene
    }

    async fn write(&self, bytes: usize) -> u64 {
        let written = self.leader.raft.client_write("x".repeat(bytes)).await;
        written.unwrap().log_id.index
    }

    /// Waits for an append that ends at this index, and returns its method.
    async fn expect_append(&mut self, last: u64) -> (u16, Respond) {
        let append = timeout(Duration::from_secs(20), self.appends.recv()).await;
        let (method, index, respond) = append.expect("an append is sent").unwrap();
        assert_eq!(index, last);
        (method, respond)
    }

    /// Writes entries, and waits for an append for each.
    async fn fill(&mut self, count: usize, bytes: usize) -> Vec<Respond> {
        let mut unanswered = Vec::new();
        for _ in 0..count {
            let index = self.write(bytes).await;
            unanswered.push(self.expect_append(index).await.1);
        }
        unanswered
    }

    async fn expect_matched(&self, index: u64) {
        let mut metrics = self.leader.raft.metrics();
        let matched = metrics.wait_until(|it| {
            it.replication.as_ref().unwrap().get(&2) == Some(&Some(log_id(1, 1, index)))
        });
        timeout(STEP_TIMEOUT, matched).await.unwrap().unwrap();
    }
}

#[test]
fn appends_in_flight_are_limited_in_number_and_size() {
    for (count, bytes) in [(32, 1), (4, 1 << 20)] {
        block_on(async {
            let mut scene = Scene::start().await;
            let unanswered = scene.fill(count, bytes).await;
            let index = scene.write(1).await;
            assert!(timeout(QUIET, scene.appends.recv()).await.is_err());
            scene.expect_matched(2).await;
            for respond in unanswered {
                respond.send(Ok(success())).unwrap();
            }
            let (_, respond) = scene.expect_append(index).await;
            scene.expect_matched(index - 1).await;
            respond.send(Ok(success())).unwrap();
            scene.expect_matched(index).await;
        });
    }
}

#[test]
fn a_failed_append_is_sent_again_with_those_behind_it() {
    let conflict = encode_response(AppendResponse::Conflict);
    for failure in [
        Ok(conflict),
        Ok("malformed".into()),
        Err(Status::new(256, "no")),
    ] {
        block_on(async {
            let mut scene = Scene::start().await;
            let unanswered = scene.fill(3, 1).await;
            for (respond, result) in
                unanswered
                    .into_iter()
                    .zip([Ok(success()), failure, Ok(success())])
            {
                respond.send(result).unwrap();
            }
            let (method, respond) = scene.expect_append(5).await;
            assert_eq!(method, APPEND);
            scene.expect_matched(3).await;
            respond.send(Ok(success())).unwrap();
            scene.expect_matched(5).await;
        });
    }
}

async fn send(client: RpcClient, method: u16, term: u64, index: u64) -> Bytes {
    let payload = EntryPayload::Normal(format!("{term}/{index}"));
    let request = AppendEntriesRequest::<Types> {
        vote: Vote::new_committed(term, 1),
        prev_log_id: index.checked_sub(1).map(|it| log_id(term, 1, it)),
        entries: vec![Entry {
            log_id: log_id(term, 1, index),
            payload,
        }],
        leader_commit: Some(log_id(term, 1, index)),
    };
    let (wire, request) = (
        WIRE_VERSION.to_be_bytes(),
        Postcard.encode(&request).unwrap(),
    );
    let body = [&[0; 8][..], &wire, &request].concat();
    client.call(method, body.into()).await.unwrap()
}

#[test]
fn a_follower_stores_early_appends_in_order_and_together() {
    block_on(async {
        let node = Node::start_with(2, None, FaultyDisk::default(), &Cuts::default(), false).await;
        let client = RpcClient::connect(node.addr, hello_of(1).await, ClientConfig::default());
        let client = client.await.unwrap();
        let send = |method, term, index| send(client.clone(), method, term, index);
        assert_eq!(send(APPEND, 2, 0).await, success());
        let syncs = node.disk.syncs();
        let mut early = JoinSet::from_iter((2..8).rev().map(|it| send(APPEND_AHEAD, 2, it)));
        let after_a_gap = tokio::spawn(send(APPEND_AHEAD, 2, 9));
        assert!(timeout(QUIET, early.join_next()).await.is_err());
        let deposed = encode_response(AppendResponse::HigherVote(Vote::new_committed(2, 1)));
        assert_eq!(send(APPEND_AHEAD, 1, 1).await, deposed);
        let stall = node.disk.stall();
        early.spawn(send(APPEND, 2, 1));
        let wait = node.raft.wait(Some(STEP_TIMEOUT));
        wait.log_index(Some(7), "all are queued").await.unwrap();
        drop(stall);
        assert_eq!(early.join_all().await, vec![success(); 7]);
        assert!(node.disk.syncs() - syncs <= 4, "two commits in two phases");
        assert_eq!(
            after_a_gap.await.unwrap(),
            encode_response(AppendResponse::ConflictAmong(vec![log_id(2, 1, 7)]))
        );
        node.wait_for_strings(&Vec::from_iter((0..8).map(|it| format!("2/{it}"))))
            .await;
    });
}

/// The follower misses two entries. The new leader has many more, which must not be sent again.
#[test]
fn a_new_leader_sends_only_the_entries_that_a_follower_lacks() {
    block_on(async {
        let (cuts, mut written) = (Cuts::default(), Vec::new());
        let nodes = cluster(3, &cuts).await;
        let at = leader(&nodes).await;
        let [old, new, behind] = [0, 1, 2].map(|it| &nodes[(at + it) % 3]);
        for number in 0..42 {
            if number == 40 {
                behind.wait_for_strings(&written).await;
                cuts.cut(old.id, behind.id);
            }
            written.push(format!("{number}{}", "x".repeat(20_000)));
            old.raft
                .client_write(written[number].clone())
                .await
                .unwrap();
        }
        let relay = Relay::start(behind.addr, Impairments::default());
        new.net
            .override_address(behind.id, Some(relay.local_addr().to_string()));
        new.wait_for_strings(&written).await;
        assert_eq!(old.net.hand_over(&old.raft).await, Some(new.id));
        behind.wait_for_strings(&written).await;
        // The two entries have 40 kB, and all of them 840 kB.
        let bytes = relay.counts().bytes_received;
        assert!((40_000..300_000).contains(&bytes), "{bytes} bytes");
    });
}
