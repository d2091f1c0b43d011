use bytes::Bytes;

use super::*;
use crate::history::History;
use crate::membership::{Chain, Member};
use crate::store::{Command, Store};
use crate::wire::ChainName;

const STAMP: Stamp = Stamp { chain: 7, epoch: 3 };

async fn open(directory: &Path) -> Result<(Storage, Contents<Store>), NodeError> {
    let me = ChainName::new(1, "c").unwrap().identity(1);
    Storage::open(directory, me, &Schema::of::<(), (), ()>()).await
}

fn writes(nonces: impl IntoIterator<Item = u64>) -> Vec<Write> {
    nonces.into_iter().map(Write::Open).collect()
}

fn state(index: u64) -> State<Store> {
    let mut state = State::default();
    writes(1..=index)
        .iter()
        .for_each(|it| _ = state.apply(it, None));
    state
}

fn encoded(index: u64) -> Vec<u8> {
    Snapshot {
        chain: STAMP.chain,
        state: state(index),
    }
    .encode()
    .unwrap()
}

fn mark(committed: u64) -> Mark {
    let epoch = None;
    Mark { committed, epoch }
}

async fn install(storage: &mut Storage, stamp: Stamp, index: u64) {
    storage.receive(encoded(index).into(), true).await.unwrap();
    let file = storage.received().await.unwrap().unwrap();
    storage.install(stamp, index, file).await.unwrap();
}

/// Stores a snapshot at index 3, and a log that has writes 3 to 6.
async fn create(directory: &Path) -> Storage {
    let (mut storage, _) = open(directory).await.unwrap();
    storage
        .create(STAMP, State::<Store>::default())
        .await
        .unwrap();
    for nonces in [1..=2, 3..=4, 5..=6] {
        storage.append(writes(nonces), mark(0)).await.unwrap();
    }
    let (index, bytes) = storage.checkpoint(state(3))().unwrap();
    storage.on_checkpoint(index, bytes).await.unwrap();
    storage
}

async fn reopen(mut storage: Storage) -> (Storage, (Stamp, u64, Vec<Write>)) {
    let directory = storage.directory.clone();
    storage.close().await.expect("the log closes");
    let (storage, Contents { state, writes, .. }) = open(&directory).await.unwrap();
    let found = (storage.stamp(), state.index(), writes);
    (storage, found)
}

#[tokio::test]
async fn a_directory_opens_with_the_writes_after_its_snapshot() {
    let directory = tempfile::tempdir().unwrap();
    let (mut storage, found) = reopen(create(directory.path()).await).await;
    assert_eq!(found, (STAMP, 3, writes(4..=6)));
    assert_eq!(storage.records, [4, 6]);

    let later = Stamp { epoch: 9, ..STAMP };
    install(&mut storage, later, 4).await;
    storage.append(writes([50]), mark(4)).await.unwrap();
    assert_eq!(reopen(storage).await.1, (later, 4, writes([50])));
}

#[tokio::test]
async fn an_interrupted_transfer_never_counts_as_complete() {
    let directory = tempfile::tempdir().unwrap();
    let storage = create(directory.path()).await;
    fs::write(directory.path().join(SNAPSHOT), encoded(20)).unwrap();
    let (mut storage, found) = reopen(storage).await;
    assert_eq!(found, (Stamp { epoch: 0, ..STAMP }, 20, Vec::new()));

    // The old records have not been purged yet.
    fs::write(directory.path().join(SNAPSHOT), encoded(4)).unwrap();
    storage.append_record(STAMP, 4, Vec::new()).await.unwrap();
    assert_eq!(reopen(storage).await.1, (STAMP, 4, Vec::new()));
}

#[tokio::test]
async fn a_mark_and_a_truncation_survive_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let mut storage = create(directory.path()).await;
    let epoch = Some(8);
    storage.truncate(Mark { epoch, ..mark(5) }).await.unwrap();
    storage.append(writes([60, 70]), mark(5)).await.unwrap();
    let (storage, found) = reopen(storage).await;
    assert_eq!(
        found,
        (Stamp { epoch: 8, ..STAMP }, 3, writes([4, 5, 60, 70]))
    );
    assert!(storage.has(Mark { epoch, ..mark(5) }) && !storage.has(mark(6)));
}

#[tokio::test]
async fn data_that_was_moved_aside_opens_whole() {
    let directory = tempfile::tempdir().unwrap();
    let mut storage = create(directory.path()).await;
    let file = storage.copy_aside(4, writes(5..=6)).await.unwrap();
    let moved = storage.move_aside("overwritten").await.unwrap();
    install(&mut storage, STAMP, 1).await;
    assert_eq!(reopen(storage).await.1, (STAMP, 1, Vec::new()));

    assert!(file.ends_with("aside/1-uncommitted") && moved.ends_with("aside/2-overwritten"));
    assert_eq!(
        fs::read(file).unwrap(),
        b"\x01\x07\x03\x04\x02\0\x05\0\x06\x04"
    );
    let (storage, _) = open(&moved).await.unwrap();
    assert_eq!(reopen(storage).await.1, (STAMP, 3, writes(4..=6)));
}

#[tokio::test]
async fn an_interrupted_move_is_finished_on_opening() {
    for kind in [UNVERIFIED, OVERWRITTEN] {
        // Renames that were not synced can survive a crash in any combination.
        for renamed in 0..8 {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path();
            create(path).await.close().await.expect("the log closes");
            let moving = path.join(format!("aside/moving-{kind}"));
            fs::create_dir_all(&moving).unwrap();
            for (bit, name) in [files::RECEIPT, LOG, SNAPSHOT].into_iter().enumerate() {
                if renamed >> bit & 1 == 1 {
                    fs::rename(path.join(name), moving.join(name)).unwrap();
                }
            }
            let (storage, _) = open(path).await.unwrap();
            let moved = path.join(format!("aside/1-{kind}"));
            assert_eq!(storage.resumed_move.as_ref(), Some(&moved));
            let (storage, found) = reopen(storage).await;
            assert_eq!(found, (Stamp::default(), 0, Vec::new()));
            assert!(storage.resumed_move.is_none() && !moving.exists());
            let (storage, _) = open(&moved).await.unwrap();
            assert_eq!(reopen(storage).await.1, (STAMP, 3, writes(4..=6)));
        }
    }
}

#[tokio::test]
async fn a_resumed_move_overwrites_no_file() {
    let directory = tempfile::tempdir().unwrap();
    let moving = directory.path().join("aside/moving-overwritten");
    create(directory.path())
        .await
        .close()
        .await
        .expect("the log closes");
    create(&moving).await.close().await.expect("the log closes");
    let error = open(directory.path()).await.err().unwrap();
    assert!(error.to_string().starts_with("cannot move"), "{error}");
}

#[tokio::test]
async fn a_used_session_proves_a_version_1_commit() {
    let directory = tempfile::tempdir().unwrap();
    let mut storage = create(directory.path()).await;
    let command = |session| Write::Command {
        session,
        seq: 1,
        ack_below: 1,
        command: Bytes::new(),
    };
    let payload = EntryPayload::Normal(Record::V1 {
        stamp: STAMP,
        after: 6,
        writes: vec![command(5 << 64 | 5), command(9 << 64 | 6)],
    });
    let log_id = log_id(storage.next_record);
    let appending = storage
        .log()
        .unwrap()
        .blocking_append([Entry { log_id, payload }]);
    appending.await.unwrap();
    storage.close().await.expect("the log closes");
    let (_, contents) = open(directory.path()).await.unwrap();
    assert_eq!(
        (contents.committed, contents.state.history.unreliable),
        (5, 8)
    );
}

#[test]
fn a_snapshot_with_branches_has_version_2() {
    let mut state = State::<Store>::default();
    state.apply(&Write::Open(History::start(9)), None);
    let bytes = Snapshot { chain: 7, state }.encode().unwrap();
    assert!(
        bytes.starts_with(b"AQCS\x02\x07\x01\x01\x09\x01"),
        "{bytes:?}"
    );
    let state = Snapshot::<Store>::decode(&bytes).unwrap().state;
    assert_eq!(state.history.position(1).branch, Some(9));
}

#[tokio::test]
async fn damage_is_reported_with_the_file() {
    let flip = |path: &Path| {
        let mut bytes = fs::read(path).unwrap();
        // A change in redb's header would read as another version.
        let start = if path.ends_with(LOG) { 512 } else { 0 };
        bytes[start..]
            .iter_mut()
            .for_each(|it| *it ^= u8::from(*it == 3));
        fs::write(path, bytes).unwrap();
    };
    type Damage = fn(&Path);
    let damages: [(&str, Damage); 6] = [
        (SNAPSHOT, flip),
        (SNAPSHOT, |path| fs::remove_file(path).unwrap()),
        (SNAPSHOT, |path| fs::write(path, encoded(1)).unwrap()),
        (LOG, flip),
        (LOG, |path| fs::remove_file(path).unwrap()),
        (LOG, |path| fs::write(path, "").unwrap()),
    ];
    for (file, damage) in damages {
        let directory = tempfile::tempdir().unwrap();
        create(directory.path())
            .await
            .close()
            .await
            .expect("the log closes");
        damage(&directory.path().join(file));
        let error = open(directory.path()).await.err().unwrap();
        assert!(
            matches!(&error, NodeError::Damaged { path, .. } if path.ends_with(file)),
            "{error}"
        );
    }
}

/// These bytes are format 1. Later releases must go on reading them.
#[test]
fn the_stored_formats_are_stable() {
    let (key, value) = (Bytes::from("k"), Some(Bytes::from("v")));
    let command = Postcard
        .encode(&Command {
            key,
            expect: None,
            value,
        })
        .unwrap();
    let put = Write::Command {
        session: 1,
        seq: 1,
        ack_below: 1,
        command,
    };
    let writes = vec![Write::Open(0), put];
    let mut state = State::<Store>::default();
    for write in &writes {
        state.apply(write, write.decode::<Store>().unwrap());
    }
    let snapshot = Snapshot { chain: 7, state }.encode().unwrap();
    let content = b"AQCS\x01\x07\x02\x01\x01\x02\x01\x01\x01\x03\0\x02\0\x01\x01k\x01v\x02\x02\0\0";
    assert_eq!(
        snapshot,
        [&content[..], &crc32c::crc32c(content).to_be_bytes()].concat()
    );
    assert_eq!(
        Snapshot::<Store>::decode(&snapshot)
            .unwrap()
            .encode()
            .unwrap(),
        snapshot
    );

    let payload: EntryPayload<_, <Types as openraft::RaftTypeConfig>::Membership> =
        EntryPayload::Normal(Record::V1 {
            stamp: STAMP,
            after: 0,
            writes,
        });
    let entry = Postcard
        .encode(&Entry {
            log_id: log_id(5),
            payload,
        })
        .unwrap();
    assert_eq!(
        &entry[..],
        b"\0\x05\x01\0\x07\x03\0\x02\0\0\x01\x01\x01\x01\x06\x01k\0\x01\x01v"
    );

    let members = vec![Member {
        id: 1,
        address: "a:1".into(),
        lease: 4,
        since: 2,
    }];
    let chain = Chain {
        id: 7,
        machine: "m".into(),
        epoch: 3,
        members,
        joiner: None,
    };
    assert_eq!(
        Chain::decode(b"\x01\x07\x01m\x03\x01\x01\x03a:1\x04\x02\0"),
        Ok(chain)
    );
    assert_eq!(Chain::decode(b"\x02"), Err(FormatError::Version(2)));
}
