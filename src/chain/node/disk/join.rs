//! The only code that replaces a replica's data. It first checks which of the replica's writes the
//! source (the tail) lacks.

use aqueduct_raft::internal::{Audit, SET_ASIDE_MAX};

use super::Disk;
use crate::error::{FormatError, NodeError};
use crate::history::{Offer, Overlap};
use crate::machine::{State, StateMachine, Write};
use crate::membership::Stamp;
use crate::replica::{Mark, Plan};
use crate::snapshot::Encoded;
use crate::storage::{DIFFERED, OVERWRITTEN, UNVERIFIED, blocking};

impl<S: StateMachine> Disk<S> {
    /// Returns the index after which the joiner takes writes, or `None` if it needs a snapshot.
    pub(super) async fn join(
        &mut self,
        stamp: Stamp,
        source: &Offer,
    ) -> Result<Option<u64>, NodeError> {
        let plan = self.shared.lock().replica.plan(stamp.epoch, source);
        let overlap = match plan {
            Ok(Plan::Continue(index)) => return Ok(Some(index)),
            Ok(Plan::Join(overlap)) if stamp.chain == self.storage.stamp().chain => overlap,
            _ => return Ok(None),
        };
        self.check(overlap)?;
        if !matches!(overlap, Overlap::All | Overlap::Committed) {
            return Ok(None);
        }
        self.set_aside(overlap, self.uncommitted(), false).await?;
        let mark = (self.shared.lock().replica).mark_to_resume(stamp.epoch, source);
        self.storage.truncate(mark).await?;
        self.shared
            .with(|core| core.replica.resume(stamp.epoch, source));
        Ok(Some(mark.committed))
    }

    /// Installs the received snapshot. The inner error says why the snapshot is unusable.
    pub(super) async fn install(&mut self, stamp: Stamp) -> Result<Result<(), String>, NodeError> {
        let Some(file) = self.storage.received().await? else {
            return Ok(Err("it is empty".into()));
        };
        let reading =
            blocking(move || Ok((Encoded::check(&file).and_then(|mut it| it.head()), file)));
        let (head, file) = match reading.await? {
            (Ok(head), file) if head.chain == stamp.chain => (head.state, file),
            (Ok(_), _) => return Ok(Err("it is from another chain".into())),
            (Err(error), _) => return Ok(Err(error.to_string())),
        };
        self.finish_checkpoint().await?;
        let index = head.index();
        let overlap = {
            let replica = &self.shared.lock().replica;
            if replica.needs_snapshot(stamp.epoch, index) != Ok(true) {
                return Ok(Ok(()));
            }
            replica.overlap(&head)
        };
        self.check(overlap)?;
        let (committed, uncommitted) = self.uncommitted();
        let keeps_state = self.must_keep_state().await?;
        // Drop the old state before decoding the new one, so that only one is in memory.
        self.shared
            .with(|core| core.replica.install(0, State::default()));
        let decoding = blocking(move || {
            let snapshot = Encoded::check(&file).and_then(|mut it| it.decode::<S>());
            Ok((snapshot.map_err(undecodable)?.state, file))
        });
        let (state, file) = decoding.await?;
        self.set_aside(overlap, (committed, uncommitted), keeps_state)
            .await?;
        if self.storage.has_writes() {
            // Remove the uncommitted writes first. After a crash, they would otherwise be read as
            // the writes that follow the new snapshot.
            let epoch = None;
            self.storage.truncate(Mark { committed, epoch }).await?;
        }
        self.storage.install(stamp, index, file).await?;
        self.update_retention();
        self.shared.with(|core| {
            core.stamp = stamp;
            core.replica.install(stamp.epoch, state);
        });
        Ok(Ok(()))
    }

    /// Stops the node if it would lose committed writes, unless the operator has accepted that.
    fn check(&self, overlap: Overlap) -> Result<(), NodeError> {
        match overlap {
            Overlap::Conflict(conflict)
                if self.shared.config.accept_loss != Some(conflict.loss()) =>
            {
                Err(NodeError::Conflict(conflict))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the state may be the last right one, and there is room to keep it.
    async fn must_keep_state(&self) -> Result<bool, NodeError> {
        let has_differed = (self.shared.lock().replica.audit()).is_some_and(Audit::has_differed);
        if has_differed && self.storage.count_aside(DIFFERED).await? >= SET_ASIDE_MAX {
            tracing::warn!("states have differed, but too many are set aside to keep another");
            return Ok(false);
        }
        Ok(has_differed)
    }

    /// Saves the data that the source may lack in the `aside` directory. With `keeps_state`, that is all.
    async fn set_aside(
        &mut self,
        overlap: Overlap,
        (after, uncommitted): (u64, Vec<Write>),
        keeps_state: bool,
    ) -> Result<(), NodeError> {
        let mut copied = Vec::new();
        let path = match overlap {
            Overlap::All | Overlap::Committed if keeps_state => {
                self.storage.move_aside(DIFFERED).await?
            }
            Overlap::All => return Ok(()),
            Overlap::Committed => {
                copied.clone_from(&uncommitted);
                self.storage.copy_aside(after, uncommitted).await?
            }
            Overlap::Unknown => self.storage.move_aside(UNVERIFIED).await?,
            Overlap::Conflict(_) => self.storage.move_aside(OVERWRITTEN).await?,
        };
        tracing::warn!(path = %path.display(), "data that the chain may lack was set aside");
        let mut core = self.shared.lock();
        (core.set_aside, core.set_aside_writes) = (Some(path), copied);
        Ok(())
    }

    /// Returns the committed index, and the writes after it.
    fn uncommitted(&self) -> (u64, Vec<Write>) {
        let replica = &self.shared.lock().replica;
        let writes = replica.uncommitted().cloned().collect();
        (replica.committed(), writes)
    }
}

fn undecodable(error: FormatError) -> NodeError {
    NodeError::Incompatible(format!("cannot install the tail's snapshot: {error}"))
}
