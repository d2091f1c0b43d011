//! Notifies a peer of commits without delaying the entries that follow.
//!
//! After each commit, openraft sends every peer an empty append, and holds back new entries until
//! the response. That adds one RTT to each write. If the peer has just confirmed the same log
//! position, openraft gets a success at once, and the peer is notified in the background.
//!
//! ```text
//!   openraft     append 7 -----------> done   committed 7 -> done   append 8 -----------> done
//!   log          [==== entry 7 ======]                              [==== entry 8 ======]
//!   control                                   [== committed 7 ==]
//! ```

use std::time::Duration;

use aqueduct_proto::time::Time;
use openraft::raft::AppendEntriesRequest;
use openraft::{LogId, RaftLogId, RaftTypeConfig, Vote};

/// How long after a peer confirmed its log position a commit notification may succeed without
/// waiting for that peer. It is short, because openraft takes each success as proof that the peer
/// is alive.
const MAX_AGE: Duration = Duration::from_millis(20);

/// The log position that a peer confirmed last.
pub(super) struct Confirmed<C: RaftTypeConfig> {
    vote: Vote<C::NodeId>,
    last: Option<LogId<C::NodeId>>,
    committed: Option<LogId<C::NodeId>>,
    /// When the request was sent or, once the peer has responded, when the response arrived.
    at: Time,
}

impl<C: RaftTypeConfig> Confirmed<C> {
    /// Returns the position that the peer will confirm if it accepts `rpc`, which is sent at `now`.
    pub(super) fn expected_from(rpc: &AppendEntriesRequest<C>, now: Time) -> Self {
        let last = rpc.entries.last().map(|entry| entry.get_log_id().clone());
        Confirmed {
            vote: rpc.vote.clone(),
            last: last.or_else(|| rpc.prev_log_id.clone()),
            committed: rpc.leader_commit.clone(),
            at: now,
        }
    }

    /// Records the response time. Returns `None` if the response took longer than `timeout`, for
    /// example because this process was paused.
    pub(super) fn on_response(self, now: Time, timeout: Duration) -> Option<Self> {
        (now - self.at <= timeout).then(|| Confirmed { at: now, ..self })
    }

    /// Returns whether `rpc` only advances the commit index, so that its success is already known.
    /// It returns true only once for each commit index.
    pub(super) fn try_answer_locally(&mut self, rpc: &AppendEntriesRequest<C>, now: Time) -> bool {
        let is_known = self.vote == rpc.vote && self.last == rpc.prev_log_id;
        let advances_commit = rpc.entries.is_empty() && rpc.leader_commit > self.committed;
        if !is_known || !advances_commit || now - self.at > MAX_AGE {
            return false;
        }
        self.committed.clone_from(&rpc.leader_commit);
        true
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use openraft::{BasicNode, CommittedLeaderId, Entry, EntryPayload};

    use super::*;

    openraft::declare_raft_types!(
        Types: D = String, R = String, NodeId = u64, Node = BasicNode
    );

    fn id(index: u64) -> LogId<u64> {
        LogId::new(CommittedLeaderId::new(3, 1), index)
    }

    fn append(term: u64, prev: u64, entries: u64, committed: u64) -> AppendEntriesRequest<Types> {
        let entry = |index| Entry {
            log_id: id(index),
            payload: EntryPayload::Blank,
        };
        AppendEntriesRequest {
            vote: Vote::new_committed(term, 1),
            prev_log_id: Some(id(prev)),
            entries: (prev + 1..=prev + entries).map(entry).collect(),
            leader_commit: Some(id(committed)),
        }
    }

    fn at(ms: u64) -> Time {
        Time::from_millis(ms)
    }

    #[test]
    fn only_appends_that_just_advance_commit_index_are_answered_locally() {
        let on_response = |now| {
            Confirmed::expected_from(&append(3, 6, 2, 6), at(50)).on_response(at(now), MAX_AGE * 3)
        };
        assert!(on_response(111).is_none(), "it took too long");
        let confirmed = || on_response(100).expect("in time");
        let try_answer_locally = |rpc, now| confirmed().try_answer_locally(&rpc, at(now));
        assert!(try_answer_locally(append(3, 8, 0, 8), 100));
        assert!(try_answer_locally(append(3, 8, 0, 7), 120));
        for (what, rpc, now) in [
            ("it is a heartbeat", append(3, 8, 0, 6), 100),
            ("it has entries", append(3, 8, 1, 8), 100),
            (
                "it is ahead of the confirmed position",
                append(3, 9, 0, 8),
                100,
            ),
            (
                "it is behind the confirmed position",
                append(3, 7, 0, 8),
                100,
            ),
            ("another term", append(4, 8, 0, 8), 100),
            ("the confirmation has expired", append(3, 8, 0, 8), 121),
        ] {
            assert!(!try_answer_locally(rpc, now), "{what}");
        }
        let mut confirmed = confirmed();
        assert!(confirmed.try_answer_locally(&append(3, 8, 0, 8), at(100)));
        assert!(!confirmed.try_answer_locally(&append(3, 8, 0, 8), at(100)));
    }
}
