//! One simulated replica and its disk, which can be slow or hung.

use std::time::Duration;

use aqueduct::protocol::time::Time;
use aqueduct_chain::internal::{
    Mark, Offer, Overlap, Plan, Replica, Stamp, State, Watchdog, Write,
};
use aqueduct_chain::{Chain, Conflict, Role};

use super::LEASE;
use crate::chain::journal::Journal;

/// Holds a few dozen writes, so that some returning replicas catch up from the log and others need
/// a snapshot.
const RETAINED_BYTES: u64 = 8_000;

#[derive(Clone, Hash, Debug)]
pub(crate) struct Node {
    /// `None` after a crash.
    pub(crate) replica: Option<Replica<Journal>>,
    pub(crate) disk: Disk,
    pub(crate) lease: u64,
    /// How long each disk operation takes.
    pub(crate) disk_delay: Duration,
    /// Why the replica refused to join and stopped. Only an operator starts it again.
    pub(crate) refusal: Option<String>,
    pub(crate) accepts_loss: bool,
    pub(crate) recovers: bool,
    pub(super) former_lease: Option<u64>,
    pub(super) watchdog: Watchdog,
    pub(super) adopted: Option<Chain>,
    pub(super) busy_since: Option<Time>,
    /// The writes, their mark, and what the replica had committed.
    pub(super) writing: Option<(Vec<Write>, Mark, u64)>,
    /// A compare-and-swap on its way to the control plane. It survives a crash.
    pub(super) proposal: Option<Chain>,
}

#[derive(Clone, Default, Hash, Debug)]
pub(crate) struct Disk {
    pub(crate) stamp: Stamp,
    pub(crate) state: State<Journal>,
    pub(crate) writes: Vec<Write>,
    pub(super) committed: u64,
    /// What the replica had committed when it last wrote. Only the checks read it.
    pub(super) known: u64,
    /// The IDs of the commands that were set aside.
    pub(crate) aside: Vec<u64>,
}

impl Disk {
    pub(crate) fn last(&self) -> u64 {
        self.state.index() + self.writes.len() as u64
    }

    /// Returns the index and the ID of each command.
    pub(crate) fn commands(&self) -> impl Iterator<Item = (u64, u64)> {
        let applied = self.state.machine().applied.iter();
        let logged = (self.state.index() + 1..).zip(&self.writes);
        let logged = logged.filter_map(|(index, write)| match write {
            Write::Command { seq, .. } => Some((index, *seq)),
            Write::Open(_) => None,
        });
        applied.map(|(index, set)| (*index, set.id)).chain(logged)
    }

    fn store(&mut self, mark: Mark) {
        self.committed = mark.committed;
        self.stamp.epoch = mark.epoch.unwrap_or(self.stamp.epoch);
    }

    fn set_aside(&mut self, overlap: Overlap, committed: u64) {
        let after = match overlap {
            Overlap::All => return,
            Overlap::Committed => committed,
            _ => 0,
        };
        let ids = Vec::from_iter(self.commands().filter(|it| it.0 > after).map(|it| it.1));
        self.aside.extend(ids);
    }
}

impl Node {
    pub(super) fn new() -> Self {
        Node {
            replica: None,
            disk: Disk::default(),
            lease: 0,
            disk_delay: Duration::ZERO,
            refusal: None,
            accepts_loss: false,
            recovers: false,
            former_lease: None,
            watchdog: Watchdog::new(LEASE),
            adopted: None,
            busy_since: None,
            writing: None,
            proposal: None,
        }
    }

    /// Starts or finishes a disk write.
    pub(super) fn persist(&mut self, now: Time, stores_marks: bool) -> Option<()> {
        let has_left = self.replica.as_ref()?.role() == Role::Waiting;
        if self.writing.is_some() || (has_left && self.busy_since.is_some()) {
            self.use_disk(now)?;
        }
        let replica = self.replica.as_mut()?;
        if let Some((writes, mark, known)) = self.writing.take() {
            self.disk.writes.extend(writes);
            self.disk.store(mark);
            self.disk.known = known;
            replica.on_persisted();
            if stores_marks {
                replica.on_marked(mark);
            }
        } else if stores_marks {
            let (writes, mark) = (replica.poll_persist(), replica.mark());
            let is_due = replica.committed() > self.disk.known
                || mark.epoch.is_some_and(|it| it != self.disk.stamp.epoch);
            if !is_due && writes.is_none() {
                replica.on_marked(mark);
            }
            let writes = writes.or(is_due.then(Vec::new));
            self.writing = writes.map(|writes| (writes, mark, replica.committed()));
        } else {
            self.writing = replica.poll_persist().map(|it| (it, Mark::default(), 0));
        }
        Some(())
    }

    pub(super) fn restart(&mut self) -> Option<()> {
        (self.replica.is_none() && self.refusal.is_none()).then(|| {
            let disk = self.disk.clone();
            let replica = Replica::restore(
                disk.state,
                disk.writes,
                disk.committed,
                RETAINED_BYTES,
                Default::default(),
            );
            (self.replica, self.lease) = (Some(replica.unwrap()), u64::MAX);
            self.watchdog = Watchdog::new(LEASE);
        })
    }

    /// Answers an offer as a joiner. Returns `None` while the disk is busy.
    pub(super) fn join(
        &mut self,
        now: Time,
        epoch: u64,
        source: &Offer,
    ) -> Option<Result<Option<u64>, Conflict>> {
        self.writing.is_none().then_some(())?;
        self.use_disk(now)?;
        let replica = self.replica.as_mut()?;
        Some(match replica.plan(epoch, source) {
            Ok(Plan::Join(Overlap::Conflict(conflict))) if !self.accepts_loss => Err(conflict),
            Ok(Plan::Join(overlap @ (Overlap::All | Overlap::Committed)))
                if self.disk.stamp.chain != 0 =>
            {
                let mark = replica.mark_to_resume(epoch, source);
                self.disk.set_aside(overlap, replica.committed());
                let kept = replica.committed() - self.disk.state.index();
                self.disk.writes.truncate(usize::try_from(kept).unwrap());
                self.disk.store(mark);
                replica.resume(epoch, source);
                Ok(Some(replica.committed()))
            }
            _ => Ok(None),
        })
    }

    /// Installs a snapshot. Returns `None` while the disk is busy.
    pub(super) fn install(
        &mut self,
        now: Time,
        stamp: Stamp,
        state: &State<Journal>,
    ) -> Option<Result<(), Conflict>> {
        self.writing.is_none().then_some(())?;
        self.use_disk(now)?;
        let replica = self.replica.as_mut()?;
        match replica.overlap(state) {
            Overlap::Conflict(conflict) if !self.accepts_loss => return Some(Err(conflict)),
            overlap => self.disk.set_aside(overlap, replica.committed()),
        }
        self.disk = Disk {
            stamp,
            state: state.clone(),
            aside: std::mem::take(&mut self.disk.aside),
            ..Disk::default()
        };
        replica.install(stamp.epoch, state.clone());
        Some(Ok(()))
    }

    /// Starts a disk operation unless one is in progress, and returns whether that has completed.
    fn use_disk(&mut self, now: Time) -> Option<()> {
        self.busy_since.get_or_insert(now);
        let is_done = |since: &mut Time| now - *since >= self.disk_delay;
        self.busy_since.take_if(is_done).map(drop)
    }
}
