//! The sans-I/O state machine of one replica.
//!
//! ```text
//!   ----------- committed ----------- stable ----------- durable ----------- last
//!    applied;              on disk here and    on disk here       in memory
//!    on every disk         at all predecessors
//! ```
//!
//! A replica forwards a write before it is on disk, so that all disks work in parallel, and then
//! forwards its `stable` index. The tail commits what is stable, and acknowledgements carry that
//! index back. Each member's log is a prefix of its predecessor's.

mod audited;
mod join;
mod log;
mod recorded;

use std::collections::VecDeque;

use aqueduct_proto::time::Time;
use aqueduct_rpc::msg::CodecError;
use serde::{Deserialize, Serialize};

pub use self::audited::Auditor;
pub use self::join::{Mark, Plan};
use self::log::Log;
use self::recorded::Recorded;
use crate::machine::{MESSAGE_BYTES_MAX, Outcome, State, StateMachine, Write};
use crate::membership::{Chain, Role};

/// The uncommitted bytes at which the head stops accepting writes.
const WINDOW_BYTES: u64 = 1 << 20;
/// The uncommitted bytes at which any other replica stops accepting writes. This exceeds all that
/// the head can have in flight. Otherwise a full replica could wait for a `stable` index that is
/// queued behind writes that it cannot accept.
const RECEIVE_BYTES: u64 = 2 * (WINDOW_BYTES + MESSAGE_BYTES_MAX as u64);
/// A batch for one message or one disk write is complete once it reaches this size.
pub(crate) const BATCH_BYTES: usize = 256 << 10;
/// The committed bytes that the tail keeps for a joiner. Beyond this, commits wait for the joiner.
pub(crate) const BACKLOG_BYTES: u64 = 64 << 20;

/// A message to the successor.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Append {
    /// The sender's epoch.
    pub epoch: u64,
    /// The index of the write before the first of `writes`.
    pub after: u64,
    /// Consecutive writes, or none.
    pub writes: Vec<Write>,
    /// The writes up to this index are on disk at the sender and all its predecessors.
    pub stable: u64,
}

/// A committed index, as reported by the successor or, for a version query, by the tail.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Ack {
    /// The sender's epoch.
    pub epoch: u64,
    /// The index of the last committed write.
    pub committed: u64,
}

/// The reason why a replica refused a request or message.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Rejection {
    /// The message is from another epoch. The value is the replica's epoch.
    #[error("the replica is in epoch {0}")]
    Epoch(u64),
    /// The request needs another role. The value is the replica's role.
    #[error("the replica's role is {0}")]
    Role(Role),
    /// The replica's lease has expired.
    #[error("the replica cannot reach the control plane")]
    NoLease,
    /// The window is full. Retry when [`Replica::has_room`].
    #[error("too many writes are in flight")]
    Full,
    /// The input is malformed or contradicts the log.
    #[error("{0}")]
    Invalid(String),
    /// The head must serve the read.
    #[error("the replica's state differs from the head's")]
    OtherState,
}

/// How to answer a query linearizably.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Read {
    /// Query the state now.
    Now,
    /// Query the state once this index is committed. Alternatively, ask the tail for its
    /// [`Replica::version`] now, and query the state once that index is committed.
    After(u64),
}

/// The progress of the tail's state transfer to a joiner.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Transfer {
    Pending,
    /// The snapshot at this index is being sent.
    Snapshot(u64),
    /// The joiner has acknowledged this index.
    CatchingUp(u64),
    /// The joiner has acknowledged this index. For the rest of the epoch, writes commit only when
    /// the joiner acknowledges them.
    Yielding(u64),
}

/// One replica of a chain, without I/O or clocks.
///
/// A driver feeds it the membership, the lease and messages. It carries the results of
/// [`poll_append`](Self::poll_append) to the successor and of [`poll_ack`](Self::poll_ack) to the
/// predecessor, each in order, and writes those of [`poll_persist`](Self::poll_persist) to disk.
#[derive(Clone, Hash, Debug)]
pub struct Replica<S: StateMachine> {
    state: State<S>,
    log: Log<S::Command>,
    /// The last write handed to the disk.
    persisting: u64,
    durable: u64,
    /// An index that the [`Mark`] counts as committed in advance, or 0 once it is committed. All
    /// other members have these writes on disk, so they commit as soon as they are durable here.
    promised: u64,
    /// The predecessor's stable index.
    upstream: u64,
    epoch: u64,
    role: Role,
    lease_until: Time,
    /// Whether a joiner has installed a snapshot or resumed in this epoch.
    is_synced: bool,
    /// The tail's committed index when this joiner synced. Reaching it counts as caught up.
    caught_up_at: u64,
    /// Whether this replica, as the head, has started a branch of the history in this epoch.
    has_branch: bool,
    retained_bytes: u64,
    transfer: Option<Transfer>,
    sent: u64,
    sent_stable: u64,
    sent_ack: Option<u64>,
    recorded: Recorded,
    auditor: Auditor,
    outcomes: VecDeque<(u64, Outcome)>,
}

impl<S: StateMachine> Replica<S> {
    /// Creates a waiting replica from its snapshot and the writes that follow it on disk.
    ///
    /// # Errors
    /// If a command cannot be decoded.
    pub fn new(state: State<S>, writes: Vec<Write>) -> Result<Self, Rejection> {
        let mut replica = Replica {
            log: Log::after(state.index()),
            state,
            persisting: 0,
            durable: 0,
            promised: 0,
            upstream: 0,
            epoch: 0,
            role: Role::Waiting,
            lease_until: Time::ZERO,
            is_synced: false,
            caught_up_at: 0,
            has_branch: false,
            retained_bytes: 0,
            transfer: None,
            sent: 0,
            sent_stable: 0,
            sent_ack: None,
            recorded: Recorded::default(),
            auditor: Auditor::default(),
            outcomes: VecDeque::new(),
        };
        writes.into_iter().try_for_each(|it| replica.push(it))?;
        (replica.persisting, replica.durable) = (replica.last(), replica.last());
        Ok(replica)
    }

    /// Returns the committed state.
    pub fn state(&self) -> &State<S> {
        &self.state
    }

    /// Returns the current role.
    pub fn role(&self) -> Role {
        self.role
    }

    /// Returns the current epoch, or 0 if it knows none.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns the index of the last write that it knows to be committed.
    pub fn committed(&self) -> u64 {
        self.state.index()
    }

    /// Returns the index of the last write that it has received.
    pub fn last(&self) -> u64 {
        self.log.last()
    }

    /// Returns the writes after [`Replica::committed`].
    pub fn uncommitted(&self) -> impl Iterator<Item = &Write> {
        self.log.writes_after(self.committed())
    }

    /// Adopts a later membership, as the holder of `lease`. Both links must then be opened again.
    pub fn configure(&mut self, chain: &Chain, lease: u64) {
        if chain.epoch <= self.epoch {
            return;
        }
        (self.epoch, self.role) = (chain.epoch, chain.role(lease));
        let is_source = self.role.is_tail() && chain.joiner.is_some();
        self.transfer = is_source.then_some(Transfer::Pending);
        (self.is_synced, self.sent_ack) = (false, None);
        (self.recorded.successor, self.recorded.sent) = (0, 0);
        self.has_branch = false;
        self.advance();
    }

    /// Lets the replica serve clients until `until`. The lease must not be able to end before then.
    pub fn extend_lease(&mut self, until: Time) {
        self.lease_until = self.lease_until.max(until);
    }

    /// Returns whether the lease is valid.
    pub fn has_lease(&self, now: Time) -> bool {
        now < self.lease_until
    }

    /// Gives up the lease and the role. Call it before revoking a lease or taking another.
    pub fn leave(&mut self) {
        (self.epoch, self.role, self.lease_until) = (0, Role::Waiting, Time::ZERO);
        (self.is_synced, self.transfer) = (false, None);
        self.outcomes.clear();
    }

    /// Returns whether [`Replica::propose`] or [`Replica::handle_append`] would take more writes.
    pub fn has_room(&self) -> bool {
        let limit = if self.role.is_head() {
            WINDOW_BYTES
        } else {
            RECEIVE_BYTES
        };
        self.log.bytes_after(self.committed()) < limit
    }

    /// Accepts a client's write at the head, and returns its index.
    ///
    /// # Errors
    /// If it was not accepted.
    pub fn propose(&mut self, now: Time, write: Write) -> Result<u64, Rejection> {
        self.check_serving(now, self.role.is_head())?;
        if !self.has_room() {
            return Err(Rejection::Full);
        }
        let command = write.decode_new::<S>().map_err(invalid_command)?;
        self.log.push(write, command);
        Ok(self.last())
    }

    /// Returns the index and outcome of the next write that was committed at the head.
    pub fn poll_outcome(&mut self) -> Option<(u64, Outcome)> {
        self.outcomes.pop_front()
    }

    /// Starts a read. `now` must be taken after the request arrived.
    ///
    /// # Errors
    /// If this replica may lack committed writes.
    pub fn read(&self, now: Time, query: &S::Query) -> Result<Read, Rejection> {
        self.check_serving(now, self.role.is_member())?;
        let mut in_flight = self.log.commands_after(self.committed());
        if self.commits() || !in_flight.any(|command| S::affects(command, query)) {
            Ok(Read::Now)
        } else {
            Ok(Read::After(self.last()))
        }
    }

    /// Answers another replica's version query.
    ///
    /// # Errors
    /// If another replica may have committed more.
    pub fn version(&self, now: Time) -> Result<Ack, Rejection> {
        self.check_serving(now, self.commits())?;
        Ok(self.ack())
    }

    /// Commits what the tail's [`Replica::version`] reports.
    ///
    /// # Errors
    /// If it is from another epoch, or this replica is the tail.
    pub fn handle_version(&mut self, version: Ack) -> Result<(), Rejection> {
        match self.role {
            Role::Head | Role::Middle => self.handle_ack(version),
            role => Err(Rejection::Role(role)),
        }
    }

    /// Returns whether [`Replica::poll_persist`] has a result.
    pub fn wants_persist(&self) -> bool {
        self.persisting < self.last()
    }

    /// Returns the next writes to append to the disk.
    pub fn poll_persist(&mut self) -> Option<Vec<Write>> {
        let writes = self.batch(self.persisting, self.last());
        self.persisting += writes.len() as u64;
        let stable = self.stable_with(self.persisting);
        if self.commits() && !self.is_backlog_full() && stable > self.committed() {
            self.promised = stable;
        }
        (!writes.is_empty()).then_some(writes)
    }

    /// Records that all results of [`Replica::poll_persist`] are durable.
    pub fn on_persisted(&mut self) {
        self.durable = self.persisting;
        self.advance();
    }

    /// Starts a new link to the successor, on which all unacknowledged writes are retransmitted.
    ///
    /// Returns the state if the successor must [install](Replica::install) it first.
    pub fn open_downstream(&mut self) -> Option<State<S>> {
        let needs_state = self.owes_state();
        if needs_state {
            self.transfer = Some(Transfer::Snapshot(self.committed()));
            self.advance();
        }
        (self.sent, self.sent_stable) = (self.needed_after(), 0);
        needs_state.then(|| self.state.clone())
    }

    /// Returns whether [`Replica::poll_append`] has a result.
    pub fn wants_append(&self) -> bool {
        let has_successor = match self.transfer {
            Some(transfer) => transfer != Transfer::Pending,
            None => matches!(self.role, Role::Head | Role::Middle),
        };
        has_successor && (self.sent < self.sendable() || self.sent_stable < self.stable())
    }

    /// Returns the next message to the successor.
    pub fn poll_append(&mut self) -> Option<Append> {
        if !self.wants_append() {
            return None;
        }
        let after = self.sent.max(self.needed_after());
        let writes = self.batch(after, self.sendable());
        (self.sent, self.sent_stable) = (after + writes.len() as u64, self.stable());
        Some(Append {
            epoch: self.epoch,
            after,
            writes,
            stable: self.sent_stable,
        })
    }

    /// Handles a message from the predecessor.
    ///
    /// # Errors
    /// The link must then be closed.
    pub fn handle_append(&mut self, append: Append) -> Result<(), Rejection> {
        self.check_epoch(append.epoch)?;
        if !self.has_predecessor() {
            return Err(Rejection::Role(self.role));
        } else if !self.has_room() {
            return Err(Rejection::Full);
        }
        let known = self.last().checked_sub(append.after);
        let known = known.ok_or_else(|| Rejection::Invalid("writes are missing".into()))?;
        let known = usize::try_from(known).unwrap_or(usize::MAX);
        for write in append.writes.into_iter().skip(known) {
            self.push(write)?;
        }
        self.upstream = self.upstream.max(append.stable);
        self.advance();
        Ok(())
    }

    /// Starts a new link from the predecessor, on which the acknowledgement is repeated.
    pub fn open_upstream(&mut self) {
        (self.sent_ack, self.recorded.sent) = (None, 0);
    }

    /// Returns whether [`Replica::poll_ack`] has a result.
    pub fn wants_ack(&self) -> bool {
        self.has_predecessor() && self.sent_ack != Some(self.committed())
    }

    /// Returns the next message to the predecessor.
    pub fn poll_ack(&mut self) -> Option<Ack> {
        self.wants_ack().then(|| {
            self.sent_ack = Some(self.committed());
            self.ack()
        })
    }

    /// Handles a message from the successor.
    ///
    /// # Errors
    /// If it is from another epoch or acknowledges too much.
    pub fn handle_ack(&mut self, Ack { epoch, committed }: Ack) -> Result<(), Rejection> {
        self.check_epoch(epoch)?;
        if committed > self.stable() || !self.role.is_member() {
            return Err(Rejection::Invalid("an unsent write is acknowledged".into()));
        }
        match self.transfer {
            None => self.commit(committed),
            Some(Transfer::Snapshot(index) | Transfer::CatchingUp(index)) if committed >= index => {
                let is_close = self.backlog_after(committed) <= WINDOW_BYTES;
                self.transfer = Some(match is_close {
                    true => Transfer::Yielding(committed),
                    false => Transfer::CatchingUp(committed),
                });
            }
            Some(Transfer::Yielding(index)) => {
                self.transfer = Some(Transfer::Yielding(index.max(committed)));
            }
            Some(_) => {}
        }
        self.advance();
        Ok(())
    }

    /// Returns whether a snapshot at `index`, received in `epoch`, must be installed.
    ///
    /// # Errors
    /// Unless the replica is joining in that epoch.
    pub fn needs_snapshot(&self, epoch: u64, index: u64) -> Result<bool, Rejection> {
        self.check_epoch(epoch)?;
        match self.role {
            Role::Joining => Ok(!self.is_synced || index > self.last()),
            role => Err(Rejection::Role(role)),
        }
    }

    /// Replaces all data with a [needed](Replica::needs_snapshot) snapshot, once that is durable
    /// and the directory is stamped with `epoch`. No disk write may be in progress.
    pub fn install(&mut self, epoch: u64, state: State<S>) {
        let index = state.index();
        (self.state, self.log) = (state, Log::after(index));
        self.auditor.on_installed(&self.state);
        (self.persisting, self.durable, self.upstream) = (index, index, index);
        self.is_synced = epoch == self.epoch && self.role == Role::Joining;
        (self.caught_up_at, self.promised, self.recorded.own) = (index, 0, index);
    }

    /// Returns whether the joiner has every committed write, and no further write can commit
    /// without the joiner in this epoch.
    pub fn may_promote(&self) -> bool {
        self.promised == 0
            && matches!(self.transfer, Some(Transfer::Yielding(index)) if index >= self.committed())
    }

    fn ack(&self) -> Ack {
        Ack {
            epoch: self.epoch,
            committed: self.committed(),
        }
    }

    fn push(&mut self, write: Write) -> Result<(), Rejection> {
        let command = write.decode::<S>().map_err(invalid_command)?;
        self.log.push(write, command);
        Ok(())
    }

    fn batch(&self, after: u64, last: u64) -> Vec<Write> {
        let mut bytes = 0;
        let writes = self.log.writes_after(after).zip(after..last);
        let writes = writes.take_while(|(write, _)| {
            let has_room = bytes < BATCH_BYTES;
            bytes += write.bytes();
            has_room
        });
        writes.map(|(write, _)| write.clone()).collect()
    }

    fn check_epoch(&self, epoch: u64) -> Result<(), Rejection> {
        if epoch != self.epoch {
            return Err(Rejection::Epoch(self.epoch));
        }
        Ok(())
    }

    fn check_serving(&self, now: Time, has_role: bool) -> Result<(), Rejection> {
        if !has_role {
            Err(Rejection::Role(self.role))
        } else if !self.has_lease(now) {
            Err(Rejection::NoLease)
        } else {
            Ok(())
        }
    }

    fn owes_state(&self) -> bool {
        matches!(
            self.transfer,
            Some(Transfer::Pending | Transfer::Snapshot(_))
        )
    }

    /// Returns the index after which the successor may lack writes.
    fn needed_after(&self) -> u64 {
        match self.transfer {
            Some(
                Transfer::Snapshot(index) | Transfer::CatchingUp(index) | Transfer::Yielding(index),
            ) => index.min(self.committed()),
            Some(Transfer::Pending) | None => self.committed(),
        }
    }

    fn has_predecessor(&self) -> bool {
        self.is_synced || matches!(self.role, Role::Middle | Role::Tail)
    }

    /// Returns whether this replica decides what is committed, so that no other can be ahead of it.
    fn commits(&self) -> bool {
        self.role.is_tail() && !matches!(self.transfer, Some(Transfer::Yielding(_)))
    }

    fn stable(&self) -> u64 {
        self.stable_with(self.durable)
    }

    /// Returns what the stable index is once the writes up to `durable` are on disk.
    fn stable_with(&self, durable: u64) -> u64 {
        match self.role.is_head() {
            true => durable,
            false => durable.min(self.upstream),
        }
    }

    /// Returns the last index that may be forwarded. The head forwards a write only when it hands
    /// the write to its disk, because sending it earlier would not commit it earlier.
    fn sendable(&self) -> u64 {
        match self.role.is_head() {
            true => self.persisting,
            false => self.last(),
        }
    }

    /// Returns the bytes of committed writes after `index`.
    fn backlog_after(&self, index: u64) -> u64 {
        let uncommitted = self.log.bytes_after(self.committed());
        self.log.bytes_after(index).saturating_sub(uncommitted)
    }

    /// Returns whether commits wait for a joiner that is too far behind.
    fn is_backlog_full(&self) -> bool {
        matches!(
            self.transfer,
            Some(Transfer::Snapshot(index) | Transfer::CatchingUp(index))
                if self.backlog_after(index) >= BACKLOG_BYTES
        )
    }

    /// Commits writes if this replica is the tail or a synced joiner, and drops the writes that no
    /// successor needs.
    fn advance(&mut self) {
        match self.transfer {
            Some(Transfer::Yielding(index)) => self.commit(index),
            _ if self.is_backlog_full() => {}
            _ if self.role.is_tail() || self.is_synced => self.commit(self.stable()),
            _ => {}
        }
        self.log.trim(self.needed_after(), self.retained_bytes);
    }

    fn commit(&mut self, index: u64) {
        while self.committed() < index {
            let next = self.log.take_after(self.state.index());
            let (write, command) = next.expect("a stable write is in the log");
            let outcome = self.state.apply(write, command);
            self.auditor.on_applied(&self.state);
            if self.role.is_head() {
                self.outcomes.push_back((self.state.index(), outcome));
            }
        }
        if self.promised <= self.committed() {
            self.promised = 0;
        }
    }
}

fn invalid_command(error: CodecError) -> Rejection {
    Rejection::Invalid(format!("invalid command: {error}"))
}

#[cfg(test)]
mod tests;
