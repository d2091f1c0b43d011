//! The responses that make a retried command apply once, on a `RaftNode` and in a chain.
//!
//! Sessions are evicted by rules that need no clock, so all replicas evict the same ones. An ID is
//! never reused, so a retry in an evicted session is refused instead of being applied again.

mod client;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::client::{ClientSession, Ticket};

/// Beyond this, the least recently used session is evicted.
const SESSIONS_MAX: usize = 16_384;
/// Beyond this, the session with the most unacknowledged response bytes is evicted.
const BYTES_MAX: usize = 64 << 20;
const RESPONSE_OVERHEAD_BYTES: usize = 64;

/// The open sessions, which are part of the replicated state.
#[derive(Clone, Default, Hash, Debug, Serialize, Deserialize)]
#[serde(from = "BTreeMap<u128, Session>")]
pub struct Sessions {
    open: BTreeMap<u128, Session>,
    #[serde(skip)]
    bytes: usize,
    /// Each session's latest write and ID, in the order of eviction.
    #[serde(skip)]
    by_use: BTreeSet<(u64, Reverse<u128>)>,
}

#[derive(Clone, Default, Hash, Debug, Serialize, Deserialize)]
struct Session {
    /// The index of its latest write.
    used: u64,
    ack_below: u64,
    responses: BTreeMap<u64, Bytes>,
}

/// What a session knows of a command.
#[derive(PartialEq, Eq, Debug)]
pub enum Lookup {
    /// It has not been applied.
    New,
    /// It has been applied, with this response.
    Applied(Bytes),
    /// The session is gone, or the client has acknowledged the response.
    Expired,
}

impl Sessions {
    /// Opens a session with the write at `index`, and returns its ID.
    pub fn open(&mut self, nonce: u64, index: u64) -> u128 {
        if self.open.len() >= SESSIONS_MAX
            && let Some(&(_, Reverse(id))) = self.by_use.first()
        {
            self.evict(id);
        }
        let id = u128::from(nonce) << 64 | u128::from(index);
        let used = std::mem::replace(&mut self.open.entry(id).or_default().used, index);
        self.by_use.remove(&(used, Reverse(id)));
        self.by_use.insert((index, Reverse(id)));
        id
    }

    /// Returns the nonce and the index of the write that opened a session.
    pub fn origin(id: u128) -> (u64, u64) {
        let half = |bits: u128| u64::try_from(bits & u128::from(u64::MAX)).unwrap_or(0);
        (half(id >> 64), half(id))
    }

    /// Forgets the responses below `ack_below`, and looks up the command `seq` of the write at `index`.
    pub fn look_up(&mut self, id: u128, seq: u64, ack_below: u64, index: u64) -> Lookup {
        let Some(session) = self.open.get_mut(&id) else {
            return Lookup::Expired;
        };
        self.by_use.remove(&(session.used, Reverse(id)));
        self.by_use.insert((index, Reverse(id)));
        session.used = index;
        session.ack_below = session.ack_below.max(ack_below);
        while let Some(oldest) = session.responses.first_entry() {
            if *oldest.key() >= session.ack_below {
                break;
            }
            self.bytes -= cost(&oldest.remove());
        }
        match session.responses.get(&seq) {
            Some(response) => Lookup::Applied(response.clone()),
            None if seq < session.ack_below => Lookup::Expired,
            None => Lookup::New,
        }
    }

    /// Stores the response to a command that was [`Lookup::New`].
    pub fn record(&mut self, id: u128, seq: u64, response: Bytes) {
        if let Some(session) = self.open.get_mut(&id) {
            self.bytes += cost(&response);
            session.responses.insert(seq, response);
        }
        while self.bytes > BYTES_MAX
            && let Some((&id, _)) = self.open.iter().max_by_key(|(_, it)| it.bytes())
        {
            self.evict(id);
        }
    }

    /// Returns whether these sessions can be a later state of `earlier`. They cannot if a session's
    /// latest write is older here, or if a session is missing although eviction is unlikely.
    pub fn may_follow(&self, earlier: &Sessions) -> bool {
        let may_have_evicted = self.open.len() >= SESSIONS_MAX / 2 || self.bytes >= BYTES_MAX / 2;
        earlier.open.iter().all(|(id, earlier)| {
            let session = self.open.get(id);
            session.map_or(may_have_evicted, |it| it.used >= earlier.used)
        })
    }

    fn evict(&mut self, id: u128) {
        if let Some(session) = self.open.remove(&id) {
            self.bytes -= session.bytes();
            self.by_use.remove(&(session.used, Reverse(id)));
        }
    }
}

impl Session {
    fn bytes(&self) -> usize {
        self.responses.values().map(cost).sum()
    }
}

impl From<BTreeMap<u128, Session>> for Sessions {
    fn from(open: BTreeMap<u128, Session>) -> Self {
        let bytes = open.values().map(Session::bytes).sum();
        let by_use = open
            .iter()
            .map(|(id, it)| (it.used, Reverse(*id)))
            .collect();
        Sessions {
            open,
            bytes,
            by_use,
        }
    }
}

fn cost(response: &Bytes) -> usize {
    RESPONSE_OVERHEAD_BYTES + response.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_is_kept_until_it_is_acknowledged() {
        let mut sessions = Sessions::default();
        let id = sessions.open(7, 1);
        assert_eq!(sessions.look_up(id, 1, 1, 2), Lookup::New);
        sessions.record(id, 1, "a".into());
        assert_eq!(sessions.look_up(id, 1, 1, 3), Lookup::Applied("a".into()));
        assert_eq!(sessions.look_up(id, 2, 2, 4), Lookup::New);
        assert_eq!(sessions.look_up(id, 1, 1, 5), Lookup::Expired);
        assert_eq!(sessions.bytes, 0);
    }

    #[test]
    fn too_many_sessions_evict_the_least_recently_used() {
        let mut sessions = Sessions::default();
        let max = u64::try_from(SESSIONS_MAX).unwrap();
        let ids: Vec<_> = (1..=max).map(|index| sessions.open(7, index)).collect();
        sessions.look_up(ids[0], 1, 1, max + 1);
        sessions.open(7, max + 2);
        assert_eq!(sessions.open.len(), SESSIONS_MAX);
        assert_eq!(sessions.look_up(ids[0], 1, 1, max + 3), Lookup::New);
        assert_eq!(sessions.look_up(ids[1], 1, 1, max + 4), Lookup::Expired);
    }

    /// A search for each new session would take three billion steps.
    #[test]
    fn eviction_does_not_search_the_sessions_of_a_snapshot_or_later_ones() {
        aqueduct_testkit::wait::with_watchdog(|| {
            let mut sessions = Sessions::default();
            for index in 1..=200_000 {
                sessions.open(index % 7, index);
                if index == 20_000 {
                    sessions = Sessions::from(sessions.open);
                }
            }
            let oldest = sessions.open.values().map(|it| it.used).min();
            assert_eq!(oldest, Some(200_001 - u64::try_from(SESSIONS_MAX).unwrap()));
        });
    }

    #[test]
    fn a_client_that_never_acknowledges_loses_only_its_own_session() {
        let mut sessions = Sessions::default();
        let (modest, greedy) = (sessions.open(1, 1), sessions.open(2, 2));
        sessions.record(modest, 1, "a".into());
        let large = Bytes::from(vec![0; 1 << 20]);
        for seq in 1..100 {
            sessions.record(greedy, seq, large.clone());
            assert!(sessions.bytes <= BYTES_MAX);
        }
        assert_eq!(sessions.look_up(greedy, 1, 1, 3), Lookup::Expired);
        assert_eq!(
            sessions.look_up(modest, 1, 1, 4),
            Lookup::Applied("a".into())
        );
    }
}
