//! The sans-I/O state of a pool. It decides which connection a call uses, and when connections are
//! opened and closed. Each traffic [`Class`], such as control or bulk, has its own connections.
//!
//! ```text
//!            choose                      on_opened
//!  (none) ----------> connecting ------------------> open: the least loaded takes the call
//!             ^            |  on_failed                |
//!             |            v                           |  closed, draining or idle too long
//!             +-------- backoff <-- if it failed soon after opening
//! ```
//!
//! The async pool drives this state machine, and opens the connections for it.

use std::collections::BTreeMap;
use std::time::Duration;

use aqueduct_proto::time::Time;

use super::backoff::Backoff;
use super::client_config::ClientConfig;
use super::error::RpcError;
use super::session::CALLS_MAX;
use super::setters::setters;

/// How often waiting callers poll for a usable connection. They must poll because they are not
/// woken when a call finishes.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often to check whether the calls have finished on connections that accept no new calls.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a call waits for an additional connection before it shares a busy one.
const SHARE_AFTER: Duration = Duration::from_millis(250);

/// A connection that fails within this time of opening counts as a failed connection attempt. This
/// threshold is not reduced if the maximum backoff is shorter.
const STABLE_AFTER: Duration = Duration::from_secs(1);
/// The minimum time allowed for a connection attempt, even if its caller stops waiting sooner. It
/// covers a few RTTs of a long path and one packet loss.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_secs(3);
/// The maximum number of draining connections, which accept no new calls but still await responses.
/// This bounds the cost of a server that keeps sending GOAWAY and never responds.
const DRAINING_MAX: usize = 64;

/// How long a call without a deadline waits for a connection by default.
const DEFAULT_WAIT: Duration = Duration::from_secs(10);

/// Settings for a connection pool.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PoolConfig {
    /// The settings of each connection.
    pub client: ClientConfig,
    /// The maximum number of connections per traffic [`Class`], at least 1. Default 1.
    pub per_class: usize,
    /// The maximum number of connections across all traffic classes, at least 1. Default 64.
    pub connections: usize,
    /// How long a call waits for a connection, within the call's own timeout. With zero, it waits
    /// for one connection attempt. An attempt may run for at least 3 s even if its caller stops
    /// waiting, so that later callers can use it. With the default, `None`, a call
    /// waits until its deadline, or for 10 s if it has none.
    pub wait: Option<Duration>,
    /// The maximum number of callers per traffic [`Class`] that may wait for a connection. Further
    /// callers get [`RpcError::Overloaded`]. Default 1,024.
    pub waiting: usize,
    /// The maximum number of retries of a call that was not executed or has an idempotency key,
    /// within its timeout. With the default, `None`, a call is retried until its deadline, or 3 times
    /// if it has none.
    pub retries_max: Option<u32>,
    /// The first delay before reconnecting or retrying. It doubles up to `backoff_max`, with ±20%
    /// jitter. Default 50 ms.
    pub backoff_min: Duration,
    /// The maximum delay before reconnecting or retrying. Default 1 s.
    pub backoff_max: Duration,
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
            wait: None,
            waiting: 1_024,
            retries_max: None,
            backoff_min: Duration::from_millis(50),
            backoff_max: Duration::from_secs(1),
            idle_timeout: Some(Duration::from_secs(300)),
        }
    }
}

impl PoolConfig {
    setters! {
        with_client(client: ClientConfig);
        with_per_class(per_class: usize);
        with_connections(connections: usize);
        with_wait(wait: Duration) => Some;
        with_waiting(waiting: usize);
        with_retries_max(retries_max: u32) => Some;
        with_idle_timeout(idle_timeout: Option<Duration>);
    }

    /// Sets [`backoff_min`](PoolConfig::backoff_min) and [`backoff_max`](PoolConfig::backoff_max), the
    /// first and the longest delay before reconnecting or retrying.
    #[must_use]
    pub fn with_backoff(mut self, min: Duration, max: Duration) -> Self {
        (self.backoff_min, self.backoff_max) = (min, max);
        self
    }

    /// Returns the timeout of a connection attempt. The parameter `own` is the stream's connect
    /// timeout, which is capped at the time that a caller waits. The cap is at least
    /// [`ATTEMPT_TIMEOUT_MIN`], so that the attempt can still succeed for later callers.
    pub(super) fn attempt_timeout(&self, own: Duration) -> Duration {
        match self.wait.unwrap_or(DEFAULT_WAIT) {
            Duration::ZERO => own,
            wait => own.min(wait.max(ATTEMPT_TIMEOUT_MIN)),
        }
    }

    /// Returns the client settings for a new connection.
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
            wait: Some(Duration::ZERO),
            retries_max: Some(0),
            backoff_min: Duration::ZERO,
            backoff_max: Duration::ZERO,
            idle_timeout: None,
            ..PoolConfig::default()
        }
    }
}

/// The status of a pool's connections for one traffic [`Class`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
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
    pub backoff: Option<Duration>,
    /// The error of the last connection attempt. It is cleared when an attempt succeeds.
    pub last_error: Option<RpcError>,
}

/// What the pool needs to know about a connection.
pub(super) trait PooledClient: Clone {
    /// Returns the reason why the connection accepts no more calls, if any.
    fn failure(&self) -> Option<RpcError>;
    /// Returns the number of calls awaiting a response.
    fn calls(&self) -> usize;
}

/// The next step for a caller that needs a connection.
#[derive(Debug)]
pub(super) enum Choice<C> {
    /// Use this connection.
    Take(C),
    /// The caller must open a connection and report the result. If a time is given and the attempt
    /// is still running then, it calls `choose` again, which may select a busy connection instead.
    Connect(Option<Time>),
    /// Wait until a connection attempt ends, or until the given time.
    Wait(Option<Time>),
}

#[derive(Debug)]
struct Connection<C> {
    client: C,
    /// When the connection was opened, or `None` once it has lasted long enough to reset the
    /// backoff.
    is_new_since: Option<Time>,
    /// When the connection was last seen to carry a call.
    used: Time,
}

#[derive(Debug)]
struct Group<C> {
    connections: Vec<Connection<C>>,
    connecting: usize,
    /// When the current connection attempts began.
    began: Time,
    waiting: usize,
    backoff: Backoff,
    /// The earliest time for the next connection attempt.
    retry_at: Time,
    last_error: Option<RpcError>,
    /// The total number of failed connection attempts.
    failures: u64,
}

/// The state of a pool: its connections, grouped by traffic [`Class`].
#[derive(Debug)]
pub(super) struct PoolCore<C> {
    config: PoolConfig,
    classes: BTreeMap<Class, Group<C>>,
    seed: u64,
    /// The connections that accept no new calls but still await responses, oldest first.
    draining: Vec<C>,
    /// The removed connections. They must be dropped outside the lock, because dropping a
    /// connection runs the callbacks of its calls.
    removed: Vec<C>,
}

impl<C: PooledClient> PoolCore<C> {
    pub(super) fn new(config: PoolConfig, seed: u64) -> Self {
        PoolCore {
            config,
            classes: BTreeMap::new(),
            seed,
            draining: Vec::new(),
            removed: Vec::new(),
        }
    }

    /// Returns the connections removed since the last call, for the driver to drop outside the
    /// lock.
    pub(super) fn take_removed(&mut self) -> Vec<C> {
        std::mem::take(&mut self.removed)
    }

    fn group(&mut self, class: Class) -> &mut Group<C> {
        let PoolConfig {
            backoff_min,
            backoff_max,
            ..
        } = self.config;
        let seed = self.seed ^ u64::from(class.0);
        self.classes.entry(class).or_insert_with(|| Group {
            connections: Vec::new(),
            connecting: 0,
            began: Time::ZERO,
            waiting: 0,
            backoff: Backoff::new(backoff_min, backoff_max, seed),
            retry_at: Time::ZERO,
            last_error: None,
            failures: 0,
        })
    }

    /// Returns the next step for a caller that needs a connection of this traffic class.
    pub(super) fn choose(&mut self, now: Time, class: Class) -> Choice<C> {
        self.sweep(now);
        let per_class = self.config.per_class.max(1);
        let may_open = self.make_room(class);
        let may_wait = self.config.wait != Some(Duration::ZERO);
        let group = self.group(class);
        let is_full = group.connections.len() + group.connecting >= per_class;
        let is_backing_off = now < group.retry_at;
        let is_slow = group.connecting > 0 && now >= group.began + SHARE_AFTER;
        let has_one = !group.connections.is_empty();
        let least_loaded = group
            .connections
            .iter_mut()
            .min_by_key(|connection| connection.client.calls());
        // Skip a connection at its call limit, unless the pool never waits.
        let has_room =
            |connection: &&mut Connection<C>| connection.client.calls() < CALLS_MAX || !may_wait;
        if let Some(connection) = least_loaded.filter(has_room) {
            if connection.client.calls() == 0 || is_full || is_backing_off || is_slow || !may_open {
                connection.used = now;
                return Choice::Take(connection.client.clone());
            }
        } else if is_full && !has_one {
            return Choice::Wait(None);
        } else if is_full || !may_open {
            return Choice::Wait(Some(now + IDLE_POLL_INTERVAL));
        } else if is_backing_off {
            return Choice::Wait(Some(group.retry_at));
        }
        if group.connecting == 0 {
            group.began = now;
        }
        group.connecting += 1;
        Choice::Connect(has_one.then(|| now + SHARE_AFTER))
    }

    /// Returns whether the pool-wide limit allows another connection. If the pool is at the limit
    /// and this traffic class has no connection, closes an idle connection of another class to make
    /// room.
    fn make_room(&mut self, class: Class) -> bool {
        let limit = self.config.connections.max(1);
        let all = |group: &Group<C>| group.connections.len() + group.connecting;
        if self.classes.values().map(all).sum::<usize>() < limit {
            return true;
        }
        let has_some = self.classes.get(&class).is_some_and(|group| all(group) > 0);
        let others = self.classes.iter_mut().filter(|(of, _)| **of != class);
        for (_, group) in others.filter(|_| !has_some) {
            let idle = group
                .connections
                .iter()
                .position(|connection| connection.client.calls() == 0);
            if let Some(at) = idle {
                self.removed.push(group.connections.remove(at).client);
                return true;
            }
        }
        false
    }

    /// Records a successful connection attempt.
    pub(super) fn on_opened(&mut self, now: Time, class: Class, client: C) {
        let group = self.group(class);
        group.connecting = group.connecting.saturating_sub(1);
        group.last_error = None;
        group.connections.push(Connection {
            client,
            is_new_since: Some(now),
            used: now,
        });
    }

    /// Records a failed connection attempt.
    pub(super) fn on_failed(&mut self, now: Time, class: Class, error: RpcError) {
        let group = self.group(class);
        group.connecting = group.connecting.saturating_sub(1);
        group.on_failed(now, error);
    }

    /// Returns the number of failed connection attempts so far. Callers compare it with an earlier
    /// value to detect a new failure.
    pub(super) fn failures(&mut self, now: Time, class: Class) -> u64 {
        self.sweep(now);
        self.group(class).failures
    }

    /// Returns until when a caller may wait for a connection, given the call's deadline `end`.
    pub(super) fn wait_deadline(&self, now: Time, end: Time) -> Time {
        match self.config.wait {
            // The caller waits for the result of one connection attempt.
            Some(Duration::ZERO) => end,
            None if end < Time::MAX => end,
            wait => end.min(now + wait.unwrap_or(DEFAULT_WAIT)),
        }
    }

    /// Returns the error with which a caller must stop waiting for a connection, or `None` if it
    /// may continue. `failures` is the number of failed connection attempts when it began waiting,
    /// and `until` is its deadline. There is no error while a connection can take another call.
    pub(super) fn wait_error(
        &mut self,
        now: Time,
        class: Class,
        (failures, until): (u64, Time),
    ) -> Option<RpcError> {
        // Remove failed connections first, so that they do not count as having capacity.
        self.sweep(now);
        let open = &self.group(class).connections;
        let is_overloaded = !open.is_empty();
        if open
            .iter()
            .any(|connection| connection.client.calls() < CALLS_MAX)
        {
            return None;
        }
        let may_wait = self.config.wait != Some(Duration::ZERO);
        let has_failed = self.group(class).failures > failures;
        let error = if is_overloaded {
            RpcError::Overloaded
        } else {
            self.failure(class)
        };
        let is_final = has_failed && !(may_wait && is_transient(&error));
        (is_final || now >= until).then_some(error)
    }

    /// Counts a caller that starts waiting for a connection. Returns false if too many already
    /// wait.
    pub(super) fn begin_wait(&mut self, class: Class) -> bool {
        let limit = self.config.waiting;
        let group = self.group(class);
        let may_wait = group.waiting < limit;
        group.waiting += usize::from(may_wait);
        may_wait
    }

    pub(super) fn end_wait(&mut self, class: Class) {
        let group = self.group(class);
        group.waiting = group.waiting.saturating_sub(1);
    }

    /// Returns the error for a caller that gives up without a connection.
    fn failure(&mut self, class: Class) -> RpcError {
        let last = self.group(class).last_error.clone();
        last.unwrap_or_else(|| RpcError::NotSent("connecting timed out".into()))
    }

    /// Removes connections that have failed or been idle for too long. Returns when to sweep again.
    pub(super) fn sweep(&mut self, now: Time) -> Option<Time> {
        let PoolConfig {
            idle_timeout,
            backoff_max,
            ..
        } = self.config;
        let stable_after = backoff_max.max(STABLE_AFTER);
        let (mut next, mut ended): (Option<Time>, _) = (None, std::mem::take(&mut self.draining));
        for group in self.classes.values_mut() {
            let mut early = None;
            group.connections.retain_mut(|connection| {
                if connection.client.calls() > 0 {
                    connection.used = now;
                }
                let is_stable = connection
                    .is_new_since
                    .is_some_and(|at| now >= at + stable_after);
                if is_stable {
                    connection.is_new_since = None;
                    group.backoff.reset();
                }
                let failure = connection.client.failure();
                let idle_at = idle_timeout.map(|timeout| connection.used + timeout);
                let stays = failure.is_none() && idle_at.is_none_or(|at| now < at);
                if stays {
                    next = idle_at.into_iter().chain(next).min();
                } else {
                    ended.push(connection.client.clone());
                    early = failure
                        .filter(|_| connection.is_new_since.is_some())
                        .or(early.take());
                }
                stays
            });
            // A server that accepts connections and closes them at once causes the same backoff as
            // a server that refuses them.
            if let Some(error) = early {
                group.on_failed(now, error);
            }
        }
        self.drain_or_remove(ended);
        let draining = (!self.draining.is_empty()).then(|| now + DRAIN_POLL_INTERVAL);
        draining.into_iter().chain(next).min()
    }

    /// Removes connections. A connection with open calls is kept until they finish, because the
    /// pool may hold the last handle that keeps it open.
    fn drain_or_remove(&mut self, ended: Vec<C>) {
        let is_busy = |client: &C| client.calls() > 0;
        let (mut draining, removed): (Vec<C>, Vec<C>) = ended.into_iter().partition(is_busy);
        let excess = draining.len().saturating_sub(DRAINING_MAX);
        self.removed.extend(removed);
        self.removed.extend(draining.drain(..excess));
        self.draining = draining;
    }

    pub(super) fn state(&mut self, now: Time, class: Class) -> PoolState {
        self.sweep(now);
        let Some(group) = self.classes.get(&class) else {
            return PoolState::default();
        };
        PoolState {
            open: group.connections.len(),
            connecting: group.connecting,
            calls: group
                .connections
                .iter()
                .map(|connection| connection.client.calls())
                .sum(),
            waiting: group.waiting,
            backoff: (now < group.retry_at).then(|| group.retry_at - now),
            last_error: group.last_error.clone(),
        }
    }

    /// Returns the number of open connections.
    pub(super) fn open(&self) -> usize {
        let all = self.classes.values().flat_map(|group| &group.connections);
        all.filter(|connection| connection.client.failure().is_none())
            .count()
    }
}

impl<C> Group<C> {
    /// Records a failure, and increases the backoff before the next attempt.
    fn on_failed(&mut self, now: Time, error: RpcError) {
        self.retry_at = now + self.backoff.next_delay();
        self.last_error = Some(error);
        self.failures += 1;
    }
}

/// Returns whether a connection error may be transient.
fn is_transient(error: &RpcError) -> bool {
    !matches!(error, RpcError::WrongPeer(_) | RpcError::Protocol(_))
}

/// A traffic class. Calls of different classes use separate connections, so that bulk transfers do
/// not delay urgent calls. Any number is a valid class.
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
