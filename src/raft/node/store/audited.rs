//! Connects the store to its [`Audit`], and stops it at a mismatch.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use aqueduct_rpc::internal::TaskClock;

use super::Store;
use crate::machine::audit::{Audit, Checksum, Digest, Mismatch, Unsaved};
use crate::node::error::NodeError;
use crate::node::state::State;

pub(in crate::node) struct Auditor {
    /// Lock it after the state, and only on a blocking thread.
    audit: Mutex<Audit>,
    /// The layout of each version's state.
    layouts: Vec<u64>,
    clock: TaskClock,
    mismatch: OnceLock<Mismatch>,
}

impl Auditor {
    pub(in crate::node) fn new(audit: Audit, layouts: Vec<u64>) -> Self {
        Auditor {
            audit: Mutex::new(audit),
            layouts,
            clock: TaskClock::start(),
            mismatch: OnceLock::new(),
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Audit> {
        self.audit.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Checks the state after an entry. After an error, the caller must drop it.
    pub(super) fn on_applied(&self, audit: &mut Audit, state: &State) -> io::Result<()> {
        let checked = audit.on_applied(
            state.applied.index(),
            || self.clock.now(),
            || self.digest(state),
        );
        checked.map_err(|it| self.fail(it))
    }

    fn digest(&self, state: &State) -> Option<Digest> {
        state
            .machine
            .digest(*self.layouts.get(state.stage.version())?)
    }

    fn fail(&self, mismatch: Mismatch) -> io::Error {
        io::Error::other(NodeError::of_mismatch(
            *self.mismatch.get_or_init(|| mismatch),
        ))
    }
}

impl Store {
    /// Returns the mismatch that has stopped the state machine, if one has.
    pub(in crate::node) fn mismatch(&self) -> Option<NodeError> {
        self.auditor
            .mismatch
            .get()
            .copied()
            .map(NodeError::of_mismatch)
    }

    /// Checks the state that was read from the directory.
    pub(in crate::node) async fn check_loaded(self: &Arc<Self>) -> io::Result<()> {
        self.audit(|auditor, audit, state| {
            audit.on_loaded(state.applied.index(), || auditor.digest(state))?;
            Ok(None)
        })
        .await
    }

    /// Takes a checksum if the node is idle, and stores the new ones. Call it once a second.
    pub(in crate::node) async fn tick(self: &Arc<Self>) -> io::Result<()> {
        self.audit(|auditor, audit, state| {
            audit.on_tick(
                state.applied.index(),
                || auditor.clock.now(),
                || auditor.digest(state),
            )
        })
        .await
    }

    /// Stores a checksum of the state as it is, so that the next start checks its whole replay.
    pub(in crate::node) async fn seal(self: &Arc<Self>) -> io::Result<()> {
        self.audit(|auditor, audit, state| {
            audit.take_once(
                state.applied.index(),
                || auditor.clock.now(),
                || auditor.digest(state),
            )?;
            Ok(audit.unsaved(true))
        })
        .await
    }

    /// Compares this node's checksums with the leader's.
    pub(in crate::node) async fn compare(
        self: &Arc<Self>,
        leader: Vec<Checksum>,
    ) -> io::Result<()> {
        self.audit(move |_, audit, state| {
            audit.compare(&leader, state.applied.index()).map(|()| None)
        })
        .await
    }

    pub(in crate::node) async fn checksums(self: &Arc<Self>) -> Vec<Checksum> {
        self.with_audit(|it| it.checksums())
            .await
            .unwrap_or_default()
    }

    pub(in crate::node) async fn wants_comparison(self: &Arc<Self>) -> bool {
        self.with_audit(|it| it.wants_comparison()).await == Some(true)
    }

    /// Stores what has caused a mismatch, so that a restart does not end it.
    pub(super) async fn save_mismatch(self: &Arc<Self>) {
        if self.auditor.mismatch.get().is_some()
            && let Some(Some(unsaved)) = self.with_audit(|it| it.unsaved(true)).await
        {
            // The node stops in any case.
            let _ = self.log.save_checksums(unsaved).await;
        }
    }

    async fn with_audit<T: Send + 'static>(
        self: &Arc<Self>,
        work: fn(&mut Audit) -> T,
    ) -> Option<T> {
        let store = self.clone();
        tokio::task::spawn_blocking(move || work(&mut store.auditor.lock()))
            .await
            .ok()
    }

    /// Runs `work` under the state's lock, and stores its result. A mismatch drops the state.
    async fn audit(
        self: &Arc<Self>,
        work: impl FnOnce(&Auditor, &mut Audit, &State) -> Result<Option<Unsaved>, Mismatch>
        + Send
        + 'static,
    ) -> io::Result<()> {
        let store = self.clone();
        let auditing = tokio::task::spawn_blocking(move || {
            let (auditor, mut slot) = (&store.auditor, store.state.blocking_lock());
            let state = slot.as_ref().ok_or_else(super::has_failed)?;
            work(auditor, &mut auditor.lock(), state).map_err(|mismatch| {
                let error = auditor.fail(mismatch);
                *slot = None;
                error
            })
        });
        let audited = auditing.await?;
        self.save_mismatch().await;
        match audited? {
            Some(unsaved) => self.log.save_checksums(unsaved).await,
            None => Ok(()),
        }
    }
}
