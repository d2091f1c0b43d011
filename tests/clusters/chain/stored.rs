//! Opens the directories that two replicas of each release and their control plane left when
//! they were killed.
//!
//! Replica 1 has all writes in its log, and replica 2 has the first half in its snapshot. Each
//! command is the only one of its session.

use std::time::Duration;

use aqueduct::Config;
use aqueduct::msg::tokio::Pool;
use aqueduct::msg::{Class, Codec, Hello, PoolConfig, Postcard};
use aqueduct_chain::internal::{Outcome, Rejection, StoredWatermark, Write};
use aqueduct_chain::{
    ChainClient, ChainNode, ClientConfig, Command, NodeConfig, ReadFrom, Response, StateMachine,
    Store,
};
use aqueduct_clusters::archive;
use aqueduct_kv::{Cmd, KvClient, KvNode};
use aqueduct_raft::PeerIdentity;
use aqueduct_testkit::cases;

use self::archive::{Archive, CLUSTER, OTHER_BUILDS, RELEASES, records_of, since_0_3};
use crate::chain::cluster::{endpoint, loss_to_recover, run};

const NAME: &str = "default";
const WATERMARK: &str = "chain-watermark/default";
const COMMANDS: u8 = 18;
const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn chain_from_previous_release_restarts_from_its_head() {
    for release in RELEASES {
        run(restart(release, [1, 2]));
    }
}

#[test]
fn chain_from_previous_release_restarts_from_its_tail() {
    for release in cases(RELEASES) {
        run(restart(release, [2, 1]));
    }
}

#[test]
fn chain_from_previous_release_restarts_by_itself_once_all_members_return() {
    for release in cases(RELEASES.iter().rev()) {
        run(async {
            let archive = Archive::unpack(release, "chain");
            let (_node, control) = start_control(&archive).await;
            end_leases(&archive, &control).await;
            let start = async |id| {
                let config = config(&archive, &control, id);
                ChainNode::<Store>::start(endpoint().await, config)
                    .await
                    .unwrap()
            };
            for node in &[start(1).await, start(2).await] {
                node.serving().await.unwrap();
                let records = archive.records("records.json");
                assert_eq!(node.inspect(Store::clone), Store::from(records));
            }
        });
    }
}

fn watermark(archive: &Archive) -> (u64, bool) {
    let record = &archive.records("control.json")[WATERMARK.as_bytes()];
    let [1, encoded @ ..] = &record.value[..] else {
        panic!("{record:?}");
    };
    let (watermark, _): StoredWatermark = Postcard.decode(encoded).unwrap();
    (watermark.committed, watermark.is_final)
}

#[test]
fn released_watermark_lets_one_member_restart_an_idle_chain() {
    for release in since_0_3() {
        // The other tests show that one member is not enough for this chain.
        assert_eq!(watermark(&Archive::unpack(release, "chain")), (38, false));
        run(async {
            let archive = Archive::unpack(release, "idle_chain");
            assert!(watermark(&archive).1);
            let (_node, control) = start_control(&archive).await;
            end_leases(&archive, &control).await;
            let tail = ChainNode::<Store>::start(endpoint().await, config(&archive, &control, 2));
            let tail = tail.await.unwrap();
            tail.serving().await.unwrap();
            let records = archive.records("records.json");
            assert_eq!(tail.inspect(Store::clone), Store::from(records));
        });
    }
}

/// A state machine with the name and the state of [`Store`], and other commands.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
#[serde(transparent)]
struct Impostor(Store);

impl StateMachine for Impostor {
    const NAME: &str = Store::NAME;
    type Command = u64;
    type Response = Response;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: u64, _: u64) -> Response {
        unreachable!("it does not start")
    }

    fn query(&self, (): &()) {}
}

#[test]
fn released_record_of_types_refuses_other_commands() {
    run(async {
        for release in [RELEASES, OTHER_BUILDS].map(|it| it.last().unwrap()) {
            let archive = Archive::unpack(release, "chain");
            let config = config(&archive, &["127.0.0.1:9".into()], 1);
            let refused = ChainNode::<Impostor>::start(endpoint().await, config).await;
            let error = refused.unwrap_err().to_string();
            assert!(error.contains("would misread"), "{error}");
        }
    });
}

/// A replica's files do not depend on `single-term-leader`, unlike those of its control plane.
#[test]
fn replicas_of_another_build_open_with_all_data() {
    run(async {
        let archive = Archive::unpack(OTHER_BUILDS.last().unwrap(), "chain");
        let store = Store::from(archive.records("records.json"));
        for id in [1, 2] {
            let (socket, data) = (endpoint().await, archive.path(format!("control{id}")));
            let address = socket.local_addr().unwrap().to_string();
            let control = KvNode::start(socket, aqueduct_kv::NodeConfig::new(CLUSTER, 1, data));
            let control = control.await.unwrap();
            control
                .initialize([(1, address.clone())].into())
                .await
                .unwrap();
            let mut config = NodeConfig::new(CLUSTER, vec![address], NAME, id, archive.path(id));
            config.lease = TIMEOUT;
            config.recover = Some(loss_to_recover::<Store>(config.clone()).await);
            let node = ChainNode::<Store>::start(endpoint().await, config)
                .await
                .unwrap();
            node.serving().await.unwrap();
            assert_eq!(node.inspect(Store::clone), store);
        }
    });
}

async fn restart(release: &str, order: [u64; 2]) {
    let archive = Archive::unpack(release, "chain");
    let has_branches = release != "caf9491";
    // Each command follows the write that opens its session, and a branch precedes each nine.
    let opened_at = |number: u8| 2 * number + 1 + u8::from(has_branches) * (1 + number / 9);
    let writes = u64::from(opened_at(COMMANDS - 1) + 1);
    let (sessions, records) = (
        sessions(&archive, opened_at),
        archive.records("records.json"),
    );
    assert_eq!(records.len(), 12);
    let (_node, control) = start_control(&archive).await;
    check_membership(&archive, &control).await;
    end_leases(&archive, &control).await;

    // The chain was not idle when it stopped, so one replica alone needs an operator.
    let recover = loss_to_recover::<Store>(config(&archive, &control, order[0])).await;
    let start = async |id| {
        let mut config = config(&archive, &control, id);
        config.recover = Some(recover);
        let endpoint = endpoint().await;
        let address = endpoint.local_addr().unwrap().to_string();
        let node = ChainNode::<Store>::start(endpoint, config).await.unwrap();
        node.serving().await.unwrap();
        let client = connect(&control).await;
        for (key, record) in &records {
            let found = client.get(key.clone(), ReadFrom::Replica(id)).await;
            assert_eq!(found.unwrap().as_ref(), Some(record));
        }
        assert_eq!(node.inspect(Store::clone), Store::from(records.clone()));
        (node, address)
    };
    let (first, address) = start(order[0]).await;
    assert_eq!(first.status().committed, writes);
    check_retries(order[0], address, &sessions).await;
    let (second, _) = start(order[1]).await;
    if has_branches {
        assert_eq!(second.last_set_aside(), None);
    } else {
        // Without branches, the data cannot be compared with the tail's.
        let aside = second.last_set_aside().unwrap();
        assert!(aside.ends_with("1-unverified") && aside.join("log.redb").exists());
    }
    first.shutdown().await.unwrap();
    second.shutdown().await.unwrap();

    // This release has now written to the directory.
    let (_last, address) = start(order[1]).await;
    check_retries(order[1], address, &sessions).await;
    let written = connect(&control).await.put("new", "").await;
    assert!(written.unwrap() > writes);
}

fn config(archive: &Archive, control: &[String], id: u64) -> NodeConfig {
    let mut config = NodeConfig::new(CLUSTER, control.to_vec(), NAME, id, archive.path(id));
    config.lease = TIMEOUT;
    config
}

async fn start_control(archive: &Archive) -> (KvNode, Vec<String>) {
    let endpoint = endpoint().await;
    let address = endpoint.local_addr().unwrap().to_string();
    let mut config = aqueduct_kv::NodeConfig::new(CLUSTER, 1, archive.path("control"));
    config.moved.insert(1, address.clone());
    let node = KvNode::start(endpoint, config).await.unwrap();
    let revision = archive.objects("control.json")[0]["revision"].as_u64();
    node.store().wait_applied(revision.unwrap()).await;
    assert_eq!(
        node.store().read(records_of),
        archive.records("control.json")
    );
    (node, vec![address])
}

async fn connect(control: &[String]) -> ChainClient<Store> {
    let mut config = ClientConfig::new(CLUSTER, NAME);
    config.timeout = TIMEOUT;
    ChainClient::connect(control.to_vec(), config)
        .await
        .unwrap()
}

async fn check_membership(archive: &Archive, control: &[String]) {
    let (chain, printed) = (
        connect(control).await.chain(),
        archive.objects("status.json"),
    );
    assert_eq!((chain.members.len(), &chain.joiner), (2, &None));
    let keys = archive.records("control.json");
    for (member, printed) in chain.members.iter().zip(printed) {
        assert_eq!(printed["id"], member.id);
        assert_eq!(printed["address"], member.address);
        assert_eq!(printed["role"], chain.role(member.lease).to_string());
        assert_eq!(printed["epoch"], chain.epoch);
        let live = format!("chain/{NAME}/live/{}", member.lease);
        assert_eq!(keys[live.as_bytes()].value, member.id.to_string());
        assert_eq!(member.since, member.id);
    }
}

/// The stored leases last an hour, so that they cannot end before they are checked.
async fn end_leases(archive: &Archive, control: &[String]) {
    let mut config = aqueduct_kv::ClientConfig::new(CLUSTER);
    config.timeout = TIMEOUT;
    let client = KvClient::connect(control.to_vec(), config).await.unwrap();
    for id in archive
        .records("control.json")
        .values()
        .filter_map(|it| it.lease)
    {
        client
            .execute(Cmd::LeaseRevoke { id, term: None })
            .await
            .unwrap();
    }
}

/// Finds the session IDs, which no command prints, in the log of replica 1. Each is a varint whose
/// low 64 bits are the index of the write that opened the session.
fn sessions(archive: &Archive, opened_at: impl Fn(u8) -> u8) -> Vec<u128> {
    let log = std::fs::read(archive.path("1/log.redb")).unwrap();
    let find = |index: u8| {
        let low = [&[0x80 | index][..], &[0x80; 8]].concat();
        let at = log.windows(low.len()).position(|it| it == low).unwrap();
        let len = log[at..].iter().position(|byte| *byte < 0x80).unwrap();
        Postcard.decode::<u128>(&log[at..=at + len]).unwrap()
    };
    (0..COMMANDS).map(opened_at).map(find).collect()
}

/// Repeats each session's command number as a client of that release would. The replica must send
/// the stored response instead of applying the command.
async fn check_retries(id: u64, address: String, sessions: &[u128]) {
    const WRITE: u16 = 1;
    let hello = Hello {
        cluster: CLUSTER,
        wire: 0x4301,
        service: "chain".into(),
        expect_node: PeerIdentity::of(CLUSTER, &(NAME, id)).unwrap().node,
        ..Hello::default()
    };
    let pool = Pool::to(address, Config::new(), hello, PoolConfig::default());
    let client = pool.client(Class::NORMAL).await.unwrap();
    let (key, expect, value) = ("repeated".into(), None, Some("applied".into()));
    let command = Postcard.encode(&Command { key, expect, value }).unwrap();
    for (number, &session) in (0..).zip(sessions) {
        let write = Write::Command {
            session,
            seq: 1,
            ack_below: 1,
            command: command.clone(),
        };
        let body = client.call(WRITE, Postcard.encode(&write).unwrap()).await;
        let outcome: Result<Outcome, Rejection> = Postcard.decode(&body.unwrap()).unwrap();
        // The sixth and seventh of each nine commands change an existing key.
        let (rev, existed) = (session as u64 + 1, matches!(number % 9, 5 | 6));
        let response = Postcard.encode(&Response::Done { rev, existed }).unwrap();
        assert_eq!(outcome.unwrap(), Outcome::Applied(response));
    }
}
