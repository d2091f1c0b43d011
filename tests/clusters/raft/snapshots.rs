//! Snapshot transfer and installation (R13).

use std::io::Cursor;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use aqueduct::msg::tokio::{BodyReader, CallCx, Reply, RpcClient, RpcServer, Service};
use aqueduct::msg::{CallOptions, ClientConfig, ServerConfig, Status};
use aqueduct::tokio::{Endpoint, Listener};
use aqueduct_raft::RaftNet;
use aqueduct_raft::internal::log_id;
use aqueduct_raft::internal::{SNAPSHOT, WIRE_VERSION};
use aqueduct_testkit::tier;
use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ReplicationClosed, StreamingError};
use openraft::network::RPCOption;
use openraft::type_config::alias::VoteOf;
use openraft::{BasicNode, RaftNetworkFactory, RaftNetworkV2, SnapshotMeta, Vote};
use tokio::sync::Notify;

use crate::block_on_unguarded;
use crate::raft::cluster::{cluster, leader, write};
use crate::raft::faulty_disk::FaultyDisk;
use crate::raft::machine::Snapshot;
use crate::raft::node::{Cuts, Node, STEP_TIMEOUT};
use crate::raft::{Types, block_on, identity};
use crate::solo::own_machine;

#[test]
fn r13_follower_behind_purged_log_gets_snapshot() {
    block_on(async {
        let cuts = Cuts::default();
        let mut nodes = cluster(3, &cuts).await;
        let mut written = Vec::new();
        write(&nodes, 5, &mut written).await;
        let at = leader(&nodes).await;
        let lagging = nodes.remove((at + 1) % 3);
        let id = lagging.id;
        let (addr, disk) = lagging.stop().await;
        write(&nodes, 20, &mut written).await;
        // Make the snapshot about 4 MB.
        for number in 0..40 {
            let string = format!("{number}{}", "z".repeat(100_000));
            let at = leader(&nodes).await;
            nodes[at].raft.client_write(string.clone()).await.unwrap();
            written.push(string);
        }
        for node in &nodes {
            node.wait_for_strings(&written).await;
            node.raft.trigger().snapshot().await.unwrap();
            let last = node.raft.metrics().borrow_watched().last_applied.unwrap();
            let wait = node.raft.wait(Some(STEP_TIMEOUT));
            wait.snapshot(last, "a snapshot").await.unwrap();
            node.raft.trigger().purge_log(last.index).await.unwrap();
            let wait = node.raft.wait(Some(STEP_TIMEOUT));
            wait.purged(Some(last), "purged").await.unwrap();
        }
        let node = Node::start(id, Some(addr), disk, &cuts).await;
        node.wait_for_strings(&written).await;
        let snapshot = node.raft.metrics().borrow_watched().snapshot;
        assert!(snapshot.is_some(), "the follower installed a snapshot");
    });
}

/// The snapshot size is 32 MiB, unless `RAFT_SNAPSHOT_MIB` overrides it.
#[test]
fn r17_large_entries_during_snapshot_cause_no_election() {
    let mib = std::env::var("RAFT_SNAPSHOT_MIB").map_or(tier(16, 32), |mib| mib.parse().unwrap());
    // The three nodes share one thread, which must handle each entry within an election timeout.
    let _alone = own_machine();
    block_on_unguarded(async move {
        let cuts = Cuts::default();
        let mut nodes = cluster(3, &cuts).await;
        let (mut written, at) = (Vec::new(), leader(&nodes).await);
        let lagging = nodes.remove((at + 1) % 3);
        let id = lagging.id;
        let (addr, disk) = lagging.stop().await;
        write(&nodes, 5, &mut written).await;
        for node in &nodes {
            node.wait_for_strings(&written).await;
            node.machine.padding_mib.store(mib, Ordering::Relaxed);
            // The metrics lag behind the state machine, so wait for them too.
            let wait = node.raft.wait(Some(STEP_TIMEOUT));
            let applied_metrics = wait.metrics(
                |now| now.last_applied.map(|id| id.index) == now.last_log_index,
                "all is applied",
            );
            let applied = applied_metrics.await.unwrap().last_applied.unwrap();
            node.raft.trigger().snapshot().await.unwrap();
            let wait = node.raft.wait(Some(STEP_TIMEOUT));
            wait.snapshot(applied, "a snapshot").await.unwrap();
            node.raft.trigger().purge_log(applied.index).await.unwrap();
            let wait = node.raft.wait(Some(STEP_TIMEOUT));
            wait.purged(Some(applied), "purged").await.unwrap();
        }
        let terms = |nodes: &[Node]| {
            let term = |node: &Node| node.raft.metrics().borrow_watched().current_term;
            nodes.iter().map(term).collect::<Vec<_>>()
        };
        let before = terms(&nodes);
        let node = Node::start(id, Some(addr), disk, &cuts).await;
        for _ in 0..tier(1, 4) + mib / 256 {
            let string = format!("{}{}", written.len(), "z".repeat(8 << 20));
            let at = leader(&nodes).await;
            nodes[at].raft.client_write(string.clone()).await.unwrap();
            written.push(string);
            // Write only one entry per second during the transfer. That limits memory use, because
            // the nodes keep about a dozen copies of each 8 MiB entry.
            let wait = node.raft.wait(Some(Duration::from_secs(1)));
            let _ = wait
                .metrics(|now| now.snapshot.is_some(), "the snapshot arrived")
                .await;
        }
        node.wait_for_strings(&written).await;
        assert_eq!(node.machine.padding_mib.load(Ordering::Relaxed), mib);
        assert!(node.raft.metrics().borrow_watched().snapshot.is_some());
        assert_eq!(terms(&nodes), before, "no election took place");
    });
}

fn snapshot(bytes: usize) -> Snapshot {
    Snapshot {
        meta: SnapshotMeta {
            last_log_id: Some(log_id(1, 1, 9)),
            ..SnapshotMeta::default()
        },
        snapshot: Cursor::new(vec![7; bytes]),
    }
}

/// A service that reads nothing, and signals when a call starts and when it is cancelled.
#[derive(Clone, Default)]
struct NeverReads {
    begun: Arc<Notify>,
    aborted: Arc<Notify>,
}

impl Service for NeverReads {
    async fn call(&self, cx: CallCx, body: BodyReader) -> Result<Reply, Status> {
        self.begun.notify_one();
        cx.cancelled().await;
        drop(body);
        self.aborted.notify_one();
        Err(Status::new(256, "cancelled"))
    }
}

/// A service that reads the first 512 KiB slowly, and counts the bytes that it has read.
#[derive(Clone, Default)]
struct Slow(Arc<AtomicUsize>);

impl Service for Slow {
    async fn call(&self, _: CallCx, mut body: BodyReader) -> Result<Reply, Status> {
        while let Ok(Some(chunk)) = body.next_chunk().await {
            let read = self.0.fetch_add(chunk.len(), Ordering::Relaxed);
            if read < 512 << 10 {
                tokio::time::sleep(Duration::from_millis(30)).await;
            }
        }
        Ok(Bytes::new().into())
    }
}

async fn net_with_peer(service: impl Service) -> (RaftNet<Types>, BasicNode) {
    let build = async |node| {
        let endpoint = Endpoint::bind("127.0.0.1:0").await.unwrap();
        let idle = Duration::from_millis(300);
        let builder =
            RaftNet::<Types>::builder(endpoint, identity(node)).snapshot_timeouts(idle, idle);
        builder.build().unwrap()
    };
    let listener = Listener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let hello = build(2).await.hello();
    let server = RpcServer::with_service(hello, ServerConfig::default(), service);
    tokio::spawn(async move { server.serve(&listener).await });
    (build(1).await, BasicNode::new(addr))
}

/// Sends a snapshot of this size to a service that never installs it, and returns the error.
async fn send_until_error(service: impl Service, bytes: usize) -> StreamingError<Types> {
    let (mut net, node) = net_with_peer(service).await;
    let mut peer = net.new_client(2, &node).await;
    let option = RPCOption::new(Duration::from_millis(100));
    let never = std::future::pending::<ReplicationClosed>();
    let sent = peer.full_snapshot(Vote::new_committed(1, 1), snapshot(bytes), never, option);
    sent.await.expect_err("the snapshot is never installed")
}

#[test]
fn r2_stalled_snapshot_times_out() {
    block_on(async {
        let error = send_until_error(NeverReads::default(), 8 << 20).await;
        assert!(matches!(error, StreamingError::Timeout(_)), "{error:?}");
    });
}

/// A transfer times out only if it stalls, however long it takes in total.
#[test]
fn r2_slow_snapshot_does_not_time_out() {
    block_on(async {
        let slow = Slow::default();
        let error = send_until_error(slow.clone(), 2 << 20).await;
        assert!(!matches!(error, StreamingError::Timeout(_)), "{error:?}");
        assert!(
            slow.0.load(Ordering::Relaxed) > 2 << 20,
            "the whole snapshot arrived"
        );
    });
}

#[test]
fn r2_cancelling_snapshot_returns_closed_error_and_notifies_receiver() {
    block_on(async {
        let service = NeverReads::default();
        let (mut net, node) = net_with_peer(service.clone()).await;
        let mut peer = net.new_client(2, &node).await;
        let option = RPCOption::new(Duration::from_secs(1_000));
        let begun = service.begun.clone();
        let cancel = async move {
            begun.notified().await;
            ReplicationClosed::new("no leader any more")
        };
        let sent = peer.full_snapshot(Vote::new_committed(1, 1), snapshot(8 << 20), cancel, option);
        let error = sent.await.expect_err("it is cancelled");
        assert!(matches!(error, StreamingError::Closed(_)), "{error:?}");
        tokio::time::timeout(STEP_TIMEOUT, service.aborted.notified())
            .await
            .expect("the receiver sees the cancellation");
    });
}

/// Encodes a snapshot request as in `docs/spec/WIRE.md`, with the given data and trailer.
fn encode_request(data: &[u8], sum: u32, bytes: u64) -> Vec<u8> {
    let snapshot = snapshot(0);
    let meta = postcard_of(&(VoteOf::<Types>::new_committed(1, 1), snapshot.meta));
    let mut body = vec![0; 8];
    body.extend(WIRE_VERSION.to_be_bytes());
    body.extend(u32::try_from(meta.len()).unwrap().to_be_bytes());
    body.extend(meta);
    for chunk in data.chunks(70_000) {
        body.extend(u32::try_from(chunk.len()).unwrap().to_be_bytes());
        body.extend(chunk);
    }
    body.extend(0_u32.to_be_bytes());
    body.extend(sum.to_be_bytes());
    body.extend(bytes.to_be_bytes());
    body
}

fn postcard_of(value: &impl serde::Serialize) -> Bytes {
    use aqueduct::msg::Postcard;
    Postcard.encode_unchecked(value).unwrap()
}

#[test]
fn r13_corrupt_or_truncated_snapshot_is_not_installed() {
    block_on(async {
        let node = Node::start(2, None, FaultyDisk::default(), &Cuts::default()).await;
        let mut hello = node.net.hello();
        (hello.node, hello.expect_node) = (identity(1).node, identity(2).node);
        // This client does not send IDENTIFY.
        hello.features = 0;
        let client = RpcClient::connect(node.addr, hello, ClientConfig::default());
        let client = client.await.unwrap();
        let data = b"not the JSON that the machine reads".repeat(5_000);
        let (sum, len) = (crc32c::crc32c(&data), u64::try_from(data.len()).unwrap());
        let whole = encode_request(&data, sum, len);
        let mut more = whole.clone();
        more.push(0);
        let mut huge_meta = whole.clone();
        huge_meta[10..14].copy_from_slice(&u32::MAX.to_be_bytes());
        let mut group = whole.clone();
        group[7] = 5;
        let mut wire = whole.clone();
        wire[8] = 7;
        // Each malformed body is paired with the expected error kind from `docs/spec/WIRE.md`.
        for (body, kind) in [
            (encode_request(&data, sum ^ 1, len), 6),
            (encode_request(&data, sum, len - 1), 6),
            (whole[..whole.len() - 5].to_vec(), 6),
            (whole[..70_000].to_vec(), 6),
            (whole[..5].to_vec(), 6),
            (more, 6),
            (huge_meta, 4),
            (group, 2),
            (wire, 3),
        ] {
            let (mut writer, reader) = client
                .call_streaming(SNAPSHOT, &CallOptions::default())
                .unwrap();
            // The send may fail, because the receiver stops reading once it rejects the snapshot.
            let _ = writer.send(body.into()).await;
            writer.finish();
            let response = reader.read_whole(10_000).await.unwrap();
            let text = String::from_utf8_lossy(&response[2..]);
            println!("{text}");
            assert_eq!(response[..2], [1, kind], "{text}");
        }
        assert_eq!(node.machine.strings().len(), 0);
        let metrics = node.raft.metrics().borrow_watched().clone();
        assert_eq!(metrics.running_state, Ok(()), "the node keeps running");
        assert_eq!(metrics.snapshot, None);
    });
}
