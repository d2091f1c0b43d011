//! [`Machine`], which wraps `KvStore` as a simulated node's state machine and checks each entry
//! that it applies.

use std::path::{Path, PathBuf};
use std::{fs, io};

use aqueduct_kv::internal::Requests;
use aqueduct_kv::{Answer, Cmd, Expect, KvStore, Limits, StateMachine};
use aqueduct_raft::ReceiveSnapshot;
use aqueduct_raft::internal::{Adapter, LeaderId, LogId, StoredMembership, Transfer};
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{EntryOf, SnapshotMetaOf, SnapshotOf};
use openraft::{EntryPayload, RaftSnapshotBuilder};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::Mutation;
use super::invariants::Invariants;
use super::process::{SimRuntime, block_on};
use crate::kv::faulty_disk::FaultyDisk;
use crate::kv::identity;

openraft::declare_raft_types!(
    /// The store's openraft type configuration, with the simulated runtime.
    pub(crate) Types:
        D = Requests,
        R = Vec<Answer>,
        LeaderId = LeaderId,
        AsyncRuntime = SimRuntime
);

pub(crate) type File = Transfer<StateMachine>;
pub(crate) type Snapshot = SnapshotOf<Types, File>;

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

    /// Injects the compare-and-swap bug, if it is enabled.
    fn mutate(&self, entry: &mut EntryOf<Types>) {
        if let (Mutation::Swap, EntryPayload::Normal(requests)) =
            (self.mutation, &mut entry.payload)
        {
            for request in &mut requests.0 {
                if let Cmd::Cas { expect, .. } = &mut request.cmd {
                    *expect = Expect::Exists;
                }
            }
        }
    }

    fn adapter(&self) -> impl ReceiveSnapshot<Types, SnapshotData = File> + use<> {
        Adapter(self.store.clone())
    }

    pub(crate) fn begin_receiving_snapshot(&self) -> Option<File> {
        block_on(self.adapter().begin_receiving_snapshot()).ok()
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

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = File;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        block_on(block_on(self.adapter().get_snapshot_builder()).build_snapshot())
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = File;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        block_on(self.adapter().applied_state())
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        let entries = entries.map_ok(|(mut entry, responder)| {
            self.invariants.on_applied(self.node, &entry);
            self.mutate(&mut entry);
            (entry, responder)
        });
        block_on(self.adapter().apply(entries))
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        file: File,
    ) -> io::Result<()> {
        block_on(self.adapter().install_snapshot(meta, file))
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        block_on(self.adapter().get_current_snapshot())
    }
}
