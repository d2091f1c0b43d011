//! [`QuorumGuard`]: pauses a leader without a quorum, so that the others can elect a new one.
//!
//! A follower that still receives the heartbeats of such a leader refuses all other candidates. If the
//! other nodes need that follower's vote, the cluster stalls although a quorum is connected
//! (Cloudflare's 2020 outage). openraft's own rule for this has fixed times, which cannot grow.
//!
//! The leader cannot tell whether it is blocking an election, so it pauses: it sends nothing for
//! one lease plus one election timeout. The pause costs nothing even if no other leader is elected,
//! because a leader without a quorum cannot commit anyway.
//!
//! ```text
//!   last quorum ack | 2 x election_max | paused | sending | paused | ... until a quorum responds
//! ```

use std::time::Duration;

use aqueduct_proto::time::Time;

/// A sans-I/O rule that makes a leader without a quorum stop sending periodically, so that the
/// other nodes can elect a new leader.
///
/// The heartbeats of such a leader can prevent an election. After
/// twice the maximum election timeout without a quorum, it therefore alternates between silence and
/// sending. [`RaftNet`](crate::RaftNet) applies this rule by itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QuorumGuard {
    /// The quorum counts as lost after this time without a response.
    quorum_timeout: Duration,
    /// How long the leader pauses, and also how long it sends between two pauses.
    period: Duration,
    phase: Phase,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// A quorum responds, or this node is not the leader.
    HasQuorum,
    Silent {
        until: Time,
    },
    Sending {
        until: Time,
    },
}

impl QuorumGuard {
    /// Creates a guard for the given maximum election timeout.
    pub fn new(election_max: Duration) -> Self {
        QuorumGuard {
            quorum_timeout: election_max * 2,
            period: election_max * 2,
            phase: Phase::HasQuorum,
        }
    }

    /// Returns whether this node may send at `now`, which must not decrease.
    ///
    /// `since_quorum` is the time since a quorum last responded. If no quorum has responded yet, it
    /// is the time since this node became the leader or the membership changed. It is `None` on a
    /// non-leader.
    ///
    /// ```
    /// # mod aqueduct { pub use aqueduct_proto as protocol; pub use {aqueduct_proto::*, aqueduct_raft as raft}; }
    /// use aqueduct::raft::QuorumGuard;
    /// use aqueduct::protocol::time::Time;
    /// use std::time::Duration;
    ///
    /// let ms = Duration::from_millis;
    /// let mut guard = QuorumGuard::new(ms(300));
    /// let begin = Time::ZERO;
    /// assert!(guard.may_send(begin, Some(ms(600))));
    /// assert!(!guard.may_send(begin + ms(1), Some(ms(601))), "silent for 600 ms");
    /// assert!(guard.may_send(begin + ms(601), Some(ms(1_201))), "then sends for 600 ms");
    /// assert!(!guard.may_send(begin + ms(1_201), Some(ms(1_801))));
    /// assert!(guard.may_send(begin + ms(1_202), Some(ms(20))), "a quorum responds");
    /// ```
    pub fn may_send(&mut self, now: Time, since_quorum: Option<Duration>) -> bool {
        self.may_send_extended(now, since_quorum, Duration::ZERO)
    }

    /// As [`QuorumGuard::may_send`], with the quorum timeout, each pause and the time between
    /// pauses all longer by `extension`.
    pub(crate) fn may_send_extended(
        &mut self,
        now: Time,
        since_quorum: Option<Duration>,
        extension: Duration,
    ) -> bool {
        if since_quorum.is_none_or(|since| since <= self.quorum_timeout + extension) {
            self.phase = Phase::HasQuorum;
            return true;
        }
        let until = now + self.period + extension;
        self.phase = match self.phase {
            Phase::HasQuorum => Phase::Silent { until },
            Phase::Silent { until: end } if end <= now => Phase::Sending { until },
            Phase::Sending { until: end } if end <= now => Phase::Silent { until },
            phase => phase,
        };
        !matches!(self.phase, Phase::Silent { .. })
    }

    /// Returns whether there was a quorum at the last check.
    pub fn has_quorum(&self) -> bool {
        self.phase == Phase::HasQuorum
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::QuorumGuard;
    use aqueduct_proto::time::Time;

    const ELECTION_MAX: Duration = Duration::from_millis(300);
    const TICK: Duration = Duration::from_millis(5);

    /// Returns whether the leader may send at each tick, while no quorum responds for `time`.
    fn without_quorum(time: Duration) -> Vec<(Duration, bool)> {
        let mut guard = QuorumGuard::new(ELECTION_MAX);
        let mut at = Duration::ZERO;
        let mut seen = Vec::new();
        while at < time {
            seen.push((at, guard.may_send(Time::ZERO + at, Some(at))));
            at += TICK;
        }
        seen
    }

    #[test]
    fn leader_without_quorum_stops_sending_long_enough_for_an_election() {
        let seen = without_quorum(Duration::from_secs(10));
        let mut silences = Vec::new();
        let mut begun = None;
        for (at, sends) in seen {
            match (sends, begun) {
                (false, None) => begun = Some(at),
                (true, Some(begin)) => {
                    silences.push(at - begin);
                    begun = None;
                }
                _ => {}
            }
        }
        assert!(silences.len() >= 7, "pauses recur: {silences:?}");
        for silence in silences {
            // The leader must send nothing for long enough that a follower's lease and then its
            // longest election timeout can expire.
            assert!(silence >= ELECTION_MAX * 2, "{silence:?}");
            assert!(silence <= ELECTION_MAX * 2 + TICK, "{silence:?}");
        }
    }

    #[test]
    fn leader_stops_sending_after_two_election_timeouts_without_quorum() {
        let seen = without_quorum(Duration::from_secs(2));
        let first = seen.iter().find(|(_, sends)| !sends);
        let (at, _) = first.expect("the leader pauses");
        assert!(*at <= ELECTION_MAX * 2 + TICK, "{at:?}");
    }

    #[test]
    fn leader_resumes_sending_as_soon_as_quorum_responds() {
        let mut guard = QuorumGuard::new(ELECTION_MAX);
        let late = Some(ELECTION_MAX * 3);
        assert!(!guard.may_send(Time::ZERO, late));
        assert!(!guard.has_quorum());
        assert!(guard.may_send(Time::ZERO + TICK, Some(TICK)));
        assert!(guard.has_quorum());
        assert!(
            !guard.may_send(Time::ZERO + TICK * 2, late),
            "losing the quorum again starts a new pause"
        );
    }

    #[test]
    fn non_leader_is_always_allowed_to_send() {
        let mut guard = QuorumGuard::new(ELECTION_MAX);
        for tick in 0..1_000 {
            assert!(guard.may_send(Time::ZERO + TICK * tick, None));
        }
    }
}
