//! Tests clients and nodes against scripted peers, for cases that a loopback cluster rarely
//! produces.

use std::collections::BTreeMap;
use std::time::Duration;

use aqueduct::msg::tokio::{CallCx, RpcServer};
use aqueduct::msg::{Codec, Hello, Postcard, ServerConfig};
use aqueduct::tokio::{Endpoint, Listener};
use aqueduct_kv::internal::KvTypes;
use aqueduct_kv::{
    Answer, ClientConfig, Cmd, Consistency, Found, KvClient, KvError, KvNode, Mutex, NodeConfig,
    Request, Versioned,
};
use aqueduct_raft::RaftProfile;
use aqueduct_raft::internal::WIRE_VERSION;
use aqueduct_raft::internal::log_id;
use bytes::Bytes;
use openraft::raft::AppendEntriesRequest;
use openraft::{BasicNode, Entry, EntryPayload, Membership, Vote};

use crate::kv::cluster::{CLUSTER, STEP_TIMEOUT, run};

const WRITE: u16 = 0x0200;
const READ: u16 = 0x0201;
const REPORT: u16 = 0x0208;

/// Starts a server that responds with `script`, and returns its address.
async fn serve(script: fn(&CallCx, &[u8]) -> Bytes) -> String {
    serve_unless(|_| false, script).await
}

/// Like [`serve`], but never responds to the requests that `is_stuck` selects.
async fn serve_unless(is_stuck: fn(&[u8]) -> bool, script: fn(&CallCx, &[u8]) -> Bytes) -> String {
    let listener = Listener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let hello = Hello {
        cluster: CLUSTER,
        node: Postcard.encode(&1_u64).unwrap(),
        wire: WIRE_VERSION,
        ..Hello::default()
    };
    let answer = move |cx: CallCx, body: Bytes| async move {
        if cx.method == REPORT {
            return Ok(report());
        } else if is_stuck(&body) {
            std::future::pending::<()>().await;
        }
        Ok(script(&cx, &body))
    };
    let server = RpcServer::new(hello, ServerConfig::default(), answer);
    tokio::spawn(async move { server.serve(&listener).await });
    address
}

fn done(answer: impl serde::Serialize) -> Bytes {
    Postcard.encode_unchecked(&(0_u8, answer)).unwrap()
}

/// Returns the report of a leader, whose founding ID a client asks for.
fn report() -> Bytes {
    let (none, leader) = (Vec::<u8>::new(), Some(1_u64));
    let status = (
        1_u64, "Leader", 1_u64, leader, leader, 1_u64, leader, &none, &none, true, 0_u64,
    );
    done((
        status,
        1_u64,
        Some(7_u128),
        true,
        None::<&str>,
        &none,
        [0_u64; 4],
        None::<Duration>,
    ))
}

fn invalid(why: &str) -> Bytes {
    Postcard.encode_unchecked(&(5_u8, why)).unwrap()
}

fn client_of(address: String) -> KvClient {
    let mut config = ClientConfig::new(CLUSTER);
    config.timeout = STEP_TIMEOUT;
    KvClient::without_session(vec![address], config).unwrap()
}

/// Builds the first `AppendEntries` request from node 1, the leader, to node 2.
fn first_append(leader: &str, follower: &str) -> AppendEntriesRequest<KvTypes> {
    let nodes = BTreeMap::from([(1, BasicNode::new(leader)), (2, BasicNode::new(follower))]);
    let payload = EntryPayload::Membership(Membership::new(vec![[1].into()], nodes).unwrap());
    let log_id = log_id(0, 0, 0);
    AppendEntriesRequest {
        vote: Vote::new_committed(1, 1),
        prev_log_id: None,
        entries: vec![Entry { log_id, payload }],
        leader_commit: None,
    }
}

/// A follower's read needs two round trips: one to the leader, and one from the leader to a
/// majority. The read index timeout must allow for both.
#[test]
fn read_index_timeout_allows_for_high_rtt() {
    const RTT: Duration = Duration::from_millis(300);
    run(async {
        let leader = serve(|cx, _| match cx.time_left() {
            Some(left) if left < RTT * 2 => invalid("the answer would be late"),
            _ => done(0_u64),
        });
        let directory = tempfile::tempdir().unwrap();
        let mut config = NodeConfig::new(CLUSTER, 2, directory.path());
        config.profile = RaftProfile::wan(RTT);
        let endpoint = Endpoint::bind("127.0.0.1:0").await.unwrap();
        let address = endpoint.local_addr().unwrap().to_string();
        let node = KvNode::start(endpoint, config).await.unwrap();
        let append = first_append(&leader.await, &address);
        node.raft().append_entries(append).await.unwrap().unwrap();
        let read = client_of(address).get("a", Consistency::Linearizable).await;
        assert_eq!(read, Ok(None));
    });
}

/// Returns the key and record of a client that is queued for a lock, with this lease and queue
/// position.
fn waiter(lease: u64, place: u64) -> (Bytes, Versioned) {
    let record = Versioned {
        value: Bytes::new(),
        create_rev: place,
        mod_rev: place,
        lease: Some(lease),
        is_final: false,
    };
    (Mutex::lock("job", "", lease).key().clone(), record)
}

/// Serves a lock queue in two pages. The lock holder's record is deleted at revision 15. The first
/// page reflects revision 20. The second page is as stale as the request allows, so it still lists
/// the holder if the request accepts a revision below 15.
fn page(read: &[u8]) -> Found {
    let (consistency, _range, _prefix, after): (_, u8, Bytes, Option<Bytes>) =
        Postcard.decode(read).unwrap();
    let (applied_index, records) = match (consistency, &after) {
        (_, None) => (20, vec![waiter(1, 10)]),
        (Consistency::Sequential(seen @ ..15), _) => (seen, vec![waiter(2, 5)]),
        _ => (20, Vec::new()),
    };
    Found {
        applied_index,
        records,
        has_more: after.is_none(),
    }
}

#[test]
fn lock_is_acquired_if_holder_leaves_during_paginated_read() {
    run(async {
        let nodes = serve(|cx, body| match cx.method {
            WRITE => match Postcard.decode::<Request>(body).unwrap().cmd {
                Cmd::LeaseGrant { .. } => done((1_u64, Answer::Granted { id: 1 })),
                _ => done((10_u64, Answer::Written { rev: 10 })),
            },
            READ => done(page(body)),
            _ => invalid("nothing happens after revision 20"),
        });
        let held = client_of(nodes.await).lock("job", STEP_TIMEOUT * 10).await;
        assert_eq!(held.unwrap().token(), 10);
    });
}

#[test]
fn small_write_does_not_wait_for_large_ones_that_time_out() {
    const TIMEOUT: Duration = Duration::from_secs(4);
    run(async {
        let written = |_: &CallCx, _: &[u8]| done((1_u64, Answer::Written { rev: 1 }));
        let node = serve_unless(|body| body.len() > 1_000, written).await;
        let mut config = ClientConfig::new(CLUSTER);
        config.timeout = TIMEOUT;
        let client = KvClient::without_session(vec![node], config).unwrap();
        let large = async |delay| {
            tokio::time::sleep(delay).await;
            client.put("large", vec![7; 600_000]).await
        };
        let small = async {
            assert_eq!(large(Duration::ZERO).await, Err(KvError::Unknown));
            client.put("small", "1").await
        };
        tokio::select! {
            biased;
            ended = large(TIMEOUT * 3 / 4) => panic!("it waited for {ended:?}"),
            small = small => assert_eq!(small, Ok(1)),
        }
    });
}
