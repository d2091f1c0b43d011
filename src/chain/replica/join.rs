//! How a replica that has data returns to its chain without losing committed writes.

use super::{Auditor, Rejection, Replica, Transfer};
use crate::history::{History, Offer, Overlap};
use crate::machine::{State, StateMachine, Write};
use crate::membership::Role;

/// Progress that a replica stores with its writes, so that it knows after a restart which of them
/// are committed and how recent they are.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub struct Mark {
    /// The index of the last write that is known to be committed once the mark is durable.
    pub committed: u64,
    /// The epoch to put in the directory's [`Stamp`](crate::internal::Stamp). `None` keeps the stored epoch,
    /// because the data is not up to date in the current one.
    pub epoch: Option<u64>,
}

/// What a replica does about its predecessor's [`Offer`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Plan {
    /// The replica accepts the writes after this index.
    Continue(u64),
    /// The replica is a joiner. The value says how much of its data the tail has.
    Join(Overlap),
    /// The replica's writes contradict the predecessor's, as can happen after a restore of the
    /// control plane. The replica must leave the chain.
    Leave,
}

impl<S: StateMachine> Replica<S> {
    /// Like [`Replica::new`], but applies the writes up to `committed`, the stored
    /// [`Mark::committed`]. `retained_bytes` is passed to [`Replica::retain`].
    ///
    /// # Errors
    /// If a command cannot be decoded.
    pub fn restore(
        state: State<S>,
        writes: Vec<Write>,
        committed: u64,
        retained_bytes: u64,
        mut auditor: Auditor,
    ) -> Result<Self, Rejection> {
        auditor.on_replayed(&state);
        let mut replica = Replica::new(state, Vec::new())?;
        replica.retain(retained_bytes);
        for write in writes {
            replica.push(write)?;
            replica.commit(committed.min(replica.last()));
            replica.advance();
            auditor.on_replayed(&replica.state);
        }
        auditor.on_restored(&replica.state);
        replica.auditor = auditor;
        (replica.persisting, replica.durable) = (replica.last(), replica.last());
        Ok(replica)
    }

    /// Keeps this many bytes of committed writes, from which a returning replica catches up.
    pub fn retain(&mut self, bytes: u64) {
        self.retained_bytes = bytes;
    }

    /// Returns whether the replica is the head, and has yet to start the branch of this epoch.
    pub fn wants_branch(&self) -> bool {
        self.role.is_head() && !self.has_branch
    }

    /// Starts a branch of the history if [`Replica::wants_branch`]. Call it before
    /// [`Replica::propose`].
    pub fn start_branch(&mut self, random: u64) {
        if self.wants_branch() {
            self.has_branch = self.push(Write::Open(History::start(random))).is_ok();
        }
    }

    /// Returns the mark to store with the writes that [`Replica::poll_persist`] has returned so
    /// far. When the mark changes, store it even if there are no further writes. Then call
    /// [`Replica::on_marked`].
    pub fn mark(&self) -> Mark {
        let has_caught_up = self.is_synced && self.persisting >= self.caught_up_at;
        Mark {
            committed: self.committed().max(self.promised),
            epoch: (self.role.is_member() || has_caught_up).then_some(self.epoch),
        }
    }

    /// Describes this replica's writes. The offer is the first message to the successor.
    pub fn offer(&self) -> Offer {
        let mut offer = self.state.offer();
        for write in self.uncommitted() {
            offer.last += 1;
            if let Write::Open(nonce) = write {
                offer.history.push(offer.last, *nonce);
            }
        }
        offer
    }

    /// Decides on the predecessor's offer.
    ///
    /// # Errors
    /// If it is from another epoch, or this replica has no predecessor.
    pub fn plan(&self, epoch: u64, source: &Offer) -> Result<Plan, Rejection> {
        self.check_epoch(epoch)?;
        let own = self.offer();
        if self.has_predecessor() {
            let is_ahead = source.has(own.history.position(own.last)) == Some(false);
            let is_behind = self.role.is_member() && own.last < source.committed;
            Ok(match is_ahead || is_behind {
                true => Plan::Leave,
                false => Plan::Continue(self.committed()),
            })
        } else if self.role == Role::Joining {
            Ok(Plan::Join(own.overlap(source)))
        } else {
            Err(Rejection::Role(self.role))
        }
    }

    /// Compares this replica's writes with a snapshot, before that is [installed](Self::install).
    pub fn overlap<T>(&self, snapshot: &State<T>) -> Overlap {
        let (own, source) = (self.offer(), snapshot.offer());
        match own.overlap(&source) {
            Overlap::Unknown if !snapshot.may_follow(&self.state) => {
                Overlap::Conflict(own.conflict(&source))
            }
            overlap => overlap,
        }
    }

    /// Returns the mark to store before calling [`Replica::resume`]. The same disk write must
    /// remove the writes after [`Mark::committed`].
    pub fn mark_to_resume(&self, epoch: u64, source: &Offer) -> Mark {
        Mark {
            committed: self.committed(),
            epoch: (self.committed() >= source.committed).then_some(epoch),
        }
    }

    /// Drops a joiner's uncommitted writes, so that it can catch up from the tail's log. The tail
    /// must have all of the joiner's committed writes, and no disk write may be in progress.
    pub fn resume(&mut self, epoch: u64, source: &Offer) {
        let index = self.committed();
        self.log.truncate(index);
        (self.persisting, self.durable, self.upstream) = (index, index, index);
        self.is_synced = epoch == self.epoch && self.role == Role::Joining;
        (self.caught_up_at, self.promised, self.recorded.own) = (source.committed, 0, index);
    }

    /// Like [`Replica::open_downstream`], for a successor that has the writes up to `index`. A
    /// joiner needs no snapshot if this replica's log still has all later writes.
    pub fn open_downstream_after(&mut self, index: u64) -> Option<State<S>> {
        if self.owes_state() && (self.log.base()..=self.last()).contains(&index) {
            self.transfer = Some(Transfer::CatchingUp(index.min(self.committed())));
        }
        self.open_downstream()
    }
}
