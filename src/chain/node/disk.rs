//! The task that owns the storage. Appends are batched, and checkpoints run beside them.

use std::io;
use std::sync::Arc;

use tokio::sync::mpsc;
use tokio::task::{JoinError, JoinSet};

use super::shared::{Job, Shared};
use crate::error::NodeError;
use crate::machine::StateMachine;
use crate::membership::Stamp;
use crate::snapshot::Snapshot;
use crate::storage::Storage;

type Checkpointed = Result<(u64, u64), NodeError>;

struct Disk<S: StateMachine> {
    shared: Arc<Shared<S>>,
    storage: Storage,
    /// Holds at most one task.
    checkpoint: JoinSet<Checkpointed>,
}

/// Runs until the node is closed or the disk fails, and then closes the files.
pub(super) async fn run<S: StateMachine>(
    shared: Arc<Shared<S>>,
    storage: Storage,
    jobs: mpsc::Receiver<Job<S>>,
) -> Result<(), NodeError> {
    let checkpoint = JoinSet::new();
    let mut disk = Disk {
        shared,
        storage,
        checkpoint,
    };
    let result = disk.serve(jobs).await;
    disk.checkpoint.join_next().await;
    disk.storage.close().await;
    result
}

impl<S: StateMachine> Disk<S> {
    async fn serve(&mut self, mut jobs: mpsc::Receiver<Job<S>>) -> Result<(), NodeError> {
        while !self.shared.lock().is_closed {
            tokio::select! {
                biased;
                Some(job) = jobs.recv() => self.run_job(job).await?,
                Some(done) = self.checkpoint.join_next() => self.on_checkpoint(done).await?,
                () = self.shared.wake_disk.notified() => self.append().await?,
            }
        }
        Ok(())
    }

    async fn append(&mut self) -> Result<(), NodeError> {
        let Some(writes) = self.shared.with(|core| core.replica.poll_persist()) else {
            return Ok(());
        };
        self.storage.append(writes).await?;
        self.shared.with(|core| core.replica.on_persisted());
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

    async fn on_checkpoint(
        &mut self,
        done: Result<Checkpointed, JoinError>,
    ) -> Result<(), NodeError> {
        let (index, bytes) = done.map_err(|error| NodeError::Panicked(error.to_string()))??;
        self.storage.on_checkpoint(index, bytes).await
    }

    async fn run_job(&mut self, job: Job<S>) -> Result<(), NodeError> {
        if let Some(done) = self.checkpoint.join_next().await {
            self.on_checkpoint(done).await?;
        }
        let done = match job {
            Job::Claim(stamp, done) => {
                self.claim(stamp).await?;
                done
            }
            Job::Install(stamp, state, bytes, done) => {
                let index = state.index();
                let is_needed = self
                    .shared
                    .lock()
                    .replica
                    .needs_snapshot(stamp.epoch, index);
                if is_needed == Ok(true) {
                    self.storage.install(stamp, index, bytes).await?;
                    self.shared
                        .with(|core| core.replica.install(stamp.epoch, state));
                }
                done
            }
        };
        self.shared.lock().stamp = self.storage.stamp();
        let _ = done.send(());
        Ok(())
    }

    async fn claim(&mut self, stamp: Stamp) -> Result<(), NodeError> {
        if stamp.chain == self.storage.stamp().chain {
            return self.storage.restamp(stamp).await;
        }
        // Only a replica without any write changes its chain.
        let state = self.shared.lock().replica.state().clone();
        let snapshot = Snapshot {
            chain: stamp.chain,
            state,
        }
        .encode();
        self.storage
            .install(stamp, 0, snapshot.map_err(io::Error::other)?)
            .await
    }
}
