//! Heartbeats that outlive openraft's deadline of one heartbeat interval.
//!
//! Each call sends a new heartbeat, so a follower hears its leader equally often whatever the RTT.
//! If the new heartbeat's response is late, the call returns the response to an earlier heartbeat
//! with the same vote and log position. This is safe for reads: openraft confirms each read through
//! a new client, which has no earlier heartbeats.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use openraft::{LogId, RaftTypeConfig, Vote};
use tokio::task::JoinSet;

use crate::net::failure::{Failure, FailureHandling};
use crate::net::peer::{Class, Peer};
use crate::wire::APPEND;

/// The limit on heartbeats in flight. It allows an RTT of more than 1 s, and bounds the calls to a
/// hung peer.
const IN_FLIGHT_MAX: usize = 32;

pub(super) type HeartbeatResult<C> =
    Result<AppendEntriesResponse<<C as RaftTypeConfig>::NodeId>, (Failure, FailureHandling)>;
type Subject<N> = (Vote<N>, Option<LogId<N>>);

/// The heartbeats in flight on one replication stream.
pub(super) struct Heartbeats<C: RaftTypeConfig> {
    subject: Option<Subject<C::NodeId>>,
    calls: JoinSet<(u64, HeartbeatResult<C>)>,
    sent: u64,
    /// A shorter silence does not close the connection. A queue that fills also causes a silence,
    /// and no heartbeat would arrive during the round trips that reconnecting takes.
    election_timeout: Duration,
}

impl<C: RaftTypeConfig> Heartbeats<C> {
    pub(super) fn new(election_timeout: Duration) -> Self {
        Heartbeats {
            subject: None,
            calls: JoinSet::new(),
            sent: 0,
            election_timeout,
        }
    }

    /// Discards the heartbeats whose responses would not apply to this request.
    pub(super) fn retain_for(&mut self, rpc: &AppendEntriesRequest<C>) {
        let subject = Some((rpc.vote.clone(), rpc.prev_log_id.clone()));
        if self.subject != subject {
            (self.subject, self.calls) = (subject, JoinSet::new());
        }
    }

    pub(super) fn clear(&mut self) {
        self.calls = JoinSet::new();
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.calls.is_empty()
    }

    /// Sends a heartbeat, which fails if no packet arrives from the peer for `silence` or the
    /// election timeout, whichever is longer.
    pub(super) fn send(&mut self, peer: &Arc<Peer>, body: Bytes, silence: Duration) {
        if self.calls.len() >= IN_FLIGHT_MAX {
            return;
        }
        self.sent += 1;
        let silence = silence.max(self.election_timeout);
        let (peer, number) = (peer.clone(), self.sent);
        self.calls.spawn(async move {
            let result = peer.call_while_alive(APPEND, body, silence).await;
            let classify = |(failure, connection)| {
                let control = peer.connection(Class::Control);
                let handling = control.on_failure(&failure, connection);
                (failure, handling)
            };
            (number, result.map_err(classify))
        });
    }

    /// Waits up to `timeout` for the result of the heartbeat that was sent last. Returns the result
    /// of the most recent heartbeat that has completed.
    pub(super) async fn newest(&mut self, timeout: Duration) -> Option<HeartbeatResult<C>> {
        let mut newest: Option<(u64, HeartbeatResult<C>)> = None;
        let collect = async {
            while let Some(Ok((number, result))) = self.calls.join_next().await {
                if newest.as_ref().is_none_or(|(known, _)| *known < number) {
                    newest = Some((number, result));
                }
                if number == self.sent {
                    self.clear();
                }
            }
        };
        let _ = tokio::time::timeout(timeout, collect).await;
        newest.map(|(_, result)| result)
    }
}
