//! Connects a replica to an [`Audit`], which notices that its writes give another state than before,
//! or than they gave another member.

use std::hash::{Hash, Hasher};

use aqueduct_raft::internal::{Audit, Checked, Checksums, Machine, Sample, Sampler, Split};

use super::{Rejection, Replica};
use crate::machine::{State, StateMachine};

/// The checksums of one replica. The default takes none.
#[derive(Clone, Default, Debug)]
pub struct Auditor {
    /// It is `None` if the state machine needs no audit.
    active: Option<(Audit, Sampler)>,
    /// The write after which the replay gave another state than the last run.
    wrong_replay: Option<u64>,
}

/// Checksums do not influence the protocol, so a model need not tell them apart.
impl Hash for Auditor {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl Auditor {
    pub(crate) fn new(audit: Audit, sampler: Sampler) -> Self {
        let (active, wrong_replay) = (Some((audit, sampler)), None);
        Auditor {
            active,
            wrong_replay,
        }
    }

    /// Compares a replayed state with the last run's, if that took a checksum of it.
    pub(super) fn on_replayed<S: StateMachine>(&mut self, state: &State<S>) {
        if let Some((audit, _)) = &mut self.active
            && audit.earlier_index() == Some(state.index())
            && !audit.check_replay(state.machine())
        {
            self.wrong_replay = Some(state.index());
        }
    }

    /// Times a clone of the restored state, before a slow one can cost the replica its lease.
    pub(super) fn on_restored<S: StateMachine>(&mut self, state: &State<S>) {
        if let Some((_, sampler)) = &mut self.active
            && state.index() > 0
        {
            sampler.keep(state.index(), state.machine());
        }
    }

    pub(super) fn on_applied<S: StateMachine>(&mut self, state: &State<S>) {
        if let Some((_, sampler)) = &mut self.active {
            sampler.on_applied(state.index(), state.machine());
        }
    }

    /// An empty state only makes room for the tail's.
    pub(super) fn on_installed<S: StateMachine>(&mut self, state: &State<S>) {
        if let Some((audit, sampler)) = &mut self.active {
            sampler.on_replaced(state.index());
            audit.forget_own();
            if state.index() > 0 {
                audit.on_replaced();
                sampler.keep(state.index(), state.machine());
            }
        }
    }
}

impl<S: StateMachine> Replica<S> {
    /// Returns the audit, unless the state machine needs none.
    pub(crate) fn audit(&self) -> Option<&Audit> {
        self.auditor.active.as_ref().map(|it| &it.0)
    }

    pub(crate) fn audit_mut(&mut self) -> Option<&mut Audit> {
        self.auditor.active.as_mut().map(|it| &mut it.0)
    }

    pub(crate) fn wrong_replay(&self) -> Option<u64> {
        self.auditor.wrong_replay
    }

    /// Returns the sample of the state that `take` chooses.
    pub(crate) fn sample(
        &mut self,
        take: fn(&mut Sampler, u64, &dyn Machine) -> Option<Sample>,
    ) -> Option<Sample> {
        let (_, sampler) = self.auditor.active.as_mut()?;
        take(sampler, self.state.index(), self.state.machine())
    }

    pub(crate) fn on_checked(&mut self, checked: Checked) {
        if let Some((audit, sampler)) = &mut self.auditor.active
            && let Some(checksum) = sampler.on_checked(checked)
        {
            audit.record(checksum);
        }
    }

    /// Notes that the state's checksum [varies](Audit::varies).
    pub(crate) fn on_varied(&mut self) {
        if let Some((audit, sampler)) = &mut self.auditor.active {
            sampler.on_varied();
            audit.forget_own();
        }
    }

    /// On the head, takes the checksums of a member, and returns the result of the last comparison. Only
    /// the members of one epoch share their writes for certain.
    pub(crate) fn on_checksums(
        &mut self,
        epoch: u64,
        id: u64,
        theirs: Checksums,
    ) -> Result<Split, Rejection> {
        self.check_epoch(epoch)?;
        let role = self.role;
        let audit = self.audit_mut().filter(|_| role.is_head());
        Ok(audit.ok_or(Rejection::Role(role))?.on_received(id, theirs))
    }
}
