//! Connects a replica to an [`Audit`], which notices that its writes give another state than before,
//! or than they gave its predecessor.

use std::hash::{Hash, Hasher};

use aqueduct_raft::internal::{Audit, Checked, Machine, Report, Sample, Sampler};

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
            if state.index() > 0 {
                audit.on_copied(state.index());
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

    /// Returns the write after which the state differed, while the replica must serve no request.
    pub(crate) fn doubt(&self) -> Option<u64> {
        self.audit()?.doubt()
    }

    pub(crate) fn wrong_replay(&self) -> Option<u64> {
        self.auditor.wrong_replay
    }

    /// Returns the sample of the state that `take` chooses.
    pub(crate) fn sample(
        &mut self,
        take: fn(&mut Sampler, u64, &dyn Machine) -> Option<Sample>,
    ) -> Option<Sample> {
        let (audit, sampler) = self.auditor.active.as_mut()?;
        let is_trusted = audit.doubt().is_none();
        is_trusted.then(|| take(sampler, self.state.index(), self.state.machine()))?
    }

    pub(crate) fn on_checked(&mut self, checked: Checked) {
        if let Some((audit, sampler)) = &mut self.auditor.active
            && let Some(checksum) = sampler.on_checked(checked)
        {
            audit.record(checksum);
        }
    }

    /// Returns the checksums, for a replica of this epoch. Only those share its writes for certain.
    pub(crate) fn report(&self, epoch: u64) -> Result<Option<Report>, Rejection> {
        self.check_epoch(epoch)?;
        Ok(self.audit().map(|it| it.report(self.role.is_head())))
    }

    /// Compares the report that the predecessor, whose ID is `peer`, gave in `epoch`.
    pub(crate) fn compare(&mut self, epoch: u64, peer: u64, report: &Report) {
        // Until a joiner is synced, its writes may differ from the tail's.
        if epoch == self.epoch
            && self.has_predecessor()
            && let Some(audit) = self.audit_mut()
        {
            audit.compare(peer, report);
        }
    }
}
