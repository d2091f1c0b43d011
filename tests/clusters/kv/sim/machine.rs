//! [`Machine`], which wraps `KvStore` as a simulated node's state machine and checks each entry
//! that it applies.

use std::fs;
use std::path::{Path, PathBuf};

use aqueduct_kv::{Answer, Cmd, Expect, KvStore, KvTypes, Limits, Request, StateMachine};
use aqueduct_raft::internal::Transfer;
use openraft::storage::{RaftStateMachine, Snapshot};
use openraft::{
    BasicNode, Entry, EntryPayload, LogId, RaftSnapshotBuilder, SnapshotMeta, StorageError,
    StoredMembership,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::Mutation;
use super::invariants::Invariants;
use super::process::{SimRuntime, block_on};
use crate::kv::faulty_disk::FaultyDisk;
use crate::kv::identity;

openraft::declare_raft_types!(
    /// The store's openraft type configuration, with the simulated runtime.
    pub(crate) Types:
        D = Vec<Request>,
        R = Vec<Answer>,
        NodeId = u64,
        Node = BasicNode,
        SnapshotData = Transfer<StateMachine>,
        AsyncRuntime = SimRuntime
);

type Outcome<T> = Result<T, StorageError<u64>>;

/// A simulated node's state machine. Clones share the store.
#[derive(Clone, Debug)]
pub(crate) struct Machine {
    pub(crate) store: KvStore,
    node: u64,
    invariants: Invariants,
    mutation: Mutation,
}

impl Machine {
    /// Opens the store, with its state on `disk` and its snapshots in a directory.
    pub(crate) fn open(
        node: u64,
        disk: FaultyDisk,
        directory: &Path,
        invariants: &Invariants,
        mutation: Mutation,
    ) -> Self {
        let store =
            KvStore::open_backend(disk, directory, &identity(node), Limits::default()).unwrap();
        Machine {
            store,
            node,
            invariants: invariants.clone(),
            mutation,
        }
    }

    /// Converts an entry to the store's type, and injects the compare-and-swap bug if it is
    /// enabled.
    fn convert_entry(&self, entry: Entry<Types>) -> Entry<KvTypes> {
        let payload = match entry.payload {
            EntryPayload::Blank => EntryPayload::Blank,
            EntryPayload::Membership(membership) => EntryPayload::Membership(membership),
            EntryPayload::Normal(mut requests) => {
                for request in &mut requests {
                    if let (Mutation::Swap, Cmd::Cas { expect, .. }) =
                        (self.mutation, &mut request.cmd)
                    {
                        *expect = Expect::Exists;
                    }
                }
                EntryPayload::Normal(requests)
            }
        };
        let log_id = entry.log_id;
        Entry { log_id, payload }
    }
}

/// Copies a node's snapshot directory, as a crash at this moment would leave it.
pub(crate) fn copy_directory(from: &Path, to: PathBuf) -> PathBuf {
    fs::create_dir_all(&to).unwrap();
    for file in fs::read_dir(from).unwrap() {
        let file = file.unwrap();
        fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
    to
}

/// Reads a whole snapshot file.
pub(crate) fn content(mut file: Transfer<StateMachine>) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    block_on(file.read_to_end(&mut bytes)).ok()?;
    Some(bytes)
}

/// Appends received bytes to a snapshot file.
pub(crate) fn fill(file: &mut Transfer<StateMachine>, bytes: &[u8]) -> Option<()> {
    block_on(file.write_all(bytes)).ok()
}

/// Closes a received snapshot file, which verifies it and makes it durable.
pub(crate) fn close(file: &mut Transfer<StateMachine>) -> Option<()> {
    block_on(file.shutdown()).ok()
}

fn snapshot(from: Snapshot<KvTypes>) -> Snapshot<Types> {
    let Snapshot { meta, snapshot } = from;
    Snapshot { meta, snapshot }
}

impl RaftSnapshotBuilder<Types> for Machine {
    async fn build_snapshot(&mut self) -> Outcome<Snapshot<Types>> {
        block_on(self.store.build_snapshot()).map(snapshot)
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> Outcome<(Option<LogId<u64>>, StoredMembership<u64, BasicNode>)> {
        block_on(self.store.applied_state())
    }

    async fn apply<I>(&mut self, entries: I) -> Outcome<Vec<Vec<Answer>>>
    where
        I: IntoIterator<Item = Entry<Types>> + Send,
        I::IntoIter: Send,
    {
        let entries: Vec<_> = entries.into_iter().collect();
        for entry in &entries {
            self.invariants.on_applied(self.node, entry);
        }
        let entries = entries.into_iter().map(|entry| self.convert_entry(entry));
        let entries: Vec<_> = entries.collect();
        block_on(self.store.apply(entries))
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Outcome<Box<Transfer<StateMachine>>> {
        block_on(self.store.begin_receiving_snapshot())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<u64, BasicNode>,
        snapshot: Box<Transfer<StateMachine>>,
    ) -> Outcome<()> {
        block_on(self.store.install_snapshot(meta, snapshot))
    }

    async fn get_current_snapshot(&mut self) -> Outcome<Option<Snapshot<Types>>> {
        let current = block_on(self.store.get_current_snapshot())?;
        Ok(current.map(snapshot))
    }
}
