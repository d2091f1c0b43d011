//! The task that owns the storage. Appends are batched, and checkpoints run beside them.

mod join;

use std::future::ready;
use std::sync::Arc;

use aqueduct_raft::internal::Sampler;
use tokio::sync::mpsc;
use tokio::task::{JoinError, JoinSet};

use super::audit::take_checksum;
use super::config::NodeConfig;
use super::shared::{Job, Shared};
use crate::error::NodeError;
use crate::machine::StateMachine;
use crate::membership::Stamp;
use crate::replica::BACKLOG_BYTES;
use crate::storage::Storage;

type Checkpointed = Result<(u64, u64), NodeError>;

enum Work {
    Job(Job),
    Checkpointed(Result<Checkpointed, JoinError>),
    Append,
}

struct Disk<S: StateMachine> {
    shared: Arc<Shared<S>>,
    storage: Storage,
    /// Holds at most one task.
    checkpoint: JoinSet<Checkpointed>,
}

/// Returns how many bytes of committed writes to keep in memory for returning replicas.
pub(super) fn retained_bytes(config: &NodeConfig, storage: &Storage) -> u64 {
    let bytes = config.snapshot_after_bytes.max(storage.snapshot_bytes());
    bytes.min(BACKLOG_BYTES)
}

/// Runs until the node is closed or the disk fails, and then closes the files.
pub(super) async fn run<S: StateMachine>(
    shared: Arc<Shared<S>>,
    storage: Storage,
    jobs: mpsc::Receiver<Job>,
) -> Result<(), NodeError> {
    let checkpoint = JoinSet::new();
    let mut disk = Disk {
        shared,
        storage,
        checkpoint,
    };
    let result = disk.serve(jobs).await;
    let checkpointed = disk.checkpoint.join_next().await.map(joined).transpose();
    // The log's own error comes first, because it names the file.
    let closed = disk.storage.close().await;
    closed.and(result).and(checkpointed).map(drop)
}

fn joined(done: Result<Checkpointed, JoinError>) -> Checkpointed {
    done.map_err(|error| NodeError::Panicked(error.to_string()))?
}

impl<S: StateMachine> Disk<S> {
    async fn serve(&mut self, mut jobs: mpsc::Receiver<Job>) -> Result<(), NodeError> {
        while !self.shared.lock().is_closed {
            let lacks_mark = self.shared.with(|core| {
                (core.stamp, core.is_disk_busy) = (self.storage.stamp(), false);
                let mark = core.replica.mark();
                let is_stored = self.storage.has(mark);
                if is_stored {
                    core.replica.on_marked(mark);
                }
                !is_stored
            });
            let failure = self.storage.failure();
            let work = tokio::select! {
                biased;
                why = failure.wait() => return Err(std::io::Error::other(why).into()),
                Some(job) = jobs.recv() => Work::Job(job),
                Some(done) = self.checkpoint.join_next() => Work::Checkpointed(done),
                () = self.shared.wake_disk.notified() => Work::Append,
                () = ready(()), if lacks_mark => Work::Append,
            };
            self.shared.lock().is_disk_busy = true;
            match work {
                Work::Job(job) => self.run_job(job).await?,
                Work::Checkpointed(done) => self.on_checkpoint(done).await?,
                Work::Append => self.append().await?,
            }
            self.storage.steps().add();
        }
        self.store_mark().await?;
        // With a last checksum, the next start checks its whole replay.
        take_checksum(&self.shared, Sampler::finish).await?;
        self.save_checksum(true).await
    }

    async fn save_checksum(&mut self, is_last: bool) -> Result<(), NodeError> {
        let unsaved = (self.shared).with(|core| core.replica.audit_mut()?.unsaved(is_last));
        self.storage.save_checksum(unsaved).await
    }

    async fn append(&mut self) -> Result<(), NodeError> {
        let batch = self
            .shared
            .with(|core| Some((core.replica.poll_persist()?, core.replica.mark())));
        let Some((writes, mark)) = batch else {
            return self.store_mark().await;
        };
        self.storage.append(writes, mark).await?;
        self.shared.with(|core| {
            core.replica.on_persisted();
            core.replica.on_marked(mark);
        });
        let threshold = self.shared.config.snapshot_after_bytes;
        if self.checkpoint.is_empty() && self.storage.wants_checkpoint(threshold) {
            let core = self.shared.lock();
            if !core.has_panicked {
                let checkpoint = self.storage.checkpoint(core.replica.state().clone());
                self.checkpoint.spawn_blocking(checkpoint);
            }
        }
        Ok(())
    }

    async fn store_mark(&mut self) -> Result<(), NodeError> {
        let mark = self.shared.lock().replica.mark();
        if !self.storage.has(mark) {
            self.storage.append(Vec::new(), mark).await?;
            self.shared.with(|core| core.replica.on_marked(mark));
        }
        Ok(())
    }

    async fn on_checkpoint(
        &mut self,
        done: Result<Checkpointed, JoinError>,
    ) -> Result<(), NodeError> {
        let (index, bytes) = joined(done)?;
        self.storage.on_checkpoint(index, bytes).await?;
        self.update_retention();
        Ok(())
    }

    async fn finish_checkpoint(&mut self) -> Result<(), NodeError> {
        match self.checkpoint.join_next().await {
            Some(done) => self.on_checkpoint(done).await,
            None => Ok(()),
        }
    }

    fn update_retention(&self) {
        let bytes = retained_bytes(&self.shared.config, &self.storage);
        self.shared.lock().replica.retain(bytes);
    }

    async fn run_job(&mut self, job: Job) -> Result<(), NodeError> {
        match job {
            Job::Claim(stamp, done) => {
                self.claim(stamp).await?;
                self.shared.lock().stamp = stamp;
                let _ = done.send(());
            }
            Job::Join(stamp, offer, done) => {
                // An earlier link may have ended in the middle of a snapshot.
                self.storage.discard_incoming().await?;
                let _ = done.send(self.join(stamp, &offer).await?);
            }
            Job::Audit(done) => {
                self.save_checksum(false).await?;
                let _ = done.send(());
            }
            Job::Chunk { bytes, is_first } => self.storage.receive(bytes, is_first).await?,
            Job::Discard => self.storage.discard_incoming().await?,
            Job::Install(stamp, done) => {
                let installed = self.install(stamp).await;
                let discarded = self.storage.discard_incoming().await;
                let _ = done.send(installed?);
                discarded?;
            }
        }
        Ok(())
    }

    async fn claim(&mut self, stamp: Stamp) -> Result<(), NodeError> {
        if stamp.chain == self.storage.stamp().chain {
            self.storage.restamp(stamp).await
        } else if self.storage.has_writes() {
            Err(NodeError::Unregistered)
        } else {
            self.finish_checkpoint().await?;
            let state = self.shared.with(|core| core.replica.state().clone());
            self.storage.create(stamp, state).await
        }
    }
}
