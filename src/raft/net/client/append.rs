//! Sends entries to a peer, even if that takes longer than openraft's deadline.
//!
//! openraft allows an append one heartbeat interval and then starts again. A slower append would
//! never arrive, and the follower would time out and start an election. The call therefore
//! continues past the deadline, and openraft's retry joins it. Meanwhile, the follower receives
//! heartbeats, and openraft is told of a partial success up to the entry before those in flight.
//!
//! ```text
//!   openraft     append 7..9 ----> partial (6)   append 7..9 ----> partial (6)   append 7..9 -->
//! ok
//!   log          [======================== entries 7..9 ======================================]
//!   control             [heartbeat]                     [heartbeat]
//! ```

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use aqueduct_proto::time::Time;
use bytes::Bytes;
use openraft::error::{PayloadTooLarge, RPCError};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use openraft::{LogId, RPCTypes, RaftLogId, RaftTypeConfig, Vote};

use super::beats::Beaten;
use super::{Outcome, RaftFailure, RaftPeer, network, unreachable};
use crate::net::lock;
use crate::net::peer::{Class, Peer};
use crate::net::verdict::Failure;
use crate::wire::APPEND;
use crate::wire::is_torn;

/// An append is aborted after this time, which is enough for one megabyte at 150 kbit/s.
const PATIENCE: Duration = Duration::from_secs(60);

type Answered<C> =
    Result<AppendEntriesResponse<<C as RaftTypeConfig>::NodeId>, (Failure, Option<u64>)>;
type Call<C> = Pin<Box<dyn Future<Output = Answered<C>> + Send>>;

/// An append that is in flight to a peer.
pub(super) struct Underway<C: RaftTypeConfig> {
    vote: Vote<C::NodeId>,
    /// The entry before the first one.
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
        let opened = peer.connection(Class::Log).client(PATIENCE).await;
        opened.map_err(|failure| (failure, None))?;
        let sent = peer.clock.now();
        let answered: Answered<C> = peer.call(Class::Log, APPEND, body, PATIENCE).await;
        if answered.as_ref().is_ok_and(|it| it.is_success()) {
            peer.record_write(sent);
        }
        answered
    })
}

fn last_of<C: RaftTypeConfig>(rpc: &AppendEntriesRequest<C>) -> Option<LogId<C::NodeId>> {
    rpc.entries.last().map(|entry| entry.get_log_id().clone())
}

impl<C: RaftTypeConfig> Underway<C> {
    /// Returns whether the entries in flight are a prefix of the request's entries.
    fn begins(&self, rpc: &AppendEntriesRequest<C>) -> bool {
        let is_same = self.vote == rpc.vote && self.prev == rpc.prev_log_id;
        is_same && self.last <= last_of(rpc)
    }
}

impl<C: RaftTypeConfig> RaftPeer<C> {
    /// Sends entries, or keeps waiting for those already in flight. Returns within `patience`.
    pub(super) async fn append(
        &mut self,
        rpc: AppendEntriesRequest<C>,
        patience: Duration,
    ) -> Outcome<C, AppendEntriesResponse<C::NodeId>, RaftFailure<C>> {
        if is_torn(&rpc) {
            // The error makes openraft decide again what to send, which may be a snapshot.
            let why = "the log has changed while it was read";
            return Err(RPCError::Network(network(&why)));
        }
        let known = self.progress().underway.take();
        let mut underway = match known.filter(|underway| underway.begins(&rpc)) {
            Some(underway) => underway,
            None => self.begin(&rpc)?,
        };
        let last = last_of(&rpc);
        let committed = rpc.leader_commit;
        drop(rpc.entries);
        let half = patience / 2;
        if let Ok(answered) = tokio::time::timeout(half, &mut underway.call).await {
            return self.on_answer(&underway, last, answered, patience);
        }
        let (peer, body) = (self.peer.clone(), self.beat(&underway, committed)?);
        let beats = &mut self.progress().beats;
        if beats.is_waiting() {
            // A peer with a stalled disk has acknowledged all packets by now. Without a ping, it
            // would look as silent as a dead peer.
            peer.connection(Class::Log).prod();
        }
        beats.send(&peer, body, patience * 2);
        tokio::select! {
            biased;
            answered = &mut underway.call => {
                self.on_answer(&underway, last, answered, patience)
            }
            beaten = beats.newest(half) => match beaten {
                Some(beaten) => self.on_beat(underway, beaten, patience),
                None => self.on_late(underway, patience),
            }
        }
    }

    fn begin(&self, rpc: &AppendEntriesRequest<C>) -> Outcome<C, Underway<C>, RaftFailure<C>> {
        let body = self.request(rpc)?;
        let (entries, bytes) = (rpc.entries.len(), body.len());
        if let Some(hint) = lock(&self.peer.budget).hint(entries, bytes) {
            let too_large = PayloadTooLarge::new_entries_hint(hint);
            return Err(RPCError::PayloadTooLarge(too_large));
        }
        Ok(Underway {
            vote: rpc.vote.clone(),
            prev: rpc.prev_log_id.clone(),
            last: last_of(rpc),
            entries,
            bytes,
            call: begin::<C>(&self.peer, body),
            begun: self.peer.clock.now(),
        })
    }

    /// Encodes a heartbeat that carries the commit index, and checks that the peer has the entry
    /// before those in flight.
    fn beat(
        &self,
        underway: &Underway<C>,
        committed: Option<LogId<C::NodeId>>,
    ) -> Outcome<C, Bytes, RaftFailure<C>> {
        let rpc = AppendEntriesRequest::<C> {
            vote: underway.vote.clone(),
            prev_log_id: underway.prev.clone(),
            entries: Vec::new(),
            leader_commit: committed,
        };
        self.request(&rpc)
    }

    fn request(&self, rpc: &AppendEntriesRequest<C>) -> Outcome<C, Bytes, RaftFailure<C>> {
        let body = self.shared.head().request(rpc);
        body.map_err(|error| RPCError::Unreachable(unreachable(&error)))
    }

    /// Handles the result of the append.
    fn on_answer(
        &self,
        underway: &Underway<C>,
        wanted: Option<LogId<C::NodeId>>,
        answered: Answered<C>,
        patience: Duration,
    ) -> Outcome<C, AppendEntriesResponse<C::NodeId>, RaftFailure<C>> {
        let kind = (Class::Log, RPCTypes::AppendEntries);
        let response = answered.map_err(|failed| self.failed(kind, failed, patience))?;
        lock(&self.peer.budget).on_answer(underway.bytes);
        Ok(match response {
            // The request has more entries than the append that was in flight.
            AppendEntriesResponse::Success if underway.last != wanted => {
                AppendEntriesResponse::PartialSuccess(underway.last.clone())
            }
            response => response,
        })
    }

    /// Handles a heartbeat result that arrives while the append is still in flight.
    fn on_beat(
        &mut self,
        underway: Underway<C>,
        beaten: Beaten<C>,
        patience: Duration,
    ) -> Outcome<C, AppendEntriesResponse<C::NodeId>, RaftFailure<C>> {
        let action = RPCTypes::AppendEntries;
        match beaten.map_err(|(failure, verdict)| self.told(action, &failure, verdict, patience))? {
            AppendEntriesResponse::Success => {}
            response => return Ok(response),
        }
        let is_open = self.peer.connection(Class::Log).open_number().is_some();
        if is_open && self.is_overdue(&underway) && self.peer.is_silent(Class::Log, patience * 2) {
            // The control connection works but the log connection is silent, so the append is lost.
            return Err(self.give_up(Class::Log, patience));
        }
        self.shorten(&underway);
        let prev = underway.prev.clone();
        self.progress().underway = Some(underway);
        match prev {
            Some(_) => Ok(AppendEntriesResponse::PartialSuccess(prev)),
            // openraft cannot represent a partial success without any entry.
            None => Err(RPCError::Timeout(
                self.timeout(RPCTypes::AppendEntries, patience),
            )),
        }
    }

    /// Handles the deadline when neither the append nor a heartbeat has a response. A peer that
    /// still acknowledges packets is assumed to have a slow disk, and keeps its connections.
    fn on_late(
        &mut self,
        underway: Underway<C>,
        patience: Duration,
    ) -> Outcome<C, AppendEntriesResponse<C::NodeId>, RaftFailure<C>> {
        let is_silent = |class| self.peer.is_silent(class, patience);
        if self.is_overdue(&underway) && is_silent(Class::Log) && is_silent(Class::Control) {
            self.give_up(Class::Control, patience);
            return Err(self.give_up(Class::Log, patience));
        }
        self.shorten(&underway);
        self.progress().underway = Some(underway);
        let timeout = self.timeout(RPCTypes::AppendEntries, patience);
        Err(RPCError::Timeout(timeout))
    }

    /// Returns whether the append has taken longer than the measured latency explains.
    fn is_overdue(&self, underway: &Underway<C>) -> bool {
        let limit = |class| self.peer.silence_limit(class, Duration::ZERO);
        self.peer.clock.now() - underway.begun > limit(Class::Log).max(limit(Class::Control))
    }

    /// Closes a silent connection, and returns the error to report to openraft.
    fn give_up(
        &self,
        class: Class,
        patience: Duration,
    ) -> RPCError<C::NodeId, C::Node, RaftFailure<C>> {
        let failure = Failure::Late { heard: false };
        let number = self.peer.connection(class).open_number();
        self.failed(
            (class, RPCTypes::AppendEntries),
            (failure, number),
            patience,
        )
    }

    /// Shrinks the byte budget if an append of several entries is overdue.
    fn shorten(&self, underway: &Underway<C>) {
        if underway.entries > 1 && self.is_overdue(underway) {
            lock(&self.peer.budget).on_late(underway.bytes);
        }
    }
}
