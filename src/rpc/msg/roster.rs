//! [`Roster`]: the connections of a pool, as a value: which one a call takes, when another is opened, when one is given up.
//!
//! ```text
//!            choose                      on_opened
//!  (none) ----------> connecting ------------------------> open: the idlest takes the call
//!             ^            |  on_failed                      |
//!             |            v                                 |  closed, leaving, idle too long
//!             +------ pause (backoff) <-- soon after it was opened
//! ```
//!
//! It opens nothing itself. Threads and tasks drive it alike.

use std::collections::BTreeMap;
use std::time::Duration;

use aqueduct_proto::time::Time;

use super::backoff::Backoff;
use super::client::ClientConfig;
use super::error::RpcError;
use super::session::CALLS_MAX;

/// Nobody tells when a call ends: so often those look who wait for a connection of another class to become idle.
const LOOK: Duration = Duration::from_millis(20);
/// Time between two looks whether the calls of connections that leave are answered.
const LEAVING_LOOK: Duration = Duration::from_secs(1);
/// So long a call waits for a further connection rather than to share one that is open.
const SHARE_AFTER: Duration = Duration::from_millis(250);

/// A connection that ends sooner was of no use, however short the pauses are.
const PROVEN_AFTER: Duration = Duration::from_secs(1);
/// So long an attempt to connect may take, however short its caller waits: some round trips of a long path, and a loss.
const ATTEMPT: Duration = Duration::from_secs(3);
/// Connections that are held for their last answers alone. A server that leaves has one or a few; one that says so again and again, and
/// never answers, has no more than these.
const LEAVING_MAX: usize = 64;

/// Settings for a connection pool.
#[derive(Clone, Debug)]
pub struct PoolConfig {
    /// The settings of each connection.
    pub client: ClientConfig,
    /// The maximum number of connections per class, at least 1. Default 1.
    pub per_class: usize,
    /// The maximum number of connections across all classes, at least 1. Default 64.
    pub connections: usize,
    /// How long a call waits for a connection, within its own timeout. Zero allows one attempt. An
    /// attempt continues for at least 3 s for later callers. Default [`PoolConfig::AUTO_WAIT`].
    pub wait: Duration,
    /// Callers per class that may wait. Further ones get [`RpcError::Overloaded`]. Default 1,024.
    pub waiting: usize,
    /// The maximum number of retries of a call that was not executed or has an idempotency key,
    /// within its timeout. Default [`PoolConfig::AUTO_REPEATS`].
    pub repeats: u32,
    /// The first delay before reconnecting or retrying. It doubles up to `pause_max`, with ±20%
    /// jitter. Default 50 ms.
    pub pause_min: Duration,
    /// The maximum delay before reconnecting or retrying. Default 1 s.
    pub pause_max: Duration,
    /// How long a connection may carry no calls before it is closed, or `None` for no limit.
    /// Default 5 min.
    pub idle_timeout: Option<Duration>,
}

impl Default for PoolConfig {
    fn default() -> Self {
        PoolConfig {
            client: ClientConfig::default(),
            per_class: 1,
            connections: 64,
            wait: PoolConfig::AUTO_WAIT,
            waiting: 1_024,
            repeats: PoolConfig::AUTO_REPEATS,
            pause_min: Duration::from_millis(50),
            pause_max: Duration::from_secs(1),
            idle_timeout: Some(Duration::from_secs(300)),
        }
    }
}

impl PoolConfig {
    /// The value of [`wait`](PoolConfig::wait) that waits until the call's deadline, or for 10 s if
    /// there is none. It differs from an explicit 10 s by one nanosecond.
    pub const AUTO_WAIT: Duration = Duration::new(10, 1);
    /// The value of [`repeats`](PoolConfig::repeats) that retries until the call's deadline, or 3
    /// times if there is none.
    pub const AUTO_REPEATS: u32 = u32::MAX - 1;

    /// So long an attempt to connect lasts that would by itself last for `own`: as long as its caller waits, but long enough to succeed
    /// for the next one.
    pub(super) fn attempt_timeout(&self, own: Duration) -> Duration {
        if self.wait.is_zero() {
            own
        } else {
            own.min(self.wait.max(ATTEMPT))
        }
    }

    /// How the client of a new connection is configured.
    pub(super) fn client(&self) -> ClientConfig {
        let mut client = self.client.clone();
        client.hello_timeout = self.attempt_timeout(client.hello_timeout);
        client
    }

    /// Returns settings that neither wait nor retry.
    pub fn fail_fast(client: ClientConfig, per_class: usize) -> Self {
        PoolConfig {
            client,
            per_class,
            connections: usize::MAX,
            wait: Duration::ZERO,
            repeats: 0,
            pause_min: Duration::ZERO,
            pause_max: Duration::ZERO,
            idle_timeout: None,
            ..PoolConfig::default()
        }
    }
}

/// The status of a pool's connections in one class.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PoolState {
    /// Connections that are ready for calls.
    pub open: usize,
    /// Connections that are being opened.
    pub connecting: usize,
    /// Calls in progress.
    pub calls: usize,
    /// Callers waiting for a connection.
    pub waiting: usize,
    /// The remaining backoff before the next connection attempt.
    pub pause: Option<Duration>,
    /// The error of the last connection attempt. It is cleared when an attempt succeeds.
    pub last_error: Option<RpcError>,
}

/// A connection, as far as a roster asks.
pub(super) trait Member: Clone {
    /// Why it takes no calls any more; `None`: it does.
    fn failure(&self) -> Option<RpcError>;
    /// Calls that wait for their answers.
    fn calls(&self) -> usize;
}

/// What a caller is to do.
#[derive(Debug)]
pub(super) enum Choice<C> {
    /// Take this connection.
    Take(C),
    /// Open one, and tell the roster what came of it. Ask again at that time at the latest: another may do.
    Connect(Option<Time>),
    /// Wait until the roster is told of something, but not beyond that time.
    Wait(Option<Time>),
}

#[derive(Debug)]
struct Row<C> {
    client: C,
    /// When it was opened, until it has proved its worth.
    is_new_since: Option<Time>,
    /// When a call was last seen on it.
    used: Time,
}

#[derive(Debug)]
struct Rows<C> {
    rows: Vec<Row<C>>,
    connecting: usize,
    /// When the attempts under way began.
    began: Time,
    waiting: usize,
    backoff: Backoff,
    /// No attempt before then.
    pause_until: Time,
    last_error: Option<RpcError>,
    /// Attempts that ever failed.
    failures: u64,
}

/// The connections of all classes.
#[derive(Debug)]
pub(super) struct Roster<C> {
    config: PoolConfig,
    classes: BTreeMap<Class, Rows<C>>,
    seed: u64,
    /// They take no further calls, but answer those that they have. Oldest first.
    leaving: Vec<C>,
    /// Given up: to be dropped once nobody holds a lock, for that runs what waits for their calls.
    gone: Vec<C>,
}

impl<C: Member> Roster<C> {
    pub(super) fn new(config: PoolConfig, seed: u64) -> Self {
        Roster {
            config,
            classes: BTreeMap::new(),
            seed,
            leaving: Vec::new(),
            gone: Vec::new(),
        }
    }

    /// What was given up since the last time, for its owner to drop.
    pub(super) fn take_gone(&mut self) -> Vec<C> {
        std::mem::take(&mut self.gone)
    }

    fn rows(&mut self, class: Class) -> &mut Rows<C> {
        let PoolConfig {
            pause_min,
            pause_max,
            ..
        } = self.config;
        let seed = self.seed ^ u64::from(class.0);
        self.classes.entry(class).or_insert_with(|| Rows {
            rows: Vec::new(),
            connecting: 0,
            began: Time::ZERO,
            waiting: 0,
            backoff: Backoff::new(pause_min, pause_max, seed),
            pause_until: Time::ZERO,
            last_error: None,
            failures: 0,
        })
    }

    /// What a caller of this class is to do now.
    pub(super) fn choose(&mut self, now: Time, class: Class) -> Choice<C> {
        self.sweep(now);
        let per_class = self.config.per_class.max(1);
        let may_open = self.make_room(class);
        let may_wait = !self.config.wait.is_zero();
        let rows = self.rows(class);
        let is_full = rows.rows.len() + rows.connecting >= per_class;
        let is_paused = now < rows.pause_until;
        let is_slow = rows.connecting > 0 && now >= rows.began + SHARE_AFTER;
        let has_one = !rows.rows.is_empty();
        let idlest = rows.rows.iter_mut().min_by_key(|row| row.client.calls());
        // One that has as many calls as it may is of no more use than none.
        let has_room = |row: &&mut Row<C>| row.client.calls() < CALLS_MAX || !may_wait;
        if let Some(row) = idlest.filter(has_room) {
            if row.client.calls() == 0 || is_full || is_paused || is_slow || !may_open {
                row.used = now;
                return Choice::Take(row.client.clone());
            }
        } else if is_full && !has_one {
            return Choice::Wait(None);
        } else if is_full || !may_open {
            return Choice::Wait(Some(now + LOOK));
        } else if is_paused {
            return Choice::Wait(Some(rows.pause_until));
        }
        if rows.connecting == 0 {
            rows.began = now;
        }
        rows.connecting += 1;
        Choice::Connect(has_one.then(|| now + SHARE_AFTER))
    }

    /// Whether there may be one more, after an idle one of another class was closed for it.
    fn make_room(&mut self, class: Class) -> bool {
        let most = self.config.connections.max(1);
        let all = |rows: &Rows<C>| rows.rows.len() + rows.connecting;
        if self.classes.values().map(all).sum::<usize>() < most {
            return true;
        }
        let has_some = self.classes.get(&class).is_some_and(|rows| all(rows) > 0);
        let others = self.classes.iter_mut().filter(|(of, _)| **of != class);
        for (_, rows) in others.filter(|_| !has_some) {
            let idle = rows.rows.iter().position(|row| row.client.calls() == 0);
            if let Some(at) = idle {
                self.gone.push(rows.rows.remove(at).client);
                return true;
            }
        }
        false
    }

    /// The connection that was to be opened is open.
    pub(super) fn on_opened(&mut self, now: Time, class: Class, client: C) {
        let rows = self.rows(class);
        rows.connecting = rows.connecting.saturating_sub(1);
        rows.last_error = None;
        rows.rows.push(Row {
            client,
            is_new_since: Some(now),
            used: now,
        });
    }

    /// The connection that was to be opened could not be.
    pub(super) fn on_failed(&mut self, now: Time, class: Class, error: RpcError) {
        let rows = self.rows(class);
        rows.connecting = rows.connecting.saturating_sub(1);
        rows.on_failed(now, error);
    }

    /// How many attempts have failed so far: whoever sees the number grow has seen one fail.
    pub(super) fn failures(&mut self, now: Time, class: Class) -> u64 {
        self.sweep(now);
        self.rows(class).failures
    }

    /// Until when a caller may wait for a connection whose call ends then.
    pub(super) fn patience(&self, now: Time, end: Time) -> Time {
        let wait = self.config.wait;
        if wait.is_zero() {
            // For the attempt that it sees fail or succeed.
            end
        } else if wait == PoolConfig::AUTO_WAIT && end < Time::MAX {
            end
        } else {
            end.min(now + wait)
        }
    }

    /// Why a caller who came when `failures` attempts had failed, and can wait until `until`, should not wait any longer. While a
    /// connection has room he need not wait.
    pub(super) fn verdict(
        &mut self,
        now: Time,
        class: Class,
        (failures, until): (u64, Time),
    ) -> Option<RpcError> {
        // One that has ended since it was opened has room for nobody.
        self.sweep(now);
        let rows = &self.rows(class).rows;
        let is_crowded = !rows.is_empty();
        if rows.iter().any(|row| row.client.calls() < CALLS_MAX) {
            return None;
        }
        let is_patient = !self.config.wait.is_zero();
        let has_failed = self.rows(class).failures > failures;
        let error = if is_crowded {
            RpcError::Overloaded
        } else {
            self.failure(class)
        };
        let is_hopeless = has_failed && !(is_patient && may_pass(&error));
        (is_hopeless || now >= until).then_some(error)
    }

    /// A caller begins to wait; false if too many do.
    pub(super) fn begin_to_wait(&mut self, class: Class) -> bool {
        let most = self.config.waiting;
        let rows = self.rows(class);
        let may_wait = rows.waiting < most;
        rows.waiting += usize::from(may_wait);
        may_wait
    }

    pub(super) fn end_to_wait(&mut self, class: Class) {
        let rows = self.rows(class);
        rows.waiting = rows.waiting.saturating_sub(1);
    }

    /// Why a caller who does not wait any longer has no connection.
    fn failure(&mut self, class: Class) -> RpcError {
        let last = self.rows(class).last_error.clone();
        last.unwrap_or_else(|| RpcError::NotSent("connecting timed out".into()))
    }

    /// Gives up what is closed, silent, or idle for too long; when to look again.
    pub(super) fn sweep(&mut self, now: Time) -> Option<Time> {
        let PoolConfig {
            idle_timeout,
            pause_max,
            ..
        } = self.config;
        let proven_after = pause_max.max(PROVEN_AFTER);
        let (mut next, mut left): (Option<Time>, _) = (None, std::mem::take(&mut self.leaving));
        for rows in self.classes.values_mut() {
            let mut early = None;
            rows.rows.retain_mut(|row| {
                if row.client.calls() > 0 {
                    row.used = now;
                }
                let is_proven = row.is_new_since.is_some_and(|at| now >= at + proven_after);
                if is_proven {
                    row.is_new_since = None;
                    rows.backoff.reset();
                }
                let failure = row.client.failure();
                let idle_at = idle_timeout.map(|timeout| row.used + timeout);
                let stays = failure.is_none() && idle_at.is_none_or(|at| now < at);
                if stays {
                    next = idle_at.into_iter().chain(next).min();
                } else {
                    left.push(row.client.clone());
                    early = failure
                        .filter(|_| row.is_new_since.is_some())
                        .or(early.take());
                }
                stays
            });
            // Whoever takes connections and ends them at once is not asked more often than one who takes none.
            if let Some(error) = early {
                rows.on_failed(now, error);
            }
        }
        self.part_with(left);
        let leaving = (!self.leaving.is_empty()).then(|| now + LEAVING_LOOK);
        leaving.into_iter().chain(next).min()
    }

    /// Gives these up once their calls are answered: whoever made those may hold no handle of his own.
    fn part_with(&mut self, left: Vec<C>) {
        let is_busy = |client: &C| client.calls() > 0;
        let (mut leaving, gone): (Vec<C>, Vec<C>) = left.into_iter().partition(is_busy);
        let excess = leaving.len().saturating_sub(LEAVING_MAX);
        self.gone.extend(gone);
        self.gone.extend(leaving.drain(..excess));
        self.leaving = leaving;
    }

    pub(super) fn state(&mut self, now: Time, class: Class) -> PoolState {
        self.sweep(now);
        let Some(rows) = self.classes.get(&class) else {
            return PoolState::default();
        };
        PoolState {
            open: rows.rows.len(),
            connecting: rows.connecting,
            calls: rows.rows.iter().map(|row| row.client.calls()).sum(),
            waiting: rows.waiting,
            pause: (now < rows.pause_until).then(|| rows.pause_until - now),
            last_error: rows.last_error.clone(),
        }
    }

    /// Connections that are open.
    pub(super) fn open(&self) -> usize {
        let rows = self.classes.values().flat_map(|rows| &rows.rows);
        rows.filter(|row| row.client.failure().is_none()).count()
    }
}

impl<C> Rows<C> {
    /// There will be a pause before the next attempt, longer than the last one.
    fn on_failed(&mut self, now: Time, error: RpcError) {
        self.pause_until = now + self.backoff.next_pause();
        self.last_error = Some(error);
        self.failures += 1;
    }
}

/// Whether a failure to connect may pass by itself.
fn may_pass(error: &RpcError) -> bool {
    !matches!(error, RpcError::WrongPeer(_) | RpcError::Protocol(_))
}

/// A traffic class. Classes use separate connections, and any number is valid.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Class(pub u8);

impl Class {
    /// The class for small, urgent calls, such as heartbeats, votes and lookups.
    pub const CONTROL: Class = Class(0);
    /// Ordinary calls.
    pub const NORMAL: Class = Class(1);
    /// The class for large transfers, such as files and snapshots.
    pub const BULK: Class = Class(2);
}

#[cfg(test)]
mod tests;
