//! Tracks the time since a quorum last responded to this node, from its Raft metrics.

use std::time::Duration;

use aqueduct_proto::time::Time;
use openraft::ServerState;

use crate::monitor::Monitor;
use crate::types::NetTypes;

pub(super) struct Quorum<C: NetTypes> {
    pub(super) monitor: Monitor<C>,
    wait: QuorumWait<C::LeaderId>,
}

impl<C: NetTypes> Quorum<C> {
    pub(super) fn new(monitor: Monitor<C>) -> Self {
        let wait = QuorumWait(None);
        Quorum { monitor, wait }
    }

    /// Returns the time since a quorum last responded. If no quorum has responded yet, returns the
    /// time since this node began to wait for one. Returns `None` if this node is not the leader.
    pub(super) fn since(&mut self, now: Time) -> Option<Duration> {
        let (since_ack, server) = (self.monitor.since_quorum(), self.monitor.server());
        let leader = (server.state == ServerState::Leader).then(|| server.vote.leader_id.clone());
        self.wait.since(now, leader, since_ack)
    }
}

/// Records when a leader began to wait for its first response from a quorum, along with the
/// leader's vote. This wait occurs after an election and after adding voters. During it, openraft's
/// `last_quorum_acked` metric is `None`.
#[derive(Debug)]
struct QuorumWait<V>(Option<(V, Time)>);

impl<V: PartialEq> QuorumWait<V> {
    fn since(
        &mut self,
        now: Time,
        leader_vote: Option<V>,
        since_ack: Option<Duration>,
    ) -> Option<Duration> {
        let Some(vote) = leader_vote.filter(|_| since_ack.is_none()) else {
            self.0 = None;
            return since_ack;
        };
        let known = self.0.take().filter(|(known, _)| *known == vote);
        let (vote, begin) = known.unwrap_or((vote, now));
        self.0 = Some((vote, begin));
        Some(now - begin)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::QuorumWait;
    use crate::QuorumGuard;
    use aqueduct_proto::time::Time;

    const ELECTION_MAX: Duration = Duration::from_millis(300);

    /// After a membership change to unreachable voters, the leader must eventually consider its
    /// quorum lost.
    #[test]
    fn leader_that_never_reached_quorum_stops_sending() {
        let mut guard = QuorumGuard::new(ELECTION_MAX);
        let mut wait = QuorumWait(None);
        let mut may_send = |at: u64, leader_vote: Option<u64>, since_ack: Option<u64>| {
            let now = Time::from_millis(at);
            let since_ack = since_ack.map(Duration::from_millis);
            guard.may_send(now, wait.since(now, leader_vote, since_ack))
        };
        assert!(may_send(0, Some(3), None), "leadership has just begun");
        assert!(may_send(600, Some(3), None));
        assert!(!may_send(601, Some(3), None));
        assert!(may_send(700, Some(3), Some(20)), "a quorum responds");
        assert!(may_send(5_000, Some(3), None), "there are new voters");
        assert!(!may_send(5_601, Some(3), None));
        assert!(may_send(5_700, None, None), "another node is the leader");
        assert!(may_send(9_000, Some(5), None));
        assert!(
            may_send(9_500, Some(7), None),
            "a new term restarts the timeout"
        );
        assert!(may_send(10_100, Some(7), None));
        assert!(!may_send(10_101, Some(7), None));
    }
}
