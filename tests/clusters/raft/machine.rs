//! An in-memory state machine that collects the applied strings.

use std::io::{self, Cursor};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use aqueduct_raft::ReceiveSnapshot;
use aqueduct_raft::internal::{LogId, StoredMembership};
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::{EntryPayload, RaftSnapshotBuilder, SnapshotMeta};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use crate::raft::Types;

const MIB: usize = 1 << 20;

pub(crate) type Data = Cursor<Vec<u8>>;
pub(crate) type Snapshot = SnapshotOf<Types, Data>;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Applied {
    last: Option<LogId>,
    membership: StoredMembership,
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

fn padded(mut snapshot: Snapshot, mib: usize) -> Snapshot {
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

fn read(bytes: &[u8]) -> io::Result<Applied> {
    Ok(serde_json::from_slice(bytes)?)
}

fn snapshot_of(bytes: Vec<u8>) -> io::Result<Snapshot> {
    let applied = read(&bytes)?;
    let meta = SnapshotMeta {
        last_log_id: applied.last,
        last_membership: applied.membership,
    };
    let snapshot = Cursor::new(bytes);
    Ok(Snapshot { meta, snapshot })
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = Data;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let bytes = serde_json::to_vec(&*self.applied.lock().unwrap()).unwrap();
        *self.snapshot.lock().unwrap() = Some(bytes.clone());
        snapshot_of(bytes)
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Data;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let applied = self.applied.lock().unwrap();
        Ok((applied.last, applied.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let mut applied = self.applied.lock().unwrap();
            applied.last = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(string) => applied.strings.push(string),
                EntryPayload::Membership(membership) => {
                    applied.membership = StoredMembership::new(Some(entry.log_id), membership);
                }
            }
            if let Some(responder) = responder {
                responder.send(u64::try_from(applied.strings.len()).unwrap());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMetaOf<Types>,
        snapshot: Data,
    ) -> io::Result<()> {
        let checked = spawn_blocking(move || unpadded(&snapshot.into_inner()));
        let (bytes, mib) = checked.await.unwrap();
        self.padding_mib.store(mib, Ordering::Relaxed);
        *self.applied.lock().unwrap() = read(&bytes)?;
        *self.snapshot.lock().unwrap() = Some(bytes);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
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

impl ReceiveSnapshot<Types> for Machine {
    async fn begin_receiving_snapshot(&mut self) -> io::Result<Data> {
        Ok(Data::default())
    }
}
