//! The responses that make a retried command apply once.
//!
//! Sessions are evicted by rules that need no clock, so all replicas evict the same ones. An ID is
//! never reused, so a retry in an evicted session is refused instead of being applied again.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Beyond this, the least recently used session is evicted.
const SESSIONS_MAX: usize = 16_384;
/// Beyond this, the session with the most unacknowledged response bytes is evicted.
const BYTES_MAX: usize = 64 << 20;
const RESPONSE_OVERHEAD_BYTES: usize = 64;

#[derive(Clone, Default, Hash, Debug, Serialize, Deserialize)]
#[serde(from = "BTreeMap<u128, Session>")]
pub(crate) struct Sessions {
    open: BTreeMap<u128, Session>,
    #[serde(skip)]
    bytes: usize,
}

#[derive(Clone, Default, Hash, Debug, Serialize, Deserialize)]
struct Session {
    /// The index of its latest write.
    used: u64,
    ack_below: u64,
    responses: BTreeMap<u64, Bytes>,
}

#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Lookup {
    New,
    Applied(Bytes),
    Expired,
}

impl Sessions {
    pub(crate) fn open(&mut self, nonce: u64, index: u64) -> u128 {
        if self.open.len() >= SESSIONS_MAX {
            self.evict_highest(|session| u64::MAX - session.used);
        }
        let id = u128::from(nonce) << 64 | u128::from(index);
        self.open.entry(id).or_default().used = index;
        id
    }

    /// Returns the nonce and the index of the write that opened a session.
    pub(crate) fn origin(id: u128) -> (u64, u64) {
        let half = |bits: u128| u64::try_from(bits & u128::from(u64::MAX)).unwrap_or(0);
        (half(id >> 64), half(id))
    }

    pub(crate) fn look_up(&mut self, id: u128, seq: u64, ack_below: u64, index: u64) -> Lookup {
        let Some(session) = self.open.get_mut(&id) else {
            return Lookup::Expired;
        };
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
    pub(crate) fn record(&mut self, id: u128, seq: u64, response: Bytes) {
        if let Some(session) = self.open.get_mut(&id) {
            self.bytes += cost(&response);
            session.responses.insert(seq, response);
        }
        while self.bytes > BYTES_MAX {
            self.evict_highest(Session::bytes);
        }
    }

    /// Returns whether these sessions can be a later state of `earlier`. They cannot if a session's
    /// latest write is older here, or if a session is missing although eviction is unlikely.
    pub(crate) fn may_follow(&self, earlier: &Sessions) -> bool {
        let may_have_evicted = self.open.len() >= SESSIONS_MAX / 2 || self.bytes >= BYTES_MAX / 2;
        earlier.open.iter().all(|(id, earlier)| {
            let session = self.open.get(id);
            session.map_or(may_have_evicted, |it| it.used >= earlier.used)
        })
    }

    fn evict_highest<K: Ord>(&mut self, rank: impl Fn(&Session) -> K) {
        let highest = self.open.iter().max_by_key(|(_, session)| rank(session));
        if let Some((&id, session)) = highest {
            self.bytes -= session.bytes();
            self.open.remove(&id);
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
        Sessions { open, bytes }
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
