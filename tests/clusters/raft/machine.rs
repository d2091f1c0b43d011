//! An in-memory state machine that collects the applied strings.

use std::io::Cursor;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use openraft::storage::{RaftStateMachine, Snapshot};
use openraft::{
    BasicNode, Entry, EntryPayload, LogId, OptionalSend, RaftSnapshotBuilder, SnapshotMeta,
    StorageError, StorageIOError, StoredMembership,
};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use crate::raft::Types;

const MIB: usize = 1 << 20;

type Outcome<T> = Result<T, StorageError<u64>>;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Applied {
    last: Option<LogId<u64>>,
    membership: StoredMembership<u64, BasicNode>,
    strings: Vec<String>,
}

/// A handle to a state machine. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Machine {
    applied: Arc<Mutex<Applied>>,
    snapshot: Arc<Mutex<Option<Vec<u8>>>>,
    /// The size of a snapshot's padding in MiB. Padding makes a snapshot large without a large log.
    /// On a sender, this is how much to add. On a receiver, it is how much arrived intact.
    pub(crate) padding_mib: Arc<AtomicUsize>,
}

impl Machine {
    pub(crate) fn strings(&self) -> Vec<String> {
        self.applied.lock().unwrap().strings.clone()
    }

    pub(crate) fn holds(&self, strings: &[String]) -> bool {
        self.applied.lock().unwrap().strings == strings
    }
}

/// Returns the padding block with this number. It starts with a zero byte, which marks the end of
/// the JSON state.
fn padding(number: usize) -> Vec<u8> {
    u64::try_from(number).unwrap().to_be_bytes().repeat(MIB / 8)
}

fn padded(mut snapshot: Snapshot<Types>, mib: usize) -> Snapshot<Types> {
    let bytes = snapshot.snapshot.get_mut();
    bytes.reserve_exact(mib * MIB);
    (0..mib).for_each(|number| bytes.extend(padding(number)));
    snapshot
}

/// Returns the state, and the number of intact 1 MiB padding blocks after it.
fn unpadded(bytes: &[u8]) -> (Vec<u8>, usize) {
    let end = bytes.iter().position(|byte| *byte == 0);
    let (state, rest) = bytes.split_at(end.unwrap_or(bytes.len()));
    let blocks = rest.chunks(MIB).enumerate();
    let right = blocks.filter(|(number, block)| *block == padding(*number));
    (state.to_vec(), right.count())
}

fn read(bytes: &[u8]) -> Outcome<Applied> {
    serde_json::from_slice(bytes)
        .map_err(|error| StorageIOError::read_snapshot(None, &error).into())
}

fn snapshot_of(bytes: Vec<u8>) -> Outcome<Snapshot<Types>> {
    let applied = read(&bytes)?;
    let meta = SnapshotMeta {
        last_log_id: applied.last,
        last_membership: applied.membership,
        snapshot_id: format!("{:?}", applied.last.map(|id| id.index)),
    };
    let snapshot = Box::new(Cursor::new(bytes));
    Ok(Snapshot { meta, snapshot })
}

impl RaftSnapshotBuilder<Types> for Machine {
    async fn build_snapshot(&mut self) -> Outcome<Snapshot<Types>> {
        let bytes = serde_json::to_vec(&*self.applied.lock().unwrap()).unwrap();
        *self.snapshot.lock().unwrap() = Some(bytes.clone());
        snapshot_of(bytes)
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> Outcome<(Option<LogId<u64>>, StoredMembership<u64, BasicNode>)> {
        let applied = self.applied.lock().unwrap();
        Ok((applied.last, applied.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Outcome<Vec<u64>>
    where
        I: IntoIterator<Item = Entry<Types>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut applied = self.applied.lock().unwrap();
        let mut responses = Vec::new();
        for entry in entries {
            applied.last = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(string) => applied.strings.push(string),
                EntryPayload::Membership(membership) => {
                    applied.membership = StoredMembership::new(Some(entry.log_id), membership);
                }
            }
            responses.push(u64::try_from(applied.strings.len()).unwrap());
        }
        Ok(responses)
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Outcome<Box<Cursor<Vec<u8>>>> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMeta<u64, BasicNode>,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Outcome<()> {
        let checked = spawn_blocking(move || unpadded(&snapshot.into_inner()));
        let (bytes, mib) = checked.await.unwrap();
        self.padding_mib.store(mib, Ordering::Relaxed);
        *self.applied.lock().unwrap() = read(&bytes)?;
        *self.snapshot.lock().unwrap() = Some(bytes);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Outcome<Option<Snapshot<Types>>> {
        let snapshot = self.snapshot.lock().unwrap().clone();
        let Some(snapshot) = snapshot.map(snapshot_of).transpose()? else {
            return Ok(None);
        };
        let mib = self.padding_mib.load(Ordering::Relaxed);
        // Do not block the runtime's only thread, which all nodes share.
        let padded = spawn_blocking(move || padded(snapshot, mib));
        Ok(Some(padded.await.unwrap()))
    }
}
