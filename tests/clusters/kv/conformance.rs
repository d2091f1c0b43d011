//! Runs openraft's storage suite on the persistent state machine.

use aqueduct_kv::KvStore;
use aqueduct_kv::internal::KvTypes;
use aqueduct_raft::RedbLog;
use aqueduct_raft::internal::Adapter;
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use tempfile::TempDir;

use crate::kv::identity;
use crate::kv::store::open;

struct TempStoreBuilder;

impl StoreBuilder<KvTypes, RedbLog<KvTypes>, Adapter<KvStore>, TempDir> for TempStoreBuilder {
    async fn build(
        &self,
    ) -> Result<(TempDir, RedbLog<KvTypes>, Adapter<KvStore>), StorageError<KvTypes>> {
        let directory = tempfile::tempdir().unwrap();
        let log = RedbLog::open(directory.path().join("log.redb"), &identity(1)).unwrap();
        let store = open(directory.path()).unwrap();
        Ok((directory, log, Adapter(store)))
    }
}

#[test]
fn r1_openrafts_storage_suite_passes() {
    let _shared = crate::solo::share_machine();
    crate::block_on_unguarded(Suite::test_all(TempStoreBuilder)).unwrap();
}
