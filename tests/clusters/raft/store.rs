//! Tests of the log store without disk faults.

use std::path::Path;

use aqueduct_clusters::archive::assert_names_other_build;
use aqueduct_raft::internal::log_id;
use aqueduct_raft::{LogConfig, OpenError, PeerIdentity, RedbLog};
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::testing::blank_ent;
use openraft::type_config::alias::EntryOf;
use openraft::{Entry, EntryPayload, RaftLogReader, Vote};

use crate::raft::faulty_disk::FaultyDisk;
use crate::raft::{Types, block_on, identity};

/// Returns an entry whose content includes its index.
pub(crate) fn entry(index: u64) -> EntryOf<Types> {
    Entry {
        log_id: log_id(1, 1, index),
        payload: EntryPayload::Normal(content(index)),
    }
}

pub(crate) fn content(index: u64) -> String {
    format!("the content of entry {index:05}, which nobody mistakes for another's")
}

/// Asserts that `found` holds exactly the entries `from..to`.
#[track_caller]
pub(crate) fn assert_entries(found: &[EntryOf<Types>], from: u64, to: u64) {
    let indices: Vec<_> = found.iter().map(|entry| entry.log_id.index).collect();
    assert_eq!(indices, (from..to).collect::<Vec<_>>());
    for found in found {
        assert_eq!(
            found.payload,
            EntryPayload::Normal(content(found.log_id.index))
        );
    }
}

pub(crate) fn open(path: &Path) -> Result<RedbLog<Types>, OpenError> {
    RedbLog::open(path, &identity(1))
}

/// If a snapshot's last entry conflicts with the log, all later log entries are invalid too.
#[test]
fn purging_up_to_conflicting_log_id_clears_whole_log() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("log.redb");
    block_on(async {
        let mut log = open(&path).unwrap();
        log.blocking_append((0..30).map(entry)).await.unwrap();
        let snapshot = log_id(2, 1, 20);
        log.purge(snapshot).await.unwrap();
        assert_eq!(
            log.get_log_state().await.unwrap().last_log_id,
            Some(snapshot)
        );
        assert_eq!(log.try_get_log_entries(..).await.unwrap(), []);
        log.blocking_append([blank_ent::<Types>(2, 1, 21)])
            .await
            .unwrap();
        drop(log);
        let mut log = open(&path).unwrap();
        let state = log.get_log_state().await.unwrap();
        assert_eq!(state.last_purged_log_id, Some(snapshot));
        assert_eq!(state.last_log_id, Some(log_id(2, 1, 21)));
    });
}

#[test]
fn log_state_survives_reopening() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("log.redb");
    block_on(async {
        let mut log = open(&path).unwrap();
        log.save_vote(&Vote::new(7, 3)).await.unwrap();
        log.blocking_append((0..100).map(entry)).await.unwrap();
        log.truncate_after(Some(log_id(1, 1, 89))).await.unwrap();
        log.purge(log_id(1, 1, 9)).await.unwrap();
        log.save_committed(Some(log_id(1, 1, 80))).await.unwrap();
        let reader = log.clone();
        assert!(matches!(open(&path), Err(OpenError::InUse)));
        drop(log);
        drop(reader);

        let mut log = open(&path).unwrap();
        assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new(7, 3)));
        let committed = log.read_committed().await.unwrap();
        assert_eq!(committed, Some(log_id(1, 1, 80)));
        let state = log.get_log_state().await.unwrap();
        assert_eq!(state.last_purged_log_id, Some(log_id(1, 1, 9)));
        assert_eq!(state.last_log_id, Some(log_id(1, 1, 89)));
        assert_entries(&log.try_get_log_entries(..).await.unwrap(), 10, 90);
        log.blocking_append((90..95).map(entry)).await.unwrap();
        assert_entries(&log.try_get_log_entries(85..).await.unwrap(), 85, 95);
    });
}

#[test]
fn log_rejects_wrong_node_or_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("log.redb");
    drop(open(&path).unwrap());
    let other = RedbLog::<Types>::open(&path, &identity(2));
    assert!(
        matches!(other, Err(OpenError::WrongNode { .. })),
        "{other:?}"
    );
    let cluster = PeerIdentity {
        cluster: 5,
        ..identity(1)
    };
    let other = RedbLog::<Types>::open(&path, &cluster);
    assert!(
        matches!(other, Err(OpenError::WrongCluster { want: 5, .. })),
        "{other:?}"
    );
    open(&path).unwrap();
}

#[test]
fn entries_are_readable_from_cache_and_disk() {
    block_on(async {
        let disk = FaultyDisk::default();
        let config = LogConfig::default();
        let mut log = RedbLog::<Types>::open_backend(disk, None, &identity(1), &config).unwrap();
        // Append more entries than the in-memory cache holds.
        let mut reader = log.get_log_reader().await;
        for from in (0..20_000).step_by(500) {
            log.blocking_append((from..from + 500).map(entry))
                .await
                .unwrap();
            let found = reader.try_get_log_entries(from..).await.unwrap();
            assert_entries(&found, from, from + 500);
        }
        assert_entries(&reader.try_get_log_entries(..).await.unwrap(), 0, 20_000);
        assert_entries(
            &reader.try_get_log_entries(9_000..17_000).await.unwrap(),
            9_000,
            17_000,
        );
        log.truncate_after(Some(log_id(1, 1, 299))).await.unwrap();
        assert_entries(&reader.try_get_log_entries(..).await.unwrap(), 0, 300);
        let state = log.get_log_state().await.unwrap();
        assert_eq!(state.last_log_id, Some(log_id(1, 1, 299)), "from the disk");
    });
}

#[test]
fn byte_limited_read_returns_at_least_one_entry() {
    block_on(async {
        let disk = FaultyDisk::default();
        let config = LogConfig { thread: false };
        let mut log = RedbLog::<Types>::open_backend(disk, None, &identity(1), &config).unwrap();
        let large = |index| Entry {
            log_id: log_id(1, 1, index),
            payload: EntryPayload::Normal(String::from_utf8(vec![b'x'; 600_000]).unwrap()),
        };
        log.blocking_append((0..60).map(large)).await.unwrap();
        for start in [0, 30, 59] {
            // The first two reads come from the disk, and the last from the cache.
            let found = log.limited_get_log_entries(start, 60).await.unwrap();
            assert_eq!(found.len(), 1);
            assert_eq!(found[0].log_id.index, start);
        }
        assert_eq!(log.try_get_log_entries(20..60).await.unwrap().len(), 40);
    });
}

#[test]
fn concurrent_appends_share_syncs() {
    block_on(async {
        let disk = FaultyDisk::default();
        let config = LogConfig::default();
        let log = RedbLog::<Types>::open_backend(disk.clone(), None, &identity(1), &config);
        let mut log = log.unwrap();
        let before = disk.syncs();
        let mut waiting = tokio::task::JoinSet::new();
        for index in 0..2_000 {
            // On a single-threaded runtime, tasks start in the order in which they are spawned.
            let mut log = log.clone();
            waiting.spawn(async move { log.blocking_append([entry(index)]).await });
        }
        while let Some(done) = waiting.join_next().await {
            done.unwrap().unwrap();
        }
        assert_entries(&log.try_get_log_entries(..).await.unwrap(), 0, 2_000);
        let syncs = disk.syncs() - before;
        println!("{syncs} syncs for 2,000 entries");
        // Without batching, each entry would take two syncs.
        assert!(syncs < 2_000, "{syncs} syncs");
        assert!(log.commit_p99().is_some());
    });
}

#[test]
fn all_entry_kinds_survive_reopening() {
    block_on(async {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log.redb");
        let text: String = (0..5_000_u32).filter_map(char::from_u32).collect();
        let mut log = open(&path).unwrap();
        let membership = openraft::testing::membership_ent::<Types>(1, 1, 1, vec![[1, 2].into()]);
        let normal = Entry {
            log_id: log_id(2, 2, 2),
            payload: EntryPayload::Normal(text),
        };
        let written = vec![blank_ent::<Types>(1, 1, 0), membership, normal];
        log.blocking_append(written.clone()).await.unwrap();
        drop(log);
        let found = open(&path).unwrap().try_get_log_entries(..).await.unwrap();
        assert_eq!(found, written);
    });
}

/// Returns the number of entries in a closed log file, including purged ones not yet removed.
fn stored(path: &Path) -> u64 {
    use redb::{ReadableDatabase, ReadableTableMetadata};

    let table = redb::TableDefinition::<u64, &[u8]>::new("log");
    let db = redb::Database::open(path).unwrap();
    db.begin_read()
        .unwrap()
        .open_table(table)
        .unwrap()
        .len()
        .unwrap()
}

/// Raft blocks during a purge, so removing 256 MiB in one transaction would stall it long enough to
/// cause an election.
#[test]
fn large_purge_is_incremental_and_survives_reopening() {
    block_on(async {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log.redb");
        let mut log = open(&path).unwrap();
        log.blocking_append((0..5_000).map(entry)).await.unwrap();
        log.purge(log_id(1, 1, 4_989)).await.unwrap();
        assert_entries(&log.try_get_log_entries(..).await.unwrap(), 4_990, 5_000);
        drop(log);
        assert_eq!(stored(&path), 5_000 - 1_024);

        let mut log = open(&path).unwrap();
        assert_entries(&log.try_get_log_entries(..).await.unwrap(), 4_990, 5_000);
        for index in 5_000..5_005 {
            log.blocking_append([entry(index)]).await.unwrap();
        }
        drop(log);
        assert_eq!(stored(&path), 15);
        let found = open(&path).unwrap().try_get_log_entries(..).await;
        assert_entries(&found.unwrap(), 4_990, 5_005);
    });
}

/// The archives cover the logs that have been purged, and those with a vote for node 1.
#[test]
fn new_stored_log_of_another_build_is_refused() {
    let is_single = cfg!(feature = "single-term-leader");
    let seal = |body: &[u8]| [&crc32c::crc32c(body).to_be_bytes(), body].concat();
    // Without the check, a vote for node 0 would be read as a vote for no node.
    let (vote, id): (&[u8], &[u8]) = match is_single {
        true => (&[5, 0, 0], &[0, 0, 0]),
        false => (&[5, 1, 0, 0], &[0, 0]),
    };
    let membership = [id, &[2, 1, 1, 1, 1, 1, 0]].concat();
    for has_vote in [true, false] {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log.redb");
        drop(open(&path).unwrap());
        let db = redb::Database::open(&path).unwrap();
        let write = db.begin_write().unwrap();
        if has_vote {
            let meta = write.open_table(redb::TableDefinition::<&str, &[u8]>::new("meta"));
            meta.unwrap().insert("vote", &*seal(vote)).unwrap();
        } else {
            let log = write.open_table(redb::TableDefinition::<u64, &[u8]>::new("log"));
            log.unwrap().insert(0, &*seal(&membership)).unwrap();
        }
        write.commit().unwrap();
        drop(db);
        assert_names_other_build(&open(&path).unwrap_err().to_string());
    }
}

/// With `single-term-leader`, 0.2.0 could store such a vote before a node's first election.
#[test]
fn stored_vote_for_no_node_is_no_vote() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("log.redb");
    drop(open(&path).unwrap());
    let db = redb::Database::open(&path).unwrap();
    let write = db.begin_write().unwrap();
    let sealed = [&crc32c::crc32c(&[0; 3]).to_be_bytes()[..], &[0; 3]].concat();
    let meta = write.open_table(redb::TableDefinition::<&str, &[u8]>::new("meta"));
    meta.unwrap().insert("vote", &*sealed).unwrap();
    write.commit().unwrap();
    drop(db);
    assert_eq!(block_on(open(&path).unwrap().read_vote()).unwrap(), None);
}
