//! Tracks which commits are recorded on every member's disk.
//!
//! A replica refuses to discard a write only if its own disk says that the write is committed. The
//! head therefore responds to a client only when every member has stored a [`Mark`] that covers the
//! write. The members store their marks in parallel, and report them toward the head.

use super::{Ack, Mark, Rejection, Replica};
use crate::machine::{Outcome, StateMachine};

#[derive(Clone, Copy, Default, Hash, Debug)]
pub(super) struct Recorded {
    /// The committed index on this replica's disk.
    pub(super) own: u64,
    /// The index that the successor has reported in this epoch.
    pub(super) successor: u64,
    /// The index that was last reported on the current link from the predecessor.
    pub(super) sent: u64,
}

impl<S: StateMachine> Replica<S> {
    /// Records that a result of [`Replica::mark`] is durable.
    pub fn on_marked(&mut self, mark: Mark) {
        self.recorded.own = mark.committed;
    }

    /// Like [`Replica::poll_outcome`], but only for a write that every member has recorded as
    /// committed. Respond to clients with this, so that no recovery drops an acknowledged write.
    pub fn poll_recorded_outcome(&mut self) -> Option<(u64, Outcome)> {
        let (index, _) = self.outcomes.front()?;
        (*index <= self.recorded_index()).then(|| self.poll_outcome())?
    }

    /// Returns whether [`Replica::poll_commit_report`] has a result.
    pub fn wants_commit_report(&self) -> bool {
        self.has_predecessor() && self.recorded.sent < self.recorded_index()
    }

    /// Returns the next report to the predecessor: the index that this replica and all later ones
    /// have recorded as committed.
    pub fn poll_commit_report(&mut self) -> Option<Ack> {
        self.wants_commit_report().then(|| {
            self.recorded.sent = self.recorded_index();
            Ack {
                epoch: self.epoch,
                committed: self.recorded.sent,
            }
        })
    }

    /// Handles a result of the successor's [`Replica::poll_commit_report`].
    ///
    /// # Errors
    /// If it is from another epoch.
    pub fn handle_commit_report(&mut self, report: Ack) -> Result<(), Rejection> {
        self.check_epoch(report.epoch)?;
        self.recorded.successor = self.recorded.successor.max(report.committed);
        Ok(())
    }

    /// Returns the index that this replica and all later ones have recorded as committed.
    fn recorded_index(&self) -> u64 {
        let own = self.recorded.own.min(self.committed());
        match self.commits() || self.is_synced {
            true => own,
            false => own.min(self.recorded.successor),
        }
    }
}
