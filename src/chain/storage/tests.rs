use bytes::Bytes;

use super::*;
use crate::membership::{Chain, Member};
use crate::store::{Command, Store};
use crate::wire::ChainName;

const STAMP: Stamp = Stamp { chain: 7, epoch: 3 };

async fn open(directory: &Path) -> Result<(Storage, Contents<Store>), NodeError> {
    Storage::open(directory, ChainName::new(1, "c").unwrap().identity(1)).await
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

/// Stores a snapshot at index 3, and a log that has writes 3 to 6.
async fn create(directory: &Path) -> Storage {
    let (mut storage, _) = open(directory).await.unwrap();
    storage.install(STAMP, 0, encoded(0)).await.unwrap();
    for nonces in [1..=2, 3..=4, 5..=6] {
        storage.append(writes(nonces)).await.unwrap();
    }
    let (index, bytes) = storage.checkpoint(state(3))().unwrap();
    storage.on_checkpoint(index, bytes).await.unwrap();
    storage
}

async fn reopen(storage: Storage) -> (Storage, (Stamp, u64, Vec<Write>)) {
    let directory = storage.directory.clone();
    storage.close().await;
    let (storage, Contents { state, writes }) = open(&directory).await.unwrap();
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
    storage.install(later, 4, encoded(4)).await.unwrap();
    storage.append(writes([50])).await.unwrap();
    assert_eq!(reopen(storage).await.1, (later, 4, writes([50])));
}

#[tokio::test]
async fn an_interrupted_transfer_never_counts_as_complete() {
    let directory = tempfile::tempdir().unwrap();
    let storage = create(directory.path()).await;
    write_snapshot(directory.path(), &encoded(20)).unwrap();
    let (mut storage, found) = reopen(storage).await;
    assert_eq!(found, (Stamp { epoch: 0, ..STAMP }, 20, Vec::new()));

    // The old records have not been purged yet.
    write_snapshot(directory.path(), &encoded(4)).unwrap();
    storage.append_record(STAMP, 4, Vec::new()).await.unwrap();
    assert_eq!(reopen(storage).await.1, (STAMP, 4, Vec::new()));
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
        create(directory.path()).await.close().await;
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

    let payload = EntryPayload::Normal(Record::V1 {
        stamp: STAMP,
        after: 0,
        writes,
    });
    let entry = Postcard
        .encode(&Entry::<Types> {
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
