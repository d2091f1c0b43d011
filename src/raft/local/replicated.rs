//! [`Adapter`]: turns a [`Replicated`] state into openraft's state machine, and keeps its snapshots.

use std::fs::File;
use std::io::{self, Seek};
use std::sync::{Arc, Mutex, PoisonError};

use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::{BasicNode, RaftSnapshotBuilder};

use crate::files::durable::DiskFailure;
use crate::files::snapshots::{SnapshotDir, TempFile, Transfer};
use crate::types::applied::Applied;
use crate::types::leader_mode::{LeaderId, LogId, StoredMembership};
use crate::types::{ReceiveSnapshot, StandardTypes};

/// The state of a service on Raft. Clones share it. An error or a panic stops Raft.
///
/// The methods for snapshots run on a blocking thread.
pub trait Replicated: Clone + Send + Sync + 'static {
    /// An entry of the log.
    type Entry: Send;
    /// The result of applying an entry.
    type Reply: Send;
    /// What a snapshot is written from.
    type Frozen: Send + 'static;
    /// The state that a snapshot contains.
    type Loaded: Send + 'static;

    /// Returns the position of the state.
    fn applied(&self) -> impl Future<Output = io::Result<Applied>> + Send;

    /// Applies entries, and returns a reply for each.
    fn apply(
        &self,
        entries: Vec<Self::Entry>,
    ) -> impl Future<Output = io::Result<Vec<Self::Reply>>> + Send;

    /// Begins a snapshot. No entry is applied meanwhile.
    fn freeze(&self) -> io::Result<Self::Frozen>;

    /// Writes a snapshot while entries are applied, and returns its position.
    fn write_snapshot(&self, frozen: Self::Frozen, to: &File) -> io::Result<Applied>;

    /// Reads only the position of a snapshot.
    fn snapshot_position(&self, from: &File) -> io::Result<Applied>;

    /// Keeps whatever a received snapshot must not destroy. After an error, that snapshot is refused.
    fn set_aside(&self) -> io::Result<()> {
        Ok(())
    }

    /// Verifies and decodes a snapshot, and returns the index of its last entry too.
    fn read_snapshot(&self, from: &File) -> io::Result<(u64, Self::Loaded)>;

    /// Replaces the state with that of the current snapshot.
    fn install(&self, loaded: Self::Loaded) -> io::Result<()>;

    /// Returns the directory of the snapshots.
    fn files(&self) -> &Arc<SnapshotDir>;

    /// Returns the size of the state in bytes, or an estimate.
    fn state_bytes(&self) -> u64;

    /// Returns the handle through which its files report that they have failed.
    fn disk_failure(&self) -> DiskFailure;
}

/// openraft's state machine for a [`Replicated`] state.
#[derive(Clone, Debug)]
pub struct Adapter<R>(pub R);

/// Builds one snapshot.
#[derive(Debug)]
pub struct Builder<R: Replicated> {
    adapter: Adapter<R>,
    /// The mutex only makes it `Sync`.
    frozen: Mutex<Option<io::Result<R::Frozen>>>,
}

type Snapshot<R> = openraft::Snapshot<
    crate::types::leader_mode::CommittedLeaderId,
    crate::types::leader_mode::Membership,
    Transfer<<R as Replicated>::Loaded>,
>;

impl<R: Replicated> Adapter<R> {
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let adapter = self.clone();
        run_blocking(|| work(adapter)).await
    }

    fn build(&self, frozen: R::Frozen) -> io::Result<Snapshot<R>> {
        let files = self.0.files();
        let unfinished = files.begin()?;
        let applied = self.0.write_snapshot(frozen, &unfinished.file)?;
        files.publish(&unfinished, applied.index())?;
        self.to_send(files.duplicate(&unfinished)?, applied)
    }

    /// Returns the current snapshot. One that is lost or corrupt is built again.
    fn current(&self) -> io::Result<Option<Snapshot<R>>> {
        let files = self.0.files();
        match files.current()? {
            None if !files.has_published() => return Ok(None),
            Some(file) if !files.is_corrupt() => {
                if let Ok(applied) = self.0.snapshot_position(&file) {
                    return self.to_send(file, applied).map(Some);
                }
            }
            _ => {}
        }
        self.build(self.0.freeze()?).map(Some)
    }

    fn to_send(&self, file: File, applied: Applied) -> io::Result<Snapshot<R>> {
        Ok(openraft::Snapshot {
            meta: applied.into_meta(),
            snapshot: Transfer::to_send(file, Arc::clone(self.0.files()))?,
        })
    }

    async fn to_receive(&self) -> io::Result<Transfer<R::Loaded>> {
        self.blocking(|Adapter(state)| {
            Transfer::to_receive(Arc::clone(state.files()), move |mut received: TempFile| {
                state.set_aside()?;
                received.file.rewind()?;
                let (index, loaded) = state.read_snapshot(&received.file)?;
                state.files().publish(&received, index).map(|()| loaded)
            })
        })
        .await
    }
}

/// Runs the code of a state machine on a blocking thread.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let failed = |it| io::Error::other(format!("the state machine's code did not return: {it}"));
    tokio::task::spawn_blocking(work).await.map_err(failed)?
}

impl<C, R> RaftStateMachine<C> for Adapter<R>
where
    C: StandardTypes<NodeId = u64, Node = BasicNode, LeaderId = LeaderId>,
    R: Replicated<Entry = C::Entry, Reply = C::R>,
{
    type SnapshotData = Transfer<R::Loaded>;
    type SnapshotBuilder = Builder<R>;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let applied = self.0.applied().await?;
        Ok((applied.last, applied.members))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<C>>> + Unpin + Send,
    {
        let (entries, responders): (Vec<_>, Vec<_>) = entries.try_collect().await?;
        for (responder, reply) in responders.into_iter().zip(self.0.apply(entries).await?) {
            if let Some(responder) = responder {
                responder.send(reply);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder<R> {
        Builder {
            frozen: Mutex::new(Some(self.blocking(|it| it.0.freeze()).await)),
            adapter: self.clone(),
        }
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMetaOf<C>,
        mut snapshot: Transfer<R::Loaded>,
    ) -> io::Result<()> {
        if !snapshot.is_incoming() {
            // The file may belong to another node, so copy it into this one's directory first.
            let mut copy = self.to_receive().await?;
            tokio::io::copy(&mut snapshot, &mut copy).await?;
            snapshot = copy;
        }
        let loaded = snapshot.into_state().await?;
        self.blocking(|it| it.0.install(loaded)).await
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> io::Result<Option<SnapshotOf<C, Self::SnapshotData>>> {
        self.blocking(|it| it.current()).await
    }
}

impl<C, R> ReceiveSnapshot<C> for Adapter<R>
where
    C: StandardTypes<NodeId = u64, Node = BasicNode, LeaderId = LeaderId>,
    R: Replicated<Entry = C::Entry, Reply = C::R>,
{
    async fn begin_receiving_snapshot(&mut self) -> io::Result<Transfer<R::Loaded>> {
        self.to_receive().await
    }
}

impl<C, R> RaftSnapshotBuilder<C> for Builder<R>
where
    C: StandardTypes<NodeId = u64, Node = BasicNode, LeaderId = LeaderId>,
    R: Replicated,
{
    type SnapshotData = Transfer<R::Loaded>;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<C, Self::SnapshotData>> {
        let frozen = self
            .frozen
            .get_mut()
            .unwrap_or_else(PoisonError::into_inner);
        let frozen = frozen.take().expect("a builder is used once")?;
        self.adapter.blocking(|it| it.build(frozen)).await
    }
}
