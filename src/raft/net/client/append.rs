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

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use aqueduct_proto::time::Time;
use bytes::Bytes;
use openraft::error::{PayloadTooLarge, RPCError};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use openraft::{LogId, RPCTypes, RaftLogId, RaftTypeConfig, Vote};

use super::heartbeats::HeartbeatResult;
use super::{Outcome, Progress, RaftFailure, RaftPeer, network, unreachable};
use crate::net::failure::Failure;
use crate::net::lock;
use crate::net::peer::{Class, Peer};
use crate::wire::APPEND;
use crate::wire::has_inconsistent_entries;

/// An append is aborted after this time, which is enough for one megabyte at 150 kbit/s.
const APPEND_TIMEOUT: Duration = Duration::from_secs(60);
/// How much longer a connection may be silent for each byte of the append in flight: 2 s for a
/// megabyte. A large append fills the queue of a slow link, which delays and drops packets, and
/// reconnecting would send all of it again.
const SILENCE_PER_BYTE: Duration = Duration::from_micros(2);

type AppendResult<C> =
    Result<AppendEntriesResponse<<C as RaftTypeConfig>::NodeId>, (Failure, Option<u64>)>;
type Call<C> = Pin<Box<dyn Future<Output = AppendResult<C>> + Send>>;

/// An append that is in flight to a peer.
pub(super) struct InFlightAppend<C: RaftTypeConfig> {
    vote: Vote<C::NodeId>,
    /// The ID of the entry that precedes this append's first entry.
    prev: Option<LogId<C::NodeId>>,
    last: Option<LogId<C::NodeId>>,
    entries: usize,
    bytes: usize,
    call: Call<C>,
    begun: Time,
}

fn begin<C: RaftTypeConfig>(peer: &Arc<Peer>, body: Bytes) -> Call<C> {
    let peer = Arc::clone(peer);
    Box::pin(async move {
        // Connect first, so that the latency sample excludes the handshake.
        let opened = peer.connection(Class::Log).client(APPEND_TIMEOUT).await;
        opened.map_err(|failure| (failure, None))?;
        let sent = peer.clock.now();
        let result: AppendResult<C> = peer.call(Class::Log, APPEND, body, APPEND_TIMEOUT).await;
        if result.as_ref().is_ok_and(|it| it.is_success()) {
            peer.record_write(sent);
        }
        result
    })
}

fn last_of<C: RaftTypeConfig>(rpc: &AppendEntriesRequest<C>) -> Option<LogId<C::NodeId>> {
    rpc.entries.last().map(|entry| entry.get_log_id().clone())
}

impl<C: RaftTypeConfig> InFlightAppend<C> {
    /// Returns how long the log connection may be silent, if `base` is the limit for a small call.
    fn silence(&self, base: Duration) -> Duration {
        base + SILENCE_PER_BYTE * u32::try_from(self.bytes).unwrap_or(u32::MAX)
    }

    /// Returns whether the entries in flight are a prefix of the request's entries.
    fn is_prefix_of(&self, rpc: &AppendEntriesRequest<C>) -> bool {
        let is_same = self.vote == rpc.vote && self.prev == rpc.prev_log_id;
        is_same && self.last <= last_of(rpc)
    }
}

impl<C: RaftTypeConfig> RaftPeer<C> {
    /// Sends entries, or keeps waiting for those already in flight. Returns within `timeout`.
    ///
    /// On a busy host that may be too late, and openraft drops this future. So the append stays in
    /// `self` during every wait.
    pub(super) async fn append(
        &mut self,
        rpc: AppendEntriesRequest<C>,
        timeout: Duration,
    ) -> Outcome<C, AppendEntriesResponse<C::NodeId>, RaftFailure<C>> {
        if has_inconsistent_entries(&rpc) {
            // The error makes openraft decide again what to send, which may be a snapshot.
            let why = "the log has changed while it was read";
            return Err(RPCError::Network(network(&why)));
        }
        let end = self.peer.clock.now() + timeout;
        let known = self.progress().in_flight.take();
        let in_flight = match known.filter(|in_flight| in_flight.is_prefix_of(&rpc)) {
            Some(in_flight) => in_flight,
            None => self.begin(&rpc)?,
        };
        let last = last_of(&rpc);
        let committed = rpc.leader_commit;
        drop(rpc.entries);
        let (peer, half) = (self.peer.clone(), timeout / 2);
        let body = self.encode_heartbeat(&in_flight, committed)?;
        let Progress {
            in_flight: slot,
            heartbeats,
            ..
        } = self.progress();
        let silence = in_flight.silence(timeout * 2);
        let call = &mut slot.insert(in_flight).call;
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
        let first = tokio::select! {
            biased;
            response = call => Ok(response),
            heartbeat = heartbeat => Err(heartbeat),
        };
        let in_flight = slot.take().expect("it was stored before the wait");
        match first {
            Ok(response) => self.on_response(&in_flight, last, response, timeout),
            Err(Some(heartbeat)) => self.on_heartbeat_result(in_flight, heartbeat, timeout),
            Err(None) => self.on_late(in_flight, timeout),
        }
    }

    fn begin(
        &self,
        rpc: &AppendEntriesRequest<C>,
    ) -> Outcome<C, InFlightAppend<C>, RaftFailure<C>> {
        let body = self.request(rpc)?;
        let (entries, bytes) = (rpc.entries.len(), body.len());
        if let Some(hint) = lock(&self.peer.budget).hint(entries, bytes) {
            let too_large = PayloadTooLarge::new_entries_hint(hint);
            return Err(RPCError::PayloadTooLarge(too_large));
        }
        Ok(InFlightAppend {
            vote: rpc.vote.clone(),
            prev: rpc.prev_log_id.clone(),
            last: last_of(rpc),
            entries,
            bytes,
            call: begin::<C>(&self.peer, body),
            begun: self.peer.clock.now(),
        })
    }

    /// Encodes a heartbeat that carries the commit index. The heartbeat succeeds only if the peer
    /// has the entry that precedes the entries in flight.
    fn encode_heartbeat(
        &self,
        in_flight: &InFlightAppend<C>,
        committed: Option<LogId<C::NodeId>>,
    ) -> Outcome<C, Bytes, RaftFailure<C>> {
        let rpc = AppendEntriesRequest::<C> {
            vote: in_flight.vote.clone(),
            prev_log_id: in_flight.prev.clone(),
            entries: Vec::new(),
            leader_commit: committed,
        };
        self.request(&rpc)
    }

    fn request(&self, rpc: &AppendEntriesRequest<C>) -> Outcome<C, Bytes, RaftFailure<C>> {
        let body = self.shared.header().request(rpc);
        body.map_err(|error| RPCError::Unreachable(unreachable(&error)))
    }

    /// Handles the result of the append.
    fn on_response(
        &self,
        in_flight: &InFlightAppend<C>,
        wanted: Option<LogId<C::NodeId>>,
        result: AppendResult<C>,
        timeout: Duration,
    ) -> Outcome<C, AppendEntriesResponse<C::NodeId>, RaftFailure<C>> {
        let kind = (Class::Log, RPCTypes::AppendEntries);
        let response = result.map_err(|failed| self.failed(kind, failed, timeout))?;
        lock(&self.peer.budget).on_response(in_flight.bytes);
        Ok(match response {
            // openraft's current request has more entries than the append that just succeeded, so
            // report success only for the entries that were sent.
            AppendEntriesResponse::Success if in_flight.last != wanted => {
                AppendEntriesResponse::PartialSuccess(in_flight.last.clone())
            }
            response => response,
        })
    }

    /// Handles a heartbeat result that arrives while the append is still in flight.
    fn on_heartbeat_result(
        &mut self,
        in_flight: InFlightAppend<C>,
        heartbeat_result: HeartbeatResult<C>,
        timeout: Duration,
    ) -> Outcome<C, AppendEntriesResponse<C::NodeId>, RaftFailure<C>> {
        let action = RPCTypes::AppendEntries;
        let is_silent = self
            .peer
            .is_silent(Class::Log, in_flight.silence(timeout * 2));
        match heartbeat_result {
            Ok(AppendEntriesResponse::Success) => {}
            Ok(response) => return Ok(response),
            Err((failure, handling)) => {
                // The entries have a connection of their own, which may be making progress.
                self.progress().in_flight = (!is_silent).then_some(in_flight);
                return Err(self.to_rpc_error(action, &failure, handling, timeout));
            }
        }
        let is_open = self.peer.connection(Class::Log).open_number().is_some();
        if is_open && self.is_overdue(&in_flight) && is_silent {
            // Heartbeats get responses, but nothing arrives on the separate connection that carries
            // log entries. Treat the append as lost.
            return Err(self.close_silent(timeout));
        }
        self.shrink_budget(&in_flight);
        let prev = in_flight.prev.clone();
        self.progress().in_flight = Some(in_flight);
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
    fn on_late(
        &mut self,
        in_flight: InFlightAppend<C>,
        timeout: Duration,
    ) -> Outcome<C, AppendEntriesResponse<C::NodeId>, RaftFailure<C>> {
        let is_silent = |class| self.peer.is_silent(class, in_flight.silence(timeout));
        if self.is_overdue(&in_flight) && is_silent(Class::Log) && is_silent(Class::Control) {
            return Err(self.close_silent(timeout));
        }
        self.shrink_budget(&in_flight);
        self.progress().in_flight = Some(in_flight);
        let timeout = self.timeout(RPCTypes::AppendEntries, timeout);
        Err(RPCError::Timeout(timeout))
    }

    /// Returns whether the append has taken longer than the measured RTT and disk latency can
    /// explain.
    fn is_overdue(&self, in_flight: &InFlightAppend<C>) -> bool {
        let limit = |class| self.peer.silence_limit(class, Duration::ZERO);
        self.peer.clock.now() - in_flight.begun > limit(Class::Log).max(limit(Class::Control))
    }

    /// Closes the log connection, on which the peer has stopped responding. Returns the error to
    /// report to openraft.
    fn close_silent(&self, timeout: Duration) -> RPCError<C::NodeId, C::Node, RaftFailure<C>> {
        let failure = Failure::TimedOut { heard: false };
        let number = self.peer.connection(Class::Log).open_number();
        let kind = (Class::Log, RPCTypes::AppendEntries);
        self.failed(kind, (failure, number), timeout)
    }

    /// Lowers the byte limit for later appends if this append has several entries and is overdue.
    fn shrink_budget(&self, in_flight: &InFlightAppend<C>) {
        if in_flight.entries > 1 && self.is_overdue(in_flight) {
            lock(&self.peer.budget).on_late(in_flight.bytes);
        }
    }
}
