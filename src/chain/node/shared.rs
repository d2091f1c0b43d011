//! The state that a node's tasks share, and the wakeups between them.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aqueduct_proto::time::Time;
use aqueduct_raft::internal::Audit;
use bytes::Bytes;
use tokio::sync::{Notify, mpsc, oneshot, watch};

use super::clock::Clock;
use super::config::NodeConfig;
use super::problem::Problem;
use crate::control::Control;
use crate::history::Offer;
use crate::loss::Loss;
use crate::machine::{Outcome, StateMachine, Write};
use crate::membership::{Chain, Stamp};
use crate::peers::Peers;
use crate::replica::Replica;
use crate::storage::{Steps, Storage};
use crate::watchdog::Watchdog;
use crate::wire::{ChainName, NodeStatus};

/// The longest time that a replica leaves a neighbor without a message.
const HEARTBEAT_MAX: Duration = Duration::from_millis(100);

pub(super) struct Shared<S: StateMachine> {
    pub(super) config: NodeConfig,
    pub(super) name: ChainName,
    clock: Clock,
    pub(super) peers: Peers,
    pub(super) jobs: mpsc::Sender<Job>,
    pub(super) disk_steps: Steps,
    /// The membership that the replica has adopted, and its lease.
    pub(super) membership: watch::Sender<Option<(Arc<Chain>, u64)>>,
    pub(super) wake_disk: Notify,
    pub(super) wake_downstream: Notify,
    pub(super) wake_upstream: Notify,
    /// Makes the node read the membership again.
    pub(super) wake_control: Notify,
    progress: Notify,
    core: Mutex<Core<S>>,
}

pub(super) struct Core<S: StateMachine> {
    pub(super) replica: Replica<S>,
    pub(super) stamp: Stamp,
    /// The clients that wait for the write at each index.
    pub(super) writers: BTreeMap<u64, oneshot::Sender<Outcome>>,
    /// Whether the control plane may have a final watermark of this head.
    pub(super) holds_responses: bool,
    pub(super) watchdog: Watchdog,
    /// A reason to leave the chain that the watchdog cannot see.
    pub(super) must_leave: Option<String>,
    /// Why the replica last left by itself, until it is a member again.
    pub(super) failure: Option<String>,
    /// The lease under which a record last listed this process.
    pub(super) former_lease: Option<u64>,
    /// The value with which an operator can restart the chain from this replica, while it is down.
    pub(super) loss_to_recover: Option<Loss>,
    pub(super) set_aside: Option<PathBuf>,
    /// The writes in `set_aside`, if that is a file of uncommitted writes.
    pub(super) set_aside_writes: Vec<Write>,
    pub(super) is_disk_busy: bool,
    pub(super) registration: Option<Registration>,
    pub(super) problem: Option<(Problem, String)>,
    pub(super) is_closed: bool,
    pub(super) has_panicked: bool,
}

/// A session with the control plane, and the ID of its lease.
pub(super) type Registration = (Control, u64);

/// Disk work other than appending. The job's `oneshot::Sender` gets the result once it is durable.
pub(super) enum Job {
    /// Stamps the current data.
    Claim(Stamp, oneshot::Sender<()>),
    /// Prepares a joiner for the tail's writes. The result is the value for `Upward::Start`.
    Join(Stamp, Offer, oneshot::Sender<Option<u64>>),
    /// Stores the latest checksum of the state.
    Audit(oneshot::Sender<()>),
    /// Stores a part of a snapshot.
    Chunk { bytes: Bytes, is_first: bool },
    /// Deletes the stored parts of a snapshot.
    Discard,
    /// Replaces the data with the received snapshot, or says what is wrong with the snapshot.
    Install(Stamp, oneshot::Sender<Result<(), String>>),
}

impl<S: StateMachine> Core<S> {
    /// Stops serving. Returns the lease, which may now be revoked.
    pub(super) fn leave(&mut self) -> Option<Registration> {
        self.replica.leave();
        self.writers.clear();
        (self.must_leave, self.holds_responses) = (None, false);
        self.registration.take()
    }

    fn is_serving(&self, now: Time) -> bool {
        let replica = &self.replica;
        replica.role().is_member() && replica.has_lease(now)
    }

    /// Returns the most urgent problem, and its description.
    pub(super) fn problem_at(&self, now: Time) -> Option<(Problem, String)> {
        let lapsed = (self.registration.is_some() && !self.replica.has_lease(now)).then(|| {
            (
                Problem::Lapsed,
                "cannot renew the lease with the control plane".to_owned(),
            )
        });
        let fault = self
            .watchdog
            .fault(now)
            .map(|it| (Problem::Fault(it), it.to_string()));
        let left = || Some((Problem::Left, self.failure.clone()?));
        let known = self.problem.clone().or_else(left);
        let differed = self.replica.audit().and_then(Audit::difference);
        let differed = differed.map(|split| (Problem::OtherState, split.to_string()));
        lapsed
            .or(fault)
            .or(known.filter(|_| !self.is_serving(now)))
            .or(differed)
    }

    /// Returns all that [`Shared::until`] can wait for.
    fn progress(&self) -> impl PartialEq + use<S> {
        let replica = &self.replica;
        let flags = [replica.has_room(), self.is_closed, self.has_panicked];
        (replica.epoch(), replica.committed(), flags)
    }
}

impl<S: StateMachine> Shared<S> {
    pub(super) fn new(
        config: NodeConfig,
        (name, peers): (ChainName, Peers),
        replica: Replica<S>,
        storage: &Storage,
        jobs: mpsc::Sender<Job>,
    ) -> Self {
        Shared {
            core: Mutex::new(Core {
                replica,
                stamp: storage.stamp(),
                writers: BTreeMap::new(),
                holds_responses: false,
                watchdog: Watchdog::new(config.lease),
                must_leave: None,
                failure: None,
                former_lease: None,
                loss_to_recover: None,
                set_aside: storage.resumed_move.clone(),
                set_aside_writes: Vec::new(),
                is_disk_busy: false,
                registration: None,
                problem: None,
                is_closed: false,
                has_panicked: false,
            }),
            config,
            peers,
            name,
            clock: Clock::start(),
            disk_steps: storage.steps(),
            jobs,
            membership: watch::Sender::new(None),
            wake_disk: Notify::new(),
            wake_downstream: Notify::new(),
            wake_upstream: Notify::new(),
            wake_control: Notify::new(),
            progress: Notify::new(),
        }
    }

    pub(super) fn now(&self) -> Time {
        self.clock.now()
    }

    /// Returns how often a replica shows its neighbors that it is alive.
    pub(super) fn heartbeat(&self) -> Duration {
        HEARTBEAT_MAX.min(self.config.lease / 4)
    }

    /// Locks the state for reading. Use [`Shared::with`] to change the replica.
    pub(super) fn lock(&self) -> MutexGuard<'_, Core<S>> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the state, and wakes the tasks that have work as a result.
    pub(super) fn with<T>(&self, change: impl FnOnce(&mut Core<S>) -> T) -> T {
        let mut core = self.lock();
        let (before, could_promote) = (core.progress(), core.replica.may_promote());
        let mark = core.replica.mark();
        let result = catch_unwind(AssertUnwindSafe(|| change(&mut core)));
        if result.is_err() {
            // The state machine may be half updated, so it must be neither read nor stored.
            core.replica.leave();
            core.has_panicked = true;
        }
        while !core.holds_responses
            && let Some((index, outcome)) = core.replica.poll_recorded_outcome()
        {
            if let Some(writer) = core.writers.remove(&index) {
                let _ = writer.send(outcome);
            }
        }
        let replica = &core.replica;
        let has_new_mark = replica.mark() != mark;
        let wakeups = [
            (
                replica.wants_persist() || has_new_mark || core.is_closed,
                &self.wake_disk,
            ),
            (replica.wants_append(), &self.wake_downstream),
            (
                replica.wants_ack() || replica.wants_commit_report(),
                &self.wake_upstream,
            ),
            (replica.may_promote() && !could_promote, &self.wake_control),
        ];
        let has_progressed = core.progress() != before;
        drop(core);
        for (_, task) in wakeups.into_iter().filter(|(is_due, _)| *is_due) {
            task.notify_one();
        }
        if has_progressed {
            self.progress.notify_waiters();
        }
        result.unwrap_or_else(|panic| resume_unwind(panic))
    }

    /// Waits for a condition on the epoch, the role, the committed index or the window.
    pub(super) async fn until(&self, condition: impl Fn(&Core<S>) -> bool) {
        loop {
            let progress = self.progress.notified();
            if condition(&self.lock()) {
                return;
            }
            progress.await;
        }
    }

    /// Records a sign of life from the predecessor.
    pub(super) fn heard(&self) {
        self.lock().watchdog.on_predecessor(self.now());
    }

    /// Runs disk work. Returns `None` if the disk task has ended.
    pub(super) async fn run_job<T>(
        &self,
        job: impl FnOnce(oneshot::Sender<T>) -> Job,
    ) -> Option<T> {
        let (done, result) = oneshot::channel();
        self.jobs.send(job(done)).await.ok()?;
        result.await.ok()
    }

    pub(super) fn set_problem(&self, problem: Option<(Problem, String)>) {
        let before = std::mem::replace(&mut self.lock().problem, problem.clone());
        if let Some((_, problem)) = problem.filter(|it| Some(it) != before.as_ref()) {
            tracing::info!(problem, "the chain replica is not serving");
        }
    }

    pub(super) fn status(&self) -> NodeStatus {
        let core = self.lock();
        let replica = &core.replica;
        let now = self.now();
        NodeStatus {
            id: self.config.id,
            role: replica.role(),
            epoch: replica.epoch(),
            last: replica.last(),
            committed: replica.committed(),
            is_serving: core.is_serving(now),
            problem: core.problem_at(now).map(|it| it.1),
        }
    }
}
