//! Tests the persistent state machine: snapshots, crashes and corruption.

use std::ops::RangeInclusive;
use std::path::Path;
use std::{fs, io};

use aqueduct_kv::internal::KvTypes;
use aqueduct_kv::internal::Requests;
use aqueduct_kv::{Answer, Cmd, KvStore, Limits, Request, StateMachine, StoreError};
use aqueduct_raft::ReceiveSnapshot;
use aqueduct_raft::internal::log_id;
use aqueduct_raft::internal::{Adapter, Replicated, Transfer};
use aqueduct_testkit::random::Random;
use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::{EntryOf, PayloadOf, SnapshotMetaOf, SnapshotOf};
use openraft::{BasicNode, Entry, EntryPayload, Membership, RaftSnapshotBuilder};
use tokio::io::AsyncWriteExt;

use crate::kv::{block_on, identity};

pub(crate) fn open(directory: &Path) -> Result<KvStore, StoreError> {
    KvStore::open(directory.join("state"), &identity(1), Limits::default())
}

fn entry(index: u64, payload: PayloadOf<KvTypes>) -> EntryOf<KvTypes> {
    Entry {
        log_id: log_id(1, 1, index),
        payload,
    }
}

/// The snapshot calls of openraft's state machine.
trait Snapshots {
    async fn build_snapshot(&self) -> io::Result<Snapshot>;
    async fn get_current_snapshot(&self) -> io::Result<Option<Snapshot>>;
    async fn begin_receiving_snapshot(&self) -> io::Result<File>;
    async fn install_snapshot(&self, meta: &SnapshotMetaOf<KvTypes>, file: File) -> io::Result<()>;
}

type File = Transfer<StateMachine>;
type Snapshot = SnapshotOf<KvTypes, File>;

fn machine(store: &KvStore) -> impl ReceiveSnapshot<KvTypes, SnapshotData = File> {
    Adapter(store.clone())
}

impl Snapshots for KvStore {
    async fn build_snapshot(&self) -> io::Result<Snapshot> {
        machine(self)
            .get_snapshot_builder()
            .await
            .build_snapshot()
            .await
    }

    async fn get_current_snapshot(&self) -> io::Result<Option<Snapshot>> {
        machine(self).get_current_snapshot().await
    }

    async fn begin_receiving_snapshot(&self) -> io::Result<File> {
        machine(self).begin_receiving_snapshot().await
    }

    async fn install_snapshot(&self, meta: &SnapshotMetaOf<KvTypes>, file: File) -> io::Result<()> {
        machine(self).install_snapshot(meta, file).await
    }
}

fn entries(indices: RangeInclusive<u64>) -> Vec<EntryOf<KvTypes>> {
    indices.map(numbered).collect()
}

const CLIENT: u128 = 7;

/// Returns the entry at this index. The first three initialize a cluster and open a session, and
/// each later one writes a unique value to `key-N`.
fn numbered(index: u64) -> EntryOf<KvTypes> {
    let payload = match index {
        0 => {
            let nodes = [(1, BasicNode::new("a")), (2, BasicNode::new("b"))];
            EntryPayload::Membership(Membership::from(std::collections::BTreeMap::from(nodes)))
        }
        1 => EntryPayload::Blank,
        2 => EntryPayload::Normal(Requests(vec![Request::without_session(Cmd::SessionOpen {
            client: CLIENT,
        })])),
        _ => EntryPayload::Normal(Requests(vec![Request {
            client: CLIENT,
            seq: index,
            ack_below: index,
            cmd: Cmd::Put {
                key: format!("key-{}", index % 10).into(),
                value: format!("the content of entry {index:05}").into(),
                lease: None,
            },
        }])),
    };
    entry(index, payload)
}

#[track_caller]
fn assert_applied(store: &KvStore, last: u64) {
    assert_eq!(store.applied_index(), last);
    store.read(|state| {
        for index in last.saturating_sub(9).max(3)..=last {
            let record = state
                .record(format!("key-{}", index % 10).as_bytes())
                .unwrap();
            assert_eq!(record.value, format!("the content of entry {index:05}"));
            assert_eq!(record.mod_rev, index);
        }
        assert_eq!(state.sessions().collect::<Vec<_>>(), [CLIENT]);
    });
}

/// A second open is attempted if two nodes are given the same directory by mistake.
#[test]
fn store_cannot_be_opened_twice() {
    let directory = tempfile::tempdir().unwrap();
    let _first = open(directory.path()).unwrap();
    let refused = open(directory.path()).unwrap_err().to_string();
    assert!(refused.contains("is already open"), "{refused}");
}

#[test]
fn apply_returns_responses_and_makes_writes_readable() {
    let directory = tempfile::tempdir().unwrap();
    block_on(async {
        let store = open(directory.path()).unwrap();
        let waiting = store.clone();
        let waiter = tokio::spawn(async move { waiting.wait_applied(30).await });
        let answers = store.apply(entries(0..=30)).await.unwrap();
        assert_eq!(answers[..3], [vec![], vec![], vec![Answer::Opened]]);
        assert_eq!(answers[30], [Answer::Written { rev: 30 }]);
        waiter.await.unwrap();
        assert_applied(&store, 30);
        let applied = store.applied().await.unwrap();
        let (last, membership) = (applied.last, applied.members);
        assert_eq!(last, Some(log_id(1, 1, 30)));
        assert_eq!(membership.nodes().count(), 2);
    });
}

/// After a crash, the state is that of a durable commit and is never torn. Replaying the log
/// restores the rest.
#[test]
fn crash_preserves_state_up_to_last_snapshot() {
    let directory = tempfile::tempdir().unwrap();
    let crashed = tempfile::tempdir().unwrap();
    block_on(async {
        let store = open(directory.path()).unwrap();
        store.apply(entries(0..=20)).await.unwrap();
        store.build_snapshot().await.unwrap();
        store.apply(entries(21..=40)).await.unwrap();
        // Copy the files as SIGKILL would leave them.
        copy_directory(
            &directory.path().join("state"),
            &crashed.path().join("state"),
        );
        assert_applied(&store, 40);

        let again = open(crashed.path()).unwrap();
        let last = again.applied().await.unwrap().last;
        let last = last.unwrap().index;
        assert!((20..=40).contains(&last), "{last}");
        assert_applied(&again, last);
        again.apply(entries(last + 1..=50)).await.unwrap();
        assert_applied(&again, 50);
    });
}

fn copy_directory(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
}

#[test]
fn installed_snapshot_reproduces_the_senders_state() {
    let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    block_on(async {
        let store = open(one.path()).unwrap();
        store.apply(entries(0..=20)).await.unwrap();
        let mut snapshot = store.build_snapshot().await.unwrap();
        store.apply(entries(21..=22)).await.unwrap();
        assert_eq!(
            snapshot.meta.last_log_id,
            Some(log_id(1, 1, 20)),
            "what comes later is not in it"
        );

        let behind = open(other.path()).unwrap();
        behind.apply(entries(0..=5)).await.unwrap();
        let mut receiving = behind.begin_receiving_snapshot().await.unwrap();
        tokio::io::copy(&mut snapshot.snapshot, &mut receiving)
            .await
            .unwrap();
        behind
            .install_snapshot(&snapshot.meta, receiving)
            .await
            .unwrap();
        assert_applied(&behind, 20);
        let current = behind.get_current_snapshot().await.unwrap().unwrap();
        assert_eq!(current.meta, snapshot.meta);
        drop(behind);

        let behind = open(other.path()).unwrap();
        assert_applied(&behind, 20);
        behind.apply(entries(21..=22)).await.unwrap();
        let same = |store: &KvStore| store.read(Clone::clone);
        assert_eq!(same(&behind), same(&store));
    });
}

/// A former leader's snapshot arrives late, after a restart. Accepting it would lose data, because
/// the log before the newer snapshot is purged.
#[test]
fn older_snapshot_never_replaces_a_newer_one() {
    let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    block_on(async {
        let behind = open(one.path()).unwrap();
        behind.apply(entries(0..=10)).await.unwrap();
        let mut old = behind.build_snapshot().await.unwrap();
        let store = open(other.path()).unwrap();
        store.apply(entries(0..=20)).await.unwrap();
        store.build_snapshot().await.unwrap();
        drop(store);
        let store = open(other.path()).unwrap();
        let mut receiving = store.begin_receiving_snapshot().await.unwrap();
        tokio::io::copy(&mut old.snapshot, &mut receiving)
            .await
            .unwrap();
        receiving.shutdown().await.unwrap();
        let current = store.get_current_snapshot().await.unwrap().unwrap();
        assert_eq!(current.meta.last_log_id, Some(log_id(1, 1, 20)));
    });
}

#[test]
fn corrupt_snapshot_is_not_installed() {
    let directory = tempfile::tempdir().unwrap();
    block_on(async {
        let store = open(directory.path()).unwrap();
        store.apply(entries(0..=20)).await.unwrap();
        let snapshot = store.build_snapshot().await.unwrap();
        let mut damaged = fs::read(directory.path().join("state/current.snap")).unwrap();
        let middle = damaged.len() / 2;
        damaged[middle] ^= 1;
        let mut receiving = store.begin_receiving_snapshot().await.unwrap();
        receiving.write_all(&damaged).await.unwrap();
        receiving.flush().await.unwrap();
        let refused = store.install_snapshot(&snapshot.meta, receiving).await;
        assert!(refused.unwrap_err().to_string().contains("damaged"));
        assert_applied(&store, 20);
        assert!(
            store.get_current_snapshot().await.unwrap().is_some(),
            "the previous snapshot remains"
        );
    });
}

/// The node crashed after it received a snapshot, but before it replaced its state.
#[test]
fn opening_store_installs_snapshot_if_state_file_is_older() {
    let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    block_on(async {
        let ahead = open(one.path()).unwrap();
        ahead.apply(entries(0..=20)).await.unwrap();
        ahead.build_snapshot().await.unwrap();
        drop(open(other.path()).unwrap());
        let state = other.path().join("state");
        fs::copy(
            one.path().join("state/current.snap"),
            state.join("current.snap"),
        )
        .unwrap();
        fs::write(state.join("unfinished-3"), b"half").unwrap();
        let store = open(other.path()).unwrap();
        assert_applied(&store, 20);
        assert!(!state.join("unfinished-3").exists());
    });
}

/// Sends one store's snapshot to another, as nodes do. Returns false if the receiver rejects it.
async fn send(from: &KvStore, to: &KvStore) -> bool {
    let mut snapshot = from.get_current_snapshot().await.unwrap().unwrap();
    let mut receiving = to.begin_receiving_snapshot().await.unwrap();
    tokio::io::copy(&mut snapshot.snapshot, &mut receiving)
        .await
        .unwrap();
    receiving.shutdown().await.is_ok()
        && to.install_snapshot(&snapshot.meta, receiving).await.is_ok()
}

/// The received file alone must be enough to restart.
#[test]
fn received_snapshot_survives_crash_before_install() {
    let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    block_on(async {
        let ahead = open(one.path()).unwrap();
        ahead.apply(entries(0..=20)).await.unwrap();
        let mut snapshot = ahead.build_snapshot().await.unwrap();
        let behind = open(other.path()).unwrap();
        behind.apply(entries(0..=5)).await.unwrap();
        let mut receiving = behind.begin_receiving_snapshot().await.unwrap();
        tokio::io::copy(&mut snapshot.snapshot, &mut receiving)
            .await
            .unwrap();
        receiving.shutdown().await.unwrap();
        drop((receiving, behind));
        assert_applied(&open(other.path()).unwrap(), 20);
    });
}

/// The sender detects that its snapshot file is corrupt, at the latest while sending it. The first
/// transfer may therefore fail, but the second uses a rebuilt file.
#[test]
fn corrupt_snapshot_is_rebuilt_from_the_state() {
    for damaged in [0, 30, 400, -1] {
        let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        block_on(async {
            let store = open(one.path()).unwrap();
            store.apply(entries(0..=20)).await.unwrap();
            store.build_snapshot().await.unwrap();
            let path = one.path().join("state/current.snap");
            let mut bytes = fs::read(&path).unwrap();
            let at = usize::try_from(damaged).unwrap_or(bytes.len() - 1);
            bytes[at] ^= 1;
            fs::write(&path, bytes).unwrap();

            let behind = open(other.path()).unwrap();
            let is_sent = send(&store, &behind).await || send(&store, &behind).await;
            assert!(is_sent, "byte {at}");
            assert_applied(&behind, 20);
            drop(store);
            assert_applied(&open(one.path()).unwrap(), 20);
        });
    }
}

#[test]
fn intact_state_opens_despite_corrupt_snapshot() {
    let directory = tempfile::tempdir().unwrap();
    block_on(async {
        let store = open(directory.path()).unwrap();
        store.apply(entries(0..=20)).await.unwrap();
        store.build_snapshot().await.unwrap();
        drop(store);
        fs::write(directory.path().join("state/current.snap"), b"AQKV garbage").unwrap();
        let store = open(directory.path()).unwrap();
        assert_applied(&store, 20);
        let snapshot = store.get_current_snapshot().await.unwrap();
        assert!(snapshot.is_none(), "openraft will request a new snapshot");
    });
}

/// A corrupt state file must be detected, because its content becomes the node's state and reaches
/// other nodes in snapshots.
#[test]
fn state_file_bit_flips_never_yield_wrong_data() {
    let directory = tempfile::tempdir().unwrap();
    let whole = block_on(async {
        let store = open(directory.path()).unwrap();
        store.apply(entries(0..=300)).await.unwrap();
        drop(store);
        fs::read(directory.path().join("state/state.redb")).unwrap()
    });
    let mut random = Random::new(6);
    let mut refused = 0;
    for _ in 0..200 {
        let mut damaged = whole.clone();
        damaged[random.below(whole.len())] ^= 1 << random.below(8);
        fs::write(directory.path().join("state/state.redb"), damaged).unwrap();
        match open(directory.path()) {
            Ok(store) => assert_applied(&store, 300),
            Err(error) => {
                assert!(matches!(error, StoreError::Damaged { .. }), "{error:?}");
                refused += 1;
            }
        }
    }
    println!("{refused} refused, the others without effect: free pages");
    assert!(refused > 0);
}

#[test]
fn store_fails_to_open_with_mismatched_node_id_or_limits() {
    let directory = tempfile::tempdir().unwrap();
    drop(open(directory.path()).unwrap());
    let state = directory.path().join("state");
    let other = KvStore::open(&state, &identity(2), Limits::default());
    assert!(matches!(other, Err(StoreError::Foreign)));
    let mut limits = Limits::default();
    limits.leases += 1;
    let other = KvStore::open(&state, &identity(1), limits);
    assert!(matches!(other, Err(StoreError::Limits { found }) if *found == Limits::default()));
    drop(open(directory.path()).unwrap());
}

/// Writes a row of a closed state file with valid page checksums, and returns the old row.
fn swap_row<K: redb::Key + 'static>(
    directory: &Path,
    table: &str,
    key: K::SelfType<'_>,
    value: &[u8],
) -> Vec<u8> {
    let db = redb::Database::open(directory.join("state/state.redb")).unwrap();
    let transaction = db.begin_write().unwrap();
    let mut table = transaction
        .open_table(redb::TableDefinition::<K, &[u8]>::new(table))
        .unwrap();
    let old = table.insert(key, value).unwrap().unwrap().value().to_vec();
    drop(table);
    transaction.commit().unwrap();
    old
}

/// redb gives a damaged page a new checksum when another row in that page changes.
#[test]
fn damage_under_a_valid_page_checksum_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    block_on(open(path).unwrap().apply(entries(0..=20))).unwrap();
    let mut row = swap_row::<&[u8]>(path, "records", b"key-1", b"");
    row[5] ^= 1;
    swap_row::<&[u8]>(path, "records", b"key-1", &row);
    let opened = open(path);
    assert!(
        matches!(opened, Err(StoreError::Damaged { .. })),
        "{opened:?}"
    );
}

#[test]
fn state_opens_after_an_earlier_release_wrote_without_updating_its_digest() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    block_on(open(path).unwrap().apply(entries(0..=20))).unwrap();
    let outdated = swap_row::<&str>(path, "meta", "digest", b"");
    block_on(open(path).unwrap().apply(entries(21..=30))).unwrap();
    swap_row::<&str>(path, "meta", "digest", &outdated);
    let store = open(path).unwrap();
    assert_applied(&store, 30);
    block_on(store.build_snapshot()).unwrap();
}
