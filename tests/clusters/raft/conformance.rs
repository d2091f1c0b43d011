//! Runs openraft's storage suite on the log store.

use aqueduct_raft::{LogConfig, RedbLog};
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use tempfile::TempDir;

use crate::raft::faulty_disk::FaultyDisk;
use crate::raft::machine::Machine;
use crate::raft::store::open;
use crate::raft::{Types, identity};

struct OnDisk;

impl StoreBuilder<Types, RedbLog<Types>, Machine, TempDir> for OnDisk {
    async fn build(&self) -> Result<(TempDir, RedbLog<Types>, Machine), StorageError<Types>> {
        let directory = tempfile::tempdir().unwrap();
        let log = open(&directory.path().join("log.redb")).unwrap();
        Ok((directory, log, Machine::default()))
    }
}

struct InMemory(LogConfig);

impl StoreBuilder<Types, RedbLog<Types>, Machine> for InMemory {
    async fn build(&self) -> Result<((), RedbLog<Types>, Machine), StorageError<Types>> {
        let log = RedbLog::open_backend(FaultyDisk::default(), None, &identity(1), &self.0);
        Ok(((), log.unwrap(), Machine::default()))
    }
}

#[test]
fn r1_openraft_storage_suite_passes_on_file_and_custom_backend() {
    let _shared = crate::solo::share_machine();
    // The suite mostly sleeps, so all configurations run at once.
    std::thread::scope(|scope| {
        scope.spawn(|| crate::block_on_unguarded(Suite::test_all(OnDisk)).unwrap());
        for thread in [true, false] {
            scope.spawn(move || {
                crate::block_on_unguarded(Suite::test_all(InMemory(LogConfig { thread }))).unwrap()
            });
        }
    });
}
