//! Disk faults (R14): the log never loses acknowledged data, and always detects corruption.

use aqueduct_raft::internal::log_id;
use aqueduct_raft::{CorruptionLocation, LogConfig, OpenError, RedbLog};
use aqueduct_testkit::random::Random;
use aqueduct_testkit::tier;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::{RaftLogReader, Vote};

use crate::raft::faulty_disk::{Faults, FaultyDisk};
use crate::raft::store::{assert_entries, content, entry};
use crate::raft::{Types, block_on, identity};

fn open(disk: &FaultyDisk) -> Result<RedbLog<Types>, OpenError> {
    let config = LogConfig { thread: false };
    RedbLog::open_backend(disk.clone(), Some(disk.clone()), &identity(1), &config)
}

/// The expected contents of a log.
#[derive(Clone, Copy, Debug, Default)]
struct Model {
    term: u64,
    purged: u64,
    next: u64,
}

impl Model {
    /// Applies a random operation to the model and the log, and waits for its acknowledgement.
    async fn step(&mut self, log: &mut RedbLog<Types>, random: &mut Random) {
        match random.below(8) {
            0 => {
                self.term += 1;
                log.save_vote(&Vote::new(self.term, 1)).await.unwrap();
            }
            1 if self.next > self.purged + 5 => {
                self.next -= 3;
                log.truncate_after(self.next.checked_sub(1).map(|it| log_id(1, 1, it)))
                    .await
                    .unwrap();
            }
            2 if self.next > self.purged + 20 => {
                self.purged += 10;
                log.purge(log_id(1, 1, self.purged - 1)).await.unwrap();
            }
            _ => {
                let count = 1 + u64::try_from(random.below(12)).unwrap();
                let entries = (self.next..self.next + count).map(entry);
                log.blocking_append(entries).await.unwrap();
                self.next += count;
            }
        }
    }

    /// Asserts that the log matches the model. A purge may be lost, because it is not durable.
    async fn assert_matches(self, log: &mut RedbLog<Types>) {
        let vote = log.read_vote().await.unwrap();
        assert_eq!(vote.map_or(0, |it| it.leader_id.term), self.term);
        let state = log.get_log_state().await.unwrap();
        let first = state.last_purged_log_id.map_or(0, |id| id.index + 1);
        assert!(first <= self.purged, "{first} to {self:?}");
        assert_eq!(state.last_log_id.map_or(0, |id| id.index + 1), self.next);
        let found = log.try_get_log_entries(..).await.unwrap();
        assert_entries(&found, first, self.next);
    }
}

#[test]
fn r14_torn_writes_lose_no_acknowledged_data() {
    for seed in 0..tier(15, 60) {
        println!("seed {seed}");
        block_on(async {
            let mut random = Random::new(seed);
            let (mut disk, mut model) = (FaultyDisk::default(), Model::default());
            for _ in 0..4 {
                let mut log = open(&disk).unwrap();
                for _ in 0..random.below(30) {
                    model.step(&mut log, &mut random).await;
                }
                // Power fails either just before or just after the next write.
                let mut next_model = model;
                let before = disk.crashed(&mut random);
                next_model.step(&mut log, &mut random).await;
                let fails_before_write = random.happens(0.5);
                let after = disk.crashed(&mut random);
                (disk, model) = if fails_before_write {
                    (before, model)
                } else {
                    (after, next_model)
                };
                drop(log);
                model.purged = reopened(&disk, model).await;
            }
        });
    }
}

/// Reopens the log, checks it against the model, and returns the number of purged entries.
async fn reopened(disk: &FaultyDisk, model: Model) -> u64 {
    let mut log = open(disk).unwrap();
    model.assert_matches(&mut log).await;
    let state = log.get_log_state().await.unwrap();
    state.last_purged_log_id.map_or(0, |id| id.index + 1)
}

#[test]
fn r14_acknowledged_vote_survives_immediate_crash() {
    for seed in 0..50 {
        println!("seed {seed}");
        block_on(async {
            let mut random = Random::new(seed);
            let disk = FaultyDisk::default();
            let mut log = open(&disk).unwrap();
            log.blocking_append((0..5).map(entry)).await.unwrap();
            for term in 1..5 {
                log.save_vote(&Vote::new(term, seed)).await.unwrap();
                let crashed = disk.crashed(&mut random);
                let vote = open(&crashed).unwrap().read_vote().await.unwrap();
                assert_eq!(vote, Some(Vote::new(term, seed)));
            }
        });
    }
}

/// Returns two disks with the same log: one after a clean close, and one after a crash.
fn disks_with_a_log() -> [FaultyDisk; 2] {
    block_on(async {
        let closed = FaultyDisk::default();
        let mut log = open(&closed).unwrap();
        log.save_vote(&Vote::new(3, 1)).await.unwrap();
        log.blocking_append((0..200).map(entry)).await.unwrap();
        log.save_committed(Some(log_id(1, 1, 199))).await.unwrap();
        log.blocking_append((200..210).map(entry)).await.unwrap();
        let crashed = FaultyDisk::holding(closed.bytes());
        drop(log);
        [closed, crashed]
    })
}

fn flipped(disk: &FaultyDisk, at: usize, bit: usize) -> FaultyDisk {
    let mut bytes = disk.bytes();
    bytes[at] ^= 1 << bit;
    FaultyDisk::holding(bytes)
}

#[test]
fn r14_opening_corrupt_log_reports_location_of_corruption() {
    let [closed, crashed] = disks_with_a_log();
    for index in [0, 7, 150, 199, 209] {
        for disk in [&closed, &crashed] {
            let bytes = disk.bytes();
            let wanted = content(index);
            let offsets: Vec<_> = (0..bytes.len() - wanted.len())
                .filter(|at| bytes[*at..].starts_with(wanted.as_bytes()))
                .collect();
            assert!(!offsets.is_empty(), "entry {index} is on the disk");
            // Corrupt every copy of the entry, including those left by older commits.
            let mut bytes = bytes;
            for at in offsets {
                bytes[at + 9] ^= 0x10;
            }
            let error = open(&FaultyDisk::holding(bytes)).expect_err("the log is corrupt");
            println!("{error}");
            let OpenError::Corrupt { at, .. } = error else {
                panic!("{error:?}");
            };
            // A file that needs crash recovery cannot be scanned to find the entry.
            let expected = [CorruptionLocation::Entry(index), CorruptionLocation::File];
            assert!(expected.contains(&at), "{at:?}");
            if std::ptr::eq(disk, &closed) {
                assert_eq!(at, CorruptionLocation::Entry(index));
            }
        }
    }
}

#[test]
fn r14_bit_flips_never_return_wrong_data() {
    let disks = disks_with_a_log();
    let mut random = Random::new(14);
    let (mut refused, mut harmless) = (0, 0);
    for _ in 0..400 {
        let disk = &disks[random.below(2)];
        let bytes = disk.bytes();
        let corrupted = flipped(disk, random.below(bytes.len()), random.below(8));
        block_on(async {
            match open(&corrupted) {
                Err(_) => refused += 1,
                Ok(mut log) => {
                    harmless += 1;
                    assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new(3, 1)));
                    let committed = log.read_committed().await.unwrap();
                    assert_eq!(committed, Some(log_id(1, 1, 199)));
                    assert_entries(&log.try_get_log_entries(..).await.unwrap(), 0, 210);
                }
            }
        });
    }
    println!("{refused} refused, {harmless} without effect: free pages");
    assert!(refused > 20, "many bit flips must hit live data");
}

#[test]
fn r14_fsync_error_fails_log_permanently() {
    block_on(async {
        let disk = FaultyDisk::default();
        let mut log = open(&disk).unwrap();
        log.save_vote(&Vote::new(1, 1)).await.unwrap();
        log.blocking_append((0..10).map(entry)).await.unwrap();
        disk.set_faults(Faults {
            syncs_fail: true,
            ..Faults::default()
        });
        log.blocking_append([entry(10)]).await.unwrap_err();
        // A successful sync would not help, because the effect of the failed one is unknown.
        disk.set_faults(Faults::default());
        let syncs = disk.syncs();
        assert_stopped(&mut log).await;
        assert_eq!(disk.syncs(), syncs, "it was not tried again");
        drop(log);

        let mut log = open(&disk.crashed(&mut Random::new(1))).unwrap();
        assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new(1, 1)));
        let found = log.try_get_log_entries(..10).await.unwrap();
        assert_entries(&found, 0, 10);
    });
}

/// Asserts that every operation fails, and that the log reports its failure.
async fn assert_stopped(log: &mut RedbLog<Types>) {
    let errors: [std::io::Result<()>; 8] = [
        log.blocking_append([entry(10)])
            .await
            .map_err(std::io::Error::other),
        log.save_vote(&Vote::new(9, 1)).await,
        log.truncate_after(Some(log_id(1, 1, 4))).await,
        log.purge(log_id(1, 1, 5)).await,
        log.save_committed(None).await,
        log.read_vote().await.map(drop),
        log.get_log_state().await.map(drop),
        log.try_get_log_entries(..).await.map(drop),
    ];
    for error in errors {
        error.expect_err("the log has failed");
    }
    assert!(log.failure().is_some());
}

#[test]
fn r14_full_disk_fails_log_without_data_loss() {
    block_on(async {
        let disk = FaultyDisk::default();
        let mut log = open(&disk).unwrap();
        log.blocking_append((0..10).map(entry)).await.unwrap();
        let capacity = Some(disk.bytes().len() + 300_000);
        disk.set_faults(Faults {
            capacity,
            ..Faults::default()
        });
        let mut next = 10;
        let error = loop {
            let entries = (next..next + 500).map(entry);
            match log.blocking_append(entries).await {
                Ok(()) => next += 500,
                Err(error) => break error,
            }
        };
        println!("full after {next} entries: {error}");
        assert_stopped(&mut log).await;
        drop(log);

        let mut log = open(&disk.crashed(&mut Random::new(2))).unwrap();
        let found = log.try_get_log_entries(..).await.unwrap();
        assert_entries(&found, 0, next);
        log.blocking_append([entry(next)]).await.unwrap();
    });
}

/// A disk that reports a sync without performing it can lose acknowledged data. The log must then
/// open in an older consistent state, or fail to open.
#[test]
fn r14_log_opens_consistent_or_fails_if_disk_ignores_fsync() {
    let (mut older, mut refused) = (0, 0);
    for seed in 0..60 {
        println!("seed {seed}");
        block_on(async {
            let mut random = Random::new(seed);
            let disk = FaultyDisk::default();
            let mut log = open(&disk).unwrap();
            log.blocking_append((0..50).map(entry)).await.unwrap();
            disk.set_faults(Faults {
                syncs_are_lost: true,
                ..Faults::default()
            });
            for index in 50..60 {
                log.blocking_append([entry(index)]).await.unwrap();
            }
            match open(&disk.crashed(&mut random)) {
                Err(error) => {
                    assert!(matches!(error, OpenError::Corrupt { .. }), "{error:?}");
                    refused += 1;
                }
                Ok(mut log) => {
                    let found = log.try_get_log_entries(..).await.unwrap();
                    let count = u64::try_from(found.len()).unwrap();
                    assert!((50..=60).contains(&count), "{count} entries");
                    assert_entries(&found, 0, count);
                    older += 1;
                }
            }
        });
    }
    println!("{older} older, {refused} refused");
}

/// The entries exceed both caches of the log, so some are read from the file.
#[test]
fn r14_damage_to_an_open_log_stops_it_and_names_the_file() {
    use std::io::{Seek, SeekFrom, Write};
    block_on(async {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log.redb");
        let mut log = RedbLog::<Types>::open(&path, &identity(1)).unwrap();
        for mut entry in (0..56).map(entry) {
            entry.payload = openraft::EntryPayload::Normal("x".repeat(1_000_000));
            log.blocking_append([entry]).await.unwrap();
        }
        let bytes = std::fs::read(&path).unwrap();
        let mut file = std::fs::File::options().write(true).open(&path).unwrap();
        for at in (0..bytes.len())
            .step_by(500_000)
            .filter(|at| bytes[*at] == b'x')
        {
            file.seek(SeekFrom::Start(at as u64)).unwrap();
            file.write_all(b"y").unwrap();
        }
        let error = log
            .try_get_log_entries(..)
            .await
            .map(drop)
            .unwrap_err()
            .to_string();
        assert!(error.contains("log.redb is damaged in entry"), "{error}");
        assert_stopped(&mut log).await;
    });
}
