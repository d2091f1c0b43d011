//! [`LeaseClock`], which tracks the deadlines of leases and sessions on the leader.
//!
//! Deadlines exist only in the leader's memory, not in the log or in snapshots. A new leader does
//! not know when each lease was last renewed, so it restarts every TTL. A lease may therefore
//! expire late, but never early.
//!
//! ```text
//!   leader of term 4   |---- lease 7: 10 s ------x  (dies after 8 s)
//!   leader of term 5                               |---- lease 7: 10 s ----|> revoked in term 5
//! ```
//!
//! Three rules keep this safe across leader changes:
//!
//! * An expiry command carries the term in which the deadline was tracked, and has no effect if it
//!   is appended in another term.
//! * A renewal takes effect only after a majority has confirmed that this node is still the leader
//!   ([`begin_renewal`](LeaseClock::begin_renewal), then [`renew`](LeaseClock::renew)), so the
//!   client can rely on it.
//! * An expired lease is not renewed, because its revocation may already be in flight.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aqueduct_proto::time::Time;

use super::answer::Change;
use super::command::Cmd;
use super::state::StateMachine;

/// The time without activity after which a session expires.
pub const SESSION_TTL: Duration = Duration::from_secs(60);
/// The delay before an expiry that was not applied is proposed again. It is much longer than a
/// commit takes, yet short enough not to matter to clients.
const EXPIRY_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The ID of a lease or a session, both of which expire unless they are renewed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ExpiryId {
    /// The lease with this ID.
    Lease(u64),
    /// The session with this client ID.
    Session(u128),
}

/// A renewal that awaits confirmation of leadership.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Renewal {
    id: ExpiryId,
    term: u64,
}

/// The error when the lease or session to renew has expired, or this node is not the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the lease or session has expired, or this node is not the leader")]
pub struct NotHeld;

#[derive(Clone, Copy, Debug)]
struct Entry {
    ttl: Duration,
    /// When the lease or session expires. Once it has expired, this is when to propose the expiry
    /// command again.
    at: Time,
    is_expired: bool,
}

/// The lease and session deadlines that a leader tracks.
///
/// ```
/// # mod aqueduct { pub use aqueduct_proto as protocol; pub use {aqueduct_kv as kv, aqueduct_proto::*}; }
/// use aqueduct::kv::internal::{ExpiryId, LeaseClock};
/// use aqueduct::kv::{Cmd, Limits, Position, Request, StateMachine};
/// use aqueduct::protocol::time::Time;
///
/// let mut state = StateMachine::new(Limits::default());
/// let open = Request::without_session(Cmd::SessionOpen { client: 7 });
/// state.apply(Position { index: 1, term: 5 }, &open);
/// let grant = Request { client: 7, seq: 1, ack_below: 1, cmd: Cmd::LeaseGrant { ttl_ms: 1_000 } };
/// state.apply(Position { index: 2, term: 5 }, &grant);
///
/// let mut clock = LeaseClock::new();
/// clock.lead(Time::from_millis(0), 5, &state);
/// let renewal = clock.begin_renewal(ExpiryId::Lease(2))?;
/// // ... a majority confirms that this node is the leader ...
/// clock.renew(Time::from_millis(600), renewal)?;
/// assert_eq!(clock.poll_expired(Time::from_millis(1_500)), None);
/// let revoke = Cmd::LeaseRevoke { id: 2, term: Some(5) };
/// assert_eq!(clock.poll_expired(Time::from_millis(1_600)), Some(revoke));
/// assert!(clock.begin_renewal(ExpiryId::Lease(2)).is_err());
/// # Ok::<(), aqueduct::kv::internal::NotHeld>(())
/// ```
#[derive(Clone, Debug, Default)]
pub struct LeaseClock {
    term: Option<u64>,
    entries: BTreeMap<ExpiryId, Entry>,
    due: BTreeSet<(Time, ExpiryId)>,
}

impl LeaseClock {
    /// Creates a clock for a node that is not the leader.
    pub fn new() -> Self {
        LeaseClock::default()
    }

    /// Starts tracking as the leader of a term, and restarts every TTL. Report later entries with
    /// [`on_change`](Self::on_change).
    pub fn lead(&mut self, now: Time, term: u64, state: &StateMachine) {
        self.follow();
        self.term = Some(term);
        for (id, ttl_ms) in state.leases() {
            self.start(now, ExpiryId::Lease(id), Duration::from_millis(ttl_ms));
        }
        for client in state.sessions() {
            self.start(now, ExpiryId::Session(client), SESSION_TTL);
        }
    }

    /// Discards all deadlines on losing leadership.
    pub fn follow(&mut self) {
        *self = LeaseClock::default();
    }

    /// Returns the term in which this node is the leader, or `None` if it is not the leader.
    pub fn term(&self) -> Option<u64> {
        self.term
    }

    /// Updates the deadlines for a change made by an applied log entry.
    pub fn on_change(&mut self, now: Time, change: &Change) {
        if self.term.is_none() {
            return;
        }
        match *change {
            Change::Lease { id, ttl_ms } => match ttl_ms {
                Some(ttl_ms) => self.start(now, ExpiryId::Lease(id), Duration::from_millis(ttl_ms)),
                None => self.stop(ExpiryId::Lease(id)),
            },
            Change::Session { client, ack_below } => match ack_below {
                Some(_) => self.start(now, ExpiryId::Session(client), SESSION_TTL),
                None => self.stop(ExpiryId::Session(client)),
            },
            // Executing a command counts as activity of its session.
            Change::Result { client, .. } => {
                self.start(now, ExpiryId::Session(client), SESSION_TTL);
            }
            Change::Record { .. } => {}
        }
    }

    /// Starts a renewal. Complete it with [`renew`](Self::renew) after confirming leadership.
    ///
    /// # Errors
    /// If the lease or session has expired, or this node is not the leader.
    pub fn begin_renewal(&self, id: ExpiryId) -> Result<Renewal, NotHeld> {
        let term = self.term.ok_or(NotHeld)?;
        let entry = self.entries.get(&id).ok_or(NotHeld)?;
        let renewal = Renewal { id, term };
        (!entry.is_expired).then_some(renewal).ok_or(NotHeld)
    }

    /// Completes a renewal and returns the TTL.
    ///
    /// # Errors
    /// If the lease or session has expired, or the term has changed.
    pub fn renew(&mut self, now: Time, renewal: Renewal) -> Result<Duration, NotHeld> {
        if self.begin_renewal(renewal.id)? != renewal {
            return Err(NotHeld);
        }
        let entry = self.entries.get(&renewal.id).ok_or(NotHeld)?;
        let ttl = entry.ttl;
        self.start(now, renewal.id, ttl);
        Ok(ttl)
    }

    /// Returns the next expiry command to propose. If a command has not been applied after 1 s, it
    /// is returned again.
    pub fn poll_expired(&mut self, now: Time) -> Option<Cmd> {
        let term = self.term?;
        let (at, id) = self.due.first().copied()?;
        if at > now {
            return None;
        }
        let entry = self.entries.get_mut(&id)?;
        entry.is_expired = true;
        self.due.remove(&(at, id));
        entry.at = now + EXPIRY_RETRY_DELAY;
        self.due.insert((entry.at, id));
        Some(match id {
            ExpiryId::Lease(id) => Cmd::LeaseRevoke {
                id,
                term: Some(term),
            },
            ExpiryId::Session(client) => Cmd::SessionExpire { client, term },
        })
    }

    /// Returns when to call [`poll_expired`](Self::poll_expired) next.
    pub fn poll_timeout(&self) -> Option<Time> {
        self.due.first().map(|(at, _)| *at)
    }

    fn start(&mut self, now: Time, id: ExpiryId, ttl: Duration) {
        let entry = Entry {
            ttl,
            at: now + ttl,
            is_expired: false,
        };
        self.stop(id);
        self.entries.insert(id, entry);
        self.due.insert((entry.at, id));
    }

    fn stop(&mut self, id: ExpiryId) {
        if let Some(entry) = self.entries.remove(&id) {
            self.due.remove(&(entry.at, id));
        }
    }
}
