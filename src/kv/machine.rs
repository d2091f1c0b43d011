//! [`KvStore`], the store's replicated state in memory and on disk.

mod dirty;
mod open;
mod persist;
mod rebase;

use std::fmt::{self, Debug};
use std::fs::File;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aqueduct_net::system_clock;
use aqueduct_proto::time::Time;
use aqueduct_raft::NetTypes;
use aqueduct_raft::internal::{
    Adapter, Applied, BasicTypes, DiskFailure, LeaderId, Replicated, SnapshotDir, check_applied,
};
use bytes::Bytes;
use openraft::EntryPayload;
use openraft::type_config::alias::EntryOf;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};

use self::dirty::Dirty;
pub(super) use self::rebase::{members_of, rebase};
use super::answer::{Answer, Change};
use super::clock::{ExpiryId, LeaseClock, NotHeld, Renewal};
use super::command::{Cmd, Request};
use super::disk::{Disk, StoreError, guarded};
use super::events::{EventLog, Watched, Watcher, Watchers};
use super::limits::Limits;
use super::snapshot::{read_snapshot, read_snapshot_head};
use super::state::{Position, StateMachine};

/// The maximum number of expiries that are proposed in one batch.
const EXPIRED_MAX: usize = 512;
/// The longest sleep of the expiry task. A new, earlier deadline wakes the task sooner.
const NO_DEADLINE: Duration = Duration::from_secs(60);

openraft::declare_raft_types!(
    /// The store's openraft type configuration.
    pub KvTypes: D = Requests, R = Vec<Answer>, LeaderId = LeaderId
);

impl NetTypes for KvTypes {
    type Machine = Adapter<KvStore>;
}

impl BasicTypes for KvTypes {
    type Store = KvStore;
}

/// The requests of one log entry, which share a revision.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Requests(pub Vec<Request>);

/// It shows no key or value, because openraft logs entries.
impl fmt::Display for Requests {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} requests", self.0.len())
    }
}

/// A node's state, held in memory and persisted with redb. Clones share it.
///
/// After a crash, the state is at least as new as the last complete snapshot, and openraft replays
/// the log from there. Receiving a corrupt snapshot never changes the state, and the sending node
/// builds a new snapshot.
#[derive(Clone)]
pub struct KvStore {
    shared: Arc<Shared>,
    /// Delays [`KvStore::close`]. A view has none.
    _in_use: Option<watch::Receiver<()>>,
}

struct Shared {
    limits: Limits,
    state: Mutex<Current>,
    disk: Mutex<Disk>,
    failure: DiskFailure,
    files: Arc<SnapshotDir>,
    /// Publishes the index of the last applied entry.
    applied: watch::Sender<u64>,
    /// Has a receiver for each handle that may use the files.
    users: watch::Sender<()>,
    watchers: Arc<Watchers>,
    /// Notified when the earliest lease or session deadline moves earlier.
    earlier_deadline: Notify,
}

/// The state, openraft's metadata, and the data derived from changes: deadlines, events and unsaved
/// items.
struct Current {
    state: StateMachine,
    engine: Applied,
    leases: LeaseClock,
    events: EventLog,
    dirty: Dirty,
}

impl KvStore {
    /// Returns the store's limits.
    pub(super) fn limits(&self) -> &Limits {
        &self.shared.limits
    }

    /// Runs a closure on the current state. It blocks the application of entries, so keep it brief.
    pub fn read<T>(&self, f: impl FnOnce(&StateMachine) -> T) -> T {
        f(&self.shared.current().state)
    }

    /// Returns the index of the last applied entry.
    pub fn applied_index(&self) -> u64 {
        *self.shared.applied.borrow()
    }

    /// Waits until the entry at this index is applied.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn wait_applied(&self, index: u64) {
        let mut applied = self.shared.applied.subscribe();
        let done = applied.wait_for(|applied| *applied >= index).await;
        debug_assert!(done.is_ok(), "the sender lives in the store");
    }
}

impl Replicated for KvStore {
    type Entry = EntryOf<KvTypes>;
    type Reply = Vec<Answer>;
    /// A snapshot is written from the state's file, which has transactions.
    type Frozen = ();
    type Loaded = StateMachine;

    async fn applied(&self) -> io::Result<Applied> {
        Ok(self.shared.current().engine.clone())
    }

    async fn apply(&self, entries: Vec<Self::Entry>) -> io::Result<Vec<Vec<Answer>>> {
        let answers = self.shared.apply(entries).map_err(io::Error::other)?;
        self.flush_if_due().await.map(|()| answers)
    }

    fn freeze(&self) -> io::Result<()> {
        Ok(())
    }

    fn write_snapshot(&self, (): (), to: &File) -> io::Result<Applied> {
        self.shared.guarded(|it| it.write_snapshot(to))
    }

    fn snapshot_position(&self, mut from: &File) -> io::Result<Applied> {
        let head = read_snapshot_head(&mut from, &self.shared.limits).map_err(io::Error::other)?;
        read_engine(&head.1).map_err(io::Error::other)
    }

    fn read_snapshot(&self, mut from: &File) -> io::Result<(u64, StateMachine)> {
        let state = read_snapshot(&mut from, &self.shared.limits).map_err(io::Error::other)?;
        Ok((state.applied().index, state))
    }

    fn install(&self, state: StateMachine) -> io::Result<()> {
        self.shared.guarded(|it| it.install(state))
    }

    fn files(&self) -> &Arc<SnapshotDir> {
        &self.shared.files
    }

    fn state_bytes(&self) -> u64 {
        u64::try_from(self.read(|state| state.bytes())).unwrap_or(u64::MAX)
    }

    fn disk_failure(&self) -> DiskFailure {
        self.shared.failure.clone()
    }
}

/// Methods for the node that owns the store.
impl KvStore {
    /// Returns a handle for reading, which [`KvStore::close`] does not wait for.
    pub(super) fn view(&self) -> Self {
        KvStore {
            shared: self.shared.clone(),
            _in_use: None,
        }
    }

    /// Closes the file once only views are left. Call it on a view.
    pub(super) async fn close(self) {
        self.shared.users.closed().await;
        // A failure is reported through `disk_failure`.
        let _ = tokio::task::spawn_blocking(move || self.shared.close()).await;
    }

    /// Sets the term in which this node is the leader (`None` if it is not), and returns the expiry
    /// commands that are due.
    pub(super) fn update_leadership(&self, term: Option<u64>) -> Vec<Cmd> {
        let now = system_clock::boot();
        let current = &mut *self.shared.current();
        if current.leases.term() != term {
            match term {
                Some(term) => current.leases.lead(now, term, &current.state),
                None => current.leases.follow(),
            }
        }
        let expired = std::iter::from_fn(|| current.leases.poll_expired(now));
        expired.take(EXPIRED_MAX).collect()
    }

    /// Returns the time until the next lease or session expires, at most [`NO_DEADLINE`].
    pub(super) fn until_expiry(&self) -> Duration {
        let now = system_clock::boot();
        let next = self.shared.current().leases.poll_timeout();
        next.map_or(NO_DEADLINE, |next| next - now).min(NO_DEADLINE)
    }

    /// Waits until a deadline is set that is earlier than [`until_expiry`](Self::until_expiry)
    /// reported. Only one task may wait.
    pub(super) async fn earlier_deadline(&self) {
        self.shared.earlier_deadline.notified().await;
    }

    pub(super) fn begin_renewal(&self, id: ExpiryId) -> Result<Renewal, NotHeld> {
        self.shared.current().leases.begin_renewal(id)
    }

    /// Completes a renewal, and returns whether it succeeded.
    pub(super) fn renew(&self, renewal: Renewal) -> bool {
        let now = system_clock::boot();
        self.shared.current().leases.renew(now, renewal).is_ok()
    }

    /// Returns whether retrying a failed renewal may succeed. That requires that the lease or
    /// session still exists. If this node is tracking deadlines as the leader, the deadline must
    /// also not have passed.
    pub(super) fn may_renew(&self, id: ExpiryId) -> bool {
        let current = self.shared.current();
        let exists = match id {
            ExpiryId::Lease(id) => current.state.lease_ttl_ms(id).is_some(),
            ExpiryId::Session(client) => current.state.has_session(client),
        };
        let leases = &current.leases;
        exists && (leases.term().is_none() || leases.begin_renewal(id).is_ok())
    }

    /// Subscribes to the events under a prefix.
    pub(super) fn watcher(&self, prefix: &Bytes) -> Watcher {
        self.shared.watchers.watch(prefix)
    }

    pub(super) fn events_after(&self, prefix: &[u8], after: u64) -> Watched {
        let current = self.shared.current();
        let applied = current.state.applied().index;
        current.events.after(prefix, after, applied)
    }
}

impl Shared {
    fn current(&self) -> MutexGuard<'_, Current> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs disk I/O, and stops the node if that finds the state's file damaged.
    fn guarded<T>(&self, work: impl FnOnce(&Self) -> Result<T, StoreError>) -> io::Result<T> {
        guarded(&self.failure, || work(self)).map_err(io::Error::other)
    }

    fn apply(&self, entries: Vec<EntryOf<KvTypes>>) -> Result<Vec<Vec<Answer>>, StoreError> {
        let mut current = self.current();
        let (mut answers, mut changes) = (Vec::new(), Vec::new());
        let now = system_clock::boot();
        let due = current.leases.poll_timeout();
        for entry in entries {
            let begin = changes.len();
            answers.push(current.apply(entry, &mut changes));
            current.record_changes(now, &changes[begin..]);
        }
        let engine = write_engine(&current.engine)?;
        current.state.set_engine(engine);
        let applied = current.state.applied();
        let is_earlier = match (due, current.leases.poll_timeout()) {
            (Some(before), Some(now)) => now < before,
            (before, now) => before.is_none() && now.is_some(),
        };
        let wakes_all = current.events.take_turnover();
        drop(current);
        if wakes_all {
            self.watchers.wake_all();
        }
        self.applied.send_replace(applied.index);
        if is_earlier {
            self.earlier_deadline.notify_one();
        }
        for change in &changes {
            if let Change::Record { key, .. } = change {
                self.watchers.on_event(key);
            }
        }
        Ok(answers)
    }

    /// Replaces the state with that of a received snapshot. The snapshot's file must already be
    /// stored as the current snapshot.
    fn install(&self, state: StateMachine) -> Result<(), StoreError> {
        let engine = read_engine(state.engine())?;
        let disk = self.disk();
        disk.replace(&state)?;
        let applied = state.applied();
        // This discards no lease or session deadlines, because only a leader tracks them, and a
        // leader never installs a snapshot.
        let installed = Current::new(state, engine);
        let before = std::mem::replace(&mut *self.current(), installed);
        drop(disk);
        self.applied.send_replace(applied.index);
        self.watchers.wake_all();
        // Freeing a large state is slow, so do it after releasing the locks.
        drop(before);
        Ok(())
    }
}

impl Current {
    fn new(state: StateMachine, engine: Applied) -> Self {
        let events = EventLog::since(state.applied().index);
        Current {
            state,
            engine,
            leases: LeaseClock::new(),
            events,
            dirty: Dirty::default(),
        }
    }

    fn record_changes(&mut self, now: Time, changes: &[Change]) {
        let rev = self.state.applied().index;
        for change in changes {
            self.leases.on_change(now, change);
            self.events.on_change(rev, change);
            self.dirty.on_change(change);
        }
    }

    fn apply(&mut self, entry: EntryOf<KvTypes>, changes: &mut Vec<Change>) -> Vec<Answer> {
        let id = entry.log_id;
        let at = Position {
            index: id.index,
            term: id.leader_id.term,
        };
        self.engine.last = Some(id);
        match entry.payload {
            EntryPayload::Normal(Requests(requests)) => {
                let applied = self.state.apply_all(at, &requests).into_iter();
                let answers = applied.map(|applied| {
                    changes.extend(applied.changes);
                    applied.answer
                });
                return answers.collect();
            }
            EntryPayload::Blank => {}
            EntryPayload::Membership(membership) => self.engine.set_members(membership),
        }
        self.state.skip(at);
        Vec::new()
    }
}

/// Decodes openraft's part of a state, which a new state lacks.
fn read_engine(bytes: &[u8]) -> Result<Applied, StoreError> {
    if bytes.is_empty() {
        return Ok(Applied::default());
    }
    check_applied(bytes)?;
    postcard::from_bytes(bytes).map_err(|error| StoreError::Damaged {
        what: format!("position and membership: {error}"),
    })
}

fn write_engine(engine: &Applied) -> Result<Bytes, StoreError> {
    let bytes = postcard::to_stdvec(engine).map_err(io::Error::other)?;
    Ok(bytes.into())
}

impl Debug for KvStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KvStore")
            .field("applied", &self.applied_index())
            .finish_non_exhaustive()
    }
}
