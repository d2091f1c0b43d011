//! Connects a replica to an [`Audit`], which notices that its writes give another state than before,
//! or than they gave the head.

use std::hash::{Hash, Hasher};

use aqueduct_proto::time::Time;
use aqueduct_raft::internal::{Audit, Checksum, Digest, Mismatch, Unsaved};

use super::{Rejection, Replica};
use crate::machine::{State, StateMachine};

/// The checksums of one replica. The default takes none.
#[derive(Clone, Default, Debug)]
pub struct Auditor {
    /// It is `None` if the state machine needs no audit.
    active: Option<Active>,
    /// Once there is one, the checksums no longer change.
    mismatch: Option<Mismatch>,
}

#[derive(Clone, Debug)]
struct Active {
    audit: Audit,
    layout: u64,
    /// It only decides how often a checksum is taken.
    clock: fn() -> Time,
}

/// Checksums do not influence the protocol, so a model need not tell them apart.
impl Hash for Auditor {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl Auditor {
    pub(crate) fn new(audit: Audit, layout: u64, clock: fn() -> Time) -> Self {
        let active = Some(Active {
            audit,
            layout,
            clock,
        });
        let mismatch = None;
        Auditor { active, mismatch }
    }

    /// `committed` is the last write that is known to stay in the log.
    pub(super) fn on_loaded<S: StateMachine>(&mut self, state: &State<S>, committed: u64) {
        self.check(|it| {
            it.audit.forget_after(committed);
            it.audit.on_loaded(state.index(), digest(state, it.layout))
        });
    }

    pub(super) fn on_applied<S: StateMachine>(&mut self, state: &State<S>) {
        self.check(|it| (it.audit).on_applied(state.index(), it.clock, digest(state, it.layout)));
    }

    /// Takes the state at this index as it is.
    pub(super) fn restart(&mut self, index: u64) {
        self.mismatch = None;
        if let Some(Active { audit, .. }) = &mut self.active {
            *audit = Audit::default();
            audit.forget_after(0);
            audit.on_installed(index);
        }
    }

    fn check<T>(&mut self, step: impl FnOnce(&mut Active) -> Result<T, Mismatch>) -> Option<T> {
        let active = self.active.as_mut().filter(|_| self.mismatch.is_none())?;
        step(active).map_err(|it| self.mismatch = Some(it)).ok()
    }

    fn audit(&self) -> Option<&Audit> {
        self.active.as_ref().map(|it| &it.audit)
    }
}

fn digest<S: StateMachine>(state: &State<S>, layout: u64) -> impl FnOnce() -> Option<Digest> {
    move || Digest::of::<S::Response>(state.machine(), layout)
}

impl<S: StateMachine> Replica<S> {
    /// Returns why the state is wrong, if it is. Such a replica serves no request.
    pub(crate) fn mismatch(&self) -> Option<Mismatch> {
        self.auditor.mismatch
    }

    /// Forgets all checksums, so that the state counts as right.
    pub(crate) fn accept_state(&mut self) {
        self.auditor.restart(self.committed());
    }

    /// Takes a checksum if the replica is idle, and returns what to store. Call it once a second.
    pub(crate) fn tick_audit(&mut self) -> Option<Unsaved> {
        let state = &self.state;
        let tick =
            |it: &mut Active| (it.audit).on_tick(state.index(), it.clock, digest(state, it.layout));
        self.auditor.check(tick)?
    }

    /// Takes a checksum, so that the next start checks its whole replay, and returns what to store.
    pub(crate) fn seal_audit(&mut self) -> Option<Unsaved> {
        let state = &self.state;
        (self.auditor)
            .check(|it| (it.audit).take_once(state.index(), it.clock, digest(state, it.layout)));
        self.auditor.active.as_mut()?.audit.unsaved(true)
    }

    /// Returns whether this member has a checksum that the head has yet to confirm.
    pub(crate) fn wants_comparison(&self) -> bool {
        let is_compared = self.role.is_member() && !self.role.is_head();
        is_compared && self.auditor.audit().is_some_and(Audit::wants_comparison)
    }

    /// Returns the checksums, for a member of this epoch. Only those share its writes for certain.
    pub(crate) fn checksums(&self, epoch: u64) -> Result<Vec<Checksum>, Rejection> {
        self.check_epoch(epoch)?;
        Ok(self.auditor.audit().map_or(Vec::new(), Audit::checksums))
    }

    /// Compares the checksums that the head had in `epoch`.
    pub(crate) fn compare(&mut self, epoch: u64, mut head: Vec<Checksum>) {
        let committed = self.committed();
        head.retain(|(index, _)| *index <= committed && epoch == self.epoch);
        self.auditor.check(|it| it.audit.compare(&head, committed));
    }
}
