//! Finds out which entries of earlier leaders a peer has, without sending them.
//!
//! A new leader of openraft 0.9 starts in the middle of its log, and sends every entry from there.
//! An empty append, called a probe here, succeeds only if the peer has its `prev_log_id`. The peer
//! then has all earlier entries too (the Log Matching Property).

use std::time::Duration;

use aqueduct_proto::time::Time;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use openraft::{LogId, RPCTypes, RaftLogId, RaftTypeConfig, Vote};
use postcard::ser_flavors::Size;

use super::heartbeats::Heartbeats;
use super::{Outcome, RaftFailure, RaftPeer};
use crate::net::peer::Class;
use crate::wire::{last_of, leader_of};

/// Up to this many bytes are sent without asking, because a probe would take longer.
const UNASKED_BYTES_MAX: usize = 8 << 10;

/// What the probes of one leader have shown.
pub(super) struct Search<C: RaftTypeConfig> {
    vote: Vote<C::NodeId>,
    /// The commit index of the leader's first request. Most peers have that entry.
    likely: Option<LogId<C::NodeId>>,
    /// The last entry that the peer is known to have.
    has: Option<LogId<C::NodeId>>,
    /// The first index that the peer is known to have lacked.
    lacks: u64,
    /// When a probe last succeeded.
    heard: Time,
    pub(super) probes: Heartbeats<C>,
}

impl<C: RaftTypeConfig> RaftPeer<C> {
    /// Returns the response to `rpc`, or `None` at once if its entries must be sent.
    pub(super) async fn search(
        &mut self,
        rpc: &AppendEntriesRequest<C>,
        timeout: Duration,
    ) -> Outcome<C, Option<AppendEntriesResponse<C::NodeId>>, RaftFailure<C>> {
        let (peer, action) = (self.peer.clone(), RPCTypes::AppendEntries);
        let begun = peer.clock.now();
        let is_matched = self.progress().matched >= rpc.prev_log_id;
        let search = self.search_of(rpc);
        let id = if search.has <= rpc.prev_log_id {
            search.next_probe(rpc, is_matched)
        } else if begun - search.heard <= timeout {
            return Ok(Some(search.success(rpc)));
        } else {
            // openraft is still reading entries that the peer has, and the peer needs a heartbeat.
            search.has.clone()
        };
        let Some(id) = id else {
            return Ok(None);
        };
        let probe = AppendEntriesRequest::<C> {
            vote: rpc.vote.clone(),
            prev_log_id: Some(id.clone()),
            entries: Vec::new(),
            leader_commit: rpc.leader_commit.clone(),
        };
        let body = self.request(&probe)?;
        peer.connection(Class::Log).connect();
        let search = self.search_of(rpc);
        search.probes.retain_for(&probe);
        search.probes.send(&peer, body, timeout);
        match search.probes.newest(timeout).await {
            Some(Ok(AppendEntriesResponse::Success)) => {
                (search.has, search.heard) = (Some(id), peer.clock.now());
            }
            Some(Ok(higher @ AppendEntriesResponse::HigherVote(_))) => return Ok(Some(higher)),
            Some(Ok(_)) => {
                search.lacks = search.lacks.min(id.index);
                search.has.take_if(|has| *has >= id);
                if probe.prev_log_id == rpc.prev_log_id {
                    return Ok(Some(AppendEntriesResponse::Conflict));
                }
            }
            Some(Err((failure, handling))) => {
                return Err(self.to_rpc_error(action, &failure, handling, timeout));
            }
            None => return Err(self.pending(action, begun, timeout)),
        }
        if search.has.is_some() && search.has >= rpc.prev_log_id {
            return Ok(Some(search.success(rpc)));
        }
        Err(self.ask_again("the end of the peer's log is not known yet"))
    }

    fn search_of(&mut self, rpc: &AppendEntriesRequest<C>) -> &mut Search<C> {
        let election_timeout = self.shared.settings.election_max;
        let search = &mut self.progress().search;
        search.take_if(|it| it.vote != rpc.vote);
        search.get_or_insert_with(|| Search {
            vote: rpc.vote.clone(),
            likely: rpc.leader_commit.clone(),
            has: None,
            lacks: u64::MAX,
            heard: Time::ZERO,
            probes: Heartbeats::new(election_timeout),
        })
    }
}

impl<C: RaftTypeConfig> Search<C> {
    /// Returns the entry to ask about, if much of the request may be wasted. `is_matched` says whether
    /// the peer has acknowledged the entry before it.
    fn next_probe(
        &self,
        rpc: &AppendEntriesRequest<C>,
        is_matched: bool,
    ) -> Option<LogId<C::NodeId>> {
        let leader = leader_of(&self.vote);
        let is_unknown = |id: &LogId<C::NodeId>| id.leader_id != leader && id.index < self.lacks;
        let count = rpc
            .entries
            .partition_point(|it| is_unknown(it.get_log_id()));
        let may_conflict = !is_matched && rpc.prev_log_id.as_ref().is_some_and(is_unknown);
        let at_stake = if may_conflict {
            &rpc.entries[..]
        } else {
            &rpc.entries[..count]
        };
        let bytes: usize = postcard::serialize_with_flavor(at_stake, Size::default()).ok()?;
        let last = at_stake
            .last()
            .filter(|_| bytes > UNASKED_BYTES_MAX)?
            .get_log_id();
        if self.likely > rpc.prev_log_id && self.likely.as_ref().is_some_and(is_unknown) {
            self.likely.clone()
        } else if may_conflict {
            rpc.prev_log_id.clone()
        } else if last.index + 1 < self.lacks {
            Some(last.clone())
        } else {
            Some(at_stake[count / 2].get_log_id().clone())
        }
    }

    fn success(&self, rpc: &AppendEntriesRequest<C>) -> AppendEntriesResponse<C::NodeId> {
        match self.has >= last_of(rpc) {
            true => AppendEntriesResponse::Success,
            false => AppendEntriesResponse::PartialSuccess(self.has.clone()),
        }
    }
}
