//! Runs openraft's storage suite on the persistent state machine.

use aqueduct_kv::{KvStore, KvTypes};
use aqueduct_raft::RedbLog;
use openraft::StorageError;
use openraft::testing::{StoreBuilder, Suite};
use tempfile::TempDir;

use crate::kv::identity;
use crate::kv::store::open;

struct TempStoreBuilder;

impl StoreBuilder<KvTypes, RedbLog<KvTypes>, KvStore, TempDir> for TempStoreBuilder {
    async fn build(&self) -> Result<(TempDir, RedbLog<KvTypes>, KvStore), StorageError<u64>> {
        let directory = tempfile::tempdir().unwrap();
        let log = RedbLog::open(directory.path().join("log.redb"), &identity(1)).unwrap();
        let store = open(directory.path()).unwrap();
        Ok((directory, log, store))
    }
}

#[test]
fn r1_openrafts_storage_suite_passes() {
    let _shared = crate::solo::share_machine();
    Suite::test_all(TempStoreBuilder).unwrap();
}
