//! Sends entries to a peer, even if that takes longer than openraft's deadline.
//!
//! openraft allows an append one heartbeat interval, and then cancels and retries it. A slower
//! append would never arrive, and the follower would time out and start an election. The call
//! therefore continues past the deadline, and openraft's retry waits for that same call. Meanwhile,
//! the follower receives heartbeats, and openraft is told of a partial success that covers only the
//! entries before the append.
//!
//! ```text
//!   openraft   append 7..9 ---> partial (6)   append 7..9 ---> partial (6)   append 7..9 --> ok
//!   log        [======================== entries 7..9 ====================================]
//!   control           [heartbeat]                    [heartbeat]
//! ```

use std::time::Duration;

use bytes::Bytes;
use openraft::error::{PayloadTooLarge, RPCError};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use openraft::{LogId, RPCTypes, RaftTypeConfig};

use super::heartbeats::HeartbeatResult;
use super::{Outcome, Progress, RaftFailure, RaftPeer, unreachable};
use crate::net::failure::Failure;
use crate::net::lock;
use crate::net::peer::Class;
use crate::wire::{has_inconsistent_entries, last_of};

/// How much longer a connection may be silent for each byte of the appends in flight: 2 s for a
/// megabyte. A large append fills the queue of a slow link, which delays and drops packets, and
/// reconnecting would send all of it again.
const SILENCE_PER_BYTE: Duration = Duration::from_micros(2);

impl<C: RaftTypeConfig> RaftPeer<C> {
    /// Sends entries, or keeps waiting for those already in flight. Returns within `timeout`.
    ///
    /// On a busy host that may be too late, and openraft drops this future. So the append stays in
    /// `self` during every wait.
    pub(super) async fn append(
        &mut self,
        mut rpc: AppendEntriesRequest<C>,
        timeout: Duration,
    ) -> Outcome<C, AppendEntriesResponse<C::NodeId>, RaftFailure<C>> {
        if has_inconsistent_entries(&rpc) {
            // openraft may decide to send a snapshot instead.
            return Err(self.ask_again("the log has changed while it was read"));
        }
        let end = self.peer.clock.now() + timeout;
        let pipeline = &self.progress().pipeline;
        if !pipeline.starts_at(&rpc) || pipeline.oldest().is_none() {
            if let Some(response) = self.search(&rpc, timeout).await? {
                return Ok(response);
            }
            self.begin(&rpc)?;
        }
        let last = last_of(&rpc);
        // What remains is a heartbeat, which succeeds only if the peer has the entry that precedes
        // the entries in flight.
        rpc.entries = Vec::new();
        let body = self.request(&rpc)?;
        let (shared, peer, half) = (self.shared.clone(), self.peer.clone(), timeout / 2);
        let silence = self.silence(timeout * 2);
        let Progress {
            pipeline,
            heartbeats,
            ..
        } = self.progress();
        let heartbeat = async {
            tokio::time::sleep(half).await;
            if heartbeats.is_waiting() {
                // A peer with a stalled disk has acknowledged all packets by now, and sends nothing
                // more. Make it acknowledge a ping, so that it is not mistaken for a dead peer.
                peer.connection(Class::Log).send_ping();
            }
            heartbeats.send(&peer, body, silence);
            // Use only the time that is left, or openraft would never learn of the response.
            heartbeats.newest(end - peer.clock.now()).await
        };
        tokio::select! {
            biased;
            _ = pipeline.wait(&shared, &rpc.leader_commit) => self.on_response(last, timeout),
            heartbeat = heartbeat => match heartbeat {
                Some(result) => self.on_heartbeat_result(rpc.prev_log_id, result, timeout),
                None => Err(self.on_late(timeout)),
            },
        }
    }

    fn begin(&mut self, rpc: &AppendEntriesRequest<C>) -> Outcome<C, (), RaftFailure<C>> {
        let body = self.request(rpc)?;
        let (entries, bytes) = (rpc.entries.len(), body.len());
        if let Some(hint) = lock(&self.peer.budget).hint(entries, bytes) {
            let too_large = PayloadTooLarge::new_entries_hint(hint);
            return Err(RPCError::PayloadTooLarge(too_large));
        }
        self.progress().pipeline.restart(rpc, body);
        Ok(())
    }

    pub(super) fn request(
        &self,
        rpc: &AppendEntriesRequest<C>,
    ) -> Outcome<C, Bytes, RaftFailure<C>> {
        let body = self.shared.header().request(rpc);
        body.map_err(|error| RPCError::Unreachable(unreachable(&error)))
    }

    /// Returns how long the log connection may be silent, if `base` is the limit for a small call.
    fn silence(&mut self, base: Duration) -> Duration {
        let bytes = self.progress().pipeline.bytes();
        base + SILENCE_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX)
    }

    /// Handles the result of the oldest append.
    fn on_response(
        &mut self,
        wanted: Option<LogId<C::NodeId>>,
        timeout: Duration,
    ) -> Outcome<C, AppendEntriesResponse<C::NodeId>, RaftFailure<C>> {
        let kind = (Class::Log, RPCTypes::AppendEntries);
        match self.progress().pipeline.take(wanted) {
            Some(result) => result.map_err(|failed| self.failed(kind, failed, timeout)),
            None => Err(self.ask_again("the entries arrived out of order")),
        }
    }

    /// Handles a heartbeat result that arrives while the append is still in flight.
    fn on_heartbeat_result(
        &mut self,
        prev: Option<LogId<C::NodeId>>,
        heartbeat_result: HeartbeatResult<C>,
        timeout: Duration,
    ) -> Outcome<C, AppendEntriesResponse<C::NodeId>, RaftFailure<C>> {
        let action = RPCTypes::AppendEntries;
        let silence = self.silence(timeout * 2);
        let is_silent = self.peer.is_silent(Class::Log, silence);
        match heartbeat_result {
            Ok(AppendEntriesResponse::Success) => {}
            Ok(response) => {
                self.progress().pipeline.clear();
                return Ok(response);
            }
            Err((failure, handling)) => {
                // The entries have a connection of their own, which may be making progress.
                if is_silent {
                    self.progress().pipeline.clear();
                }
                return Err(self.to_rpc_error(action, &failure, handling, timeout));
            }
        }
        let is_open = self.peer.connection(Class::Log).open_number().is_some();
        if is_open && self.is_overdue() && is_silent {
            // Heartbeats get responses, but nothing arrives on the separate connection that carries
            // log entries. Treat the append as lost.
            return Err(self.close_silent(timeout));
        }
        self.shrink_budget();
        match prev {
            Some(_) => Ok(AppendEntriesResponse::PartialSuccess(prev)),
            // openraft cannot represent a partial success without any entry.
            None => Err(RPCError::Timeout(
                self.timeout(RPCTypes::AppendEntries, timeout),
            )),
        }
    }

    /// Handles the deadline when neither the append nor a heartbeat has a response. A peer that
    /// still acknowledges packets is assumed to have a slow disk, and keeps its connections.
    fn on_late(&mut self, timeout: Duration) -> RPCError<C::NodeId, C::Node, RaftFailure<C>> {
        let (silence, is_overdue) = (self.silence(timeout), self.is_overdue());
        let is_silent = |class| self.peer.is_silent(class, silence);
        if is_overdue && is_silent(Class::Log) && is_silent(Class::Control) {
            return self.close_silent(timeout);
        }
        self.shrink_budget();
        RPCError::Timeout(self.timeout(RPCTypes::AppendEntries, timeout))
    }

    /// Returns whether the oldest append has taken longer than the measured RTT and disk latency
    /// can explain.
    fn is_overdue(&mut self) -> bool {
        let begun = self.progress().pipeline.oldest().map(|it| it.begun);
        let limit = |class| self.peer.silence_limit(class, Duration::ZERO);
        let limit = limit(Class::Log).max(limit(Class::Control));
        begun.is_some_and(|begun| self.peer.clock.now() - begun > limit)
    }

    /// Closes the log connection, on which the peer has stopped responding. Returns the error to
    /// report to openraft.
    fn close_silent(&mut self, timeout: Duration) -> RPCError<C::NodeId, C::Node, RaftFailure<C>> {
        self.progress().pipeline.clear();
        let failure = Failure::TimedOut { heard: false };
        let number = self.peer.connection(Class::Log).open_number();
        let kind = (Class::Log, RPCTypes::AppendEntries);
        self.failed(kind, (failure, number), timeout)
    }

    /// Lowers the byte limit for later appends if the oldest has several entries and is overdue.
    fn shrink_budget(&mut self) {
        let oldest = self.progress().pipeline.oldest();
        let bytes = oldest.filter(|it| it.entries > 1).map(|it| it.bytes);
        if let Some(bytes) = bytes.filter(|_| self.is_overdue()) {
            lock(&self.peer.budget).on_late(bytes);
        }
    }
}
