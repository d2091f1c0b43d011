//! Appending entries to a peer, however long that takes.
//!
//! openraft gives an append one heartbeat interval, and begins anew when it is over: what takes longer would never get there, and a
//! follower that hears nothing meanwhile would elect another leader. So a call goes on over the end of its time, and openraft's
//! repetition finds it under way. In between the follower gets heartbeats, and openraft hears that all is well up to where the entries
//! begin.
//!
//! ```text
//!   openraft     append 7..9 ------> partly, to 6   append 7..9 ------> partly, to 6   append 7..9 ---> done
//!   log          [======================== entries 7..9 ========================================]
//!   control                   [beat]                             [beat]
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

/// An append that takes longer is given up: a megabyte has come through at 150 kbit/s by then.
const PATIENCE: Duration = Duration::from_secs(60);

type Answered<C> =
    Result<AppendEntriesResponse<<C as RaftTypeConfig>::NodeId>, (Failure, Option<u64>)>;
type Call<C> = Pin<Box<dyn Future<Output = Answered<C>> + Send>>;

/// Entries on their way to a peer.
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
        // Connecting is not part of the sample.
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
    /// Whether these entries begin the request.
    fn begins(&self, rpc: &AppendEntriesRequest<C>) -> bool {
        let is_same = self.vote == rpc.vote && self.prev == rpc.prev_log_id;
        is_same && self.last <= last_of(rpc)
    }
}

impl<C: RaftTypeConfig> RaftPeer<C> {
    /// Sends entries, or goes on with those that are on their way already. Returns within `patience`.
    pub(super) async fn append(
        &mut self,
        rpc: AppendEntriesRequest<C>,
        patience: Duration,
    ) -> Outcome<C, AppendEntriesResponse<C::NodeId>, RaftFailure<C>> {
        if is_torn(&rpc) {
            // openraft looks again what the peer needs: a snapshot, say.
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
            // A peer whose disk stalls has acknowledged all by now: asked nothing, it would be as silent as one that is gone.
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

    /// A heartbeat that also asks whether the peer has the entry before those that are on their way, and tells what is committed.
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

    /// The entries are there, or not.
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
            // More has come to the log since they were sent.
            AppendEntriesResponse::Success if underway.last != wanted => {
                AppendEntriesResponse::PartialSuccess(underway.last.clone())
            }
            response => response,
        })
    }

    /// The peer lives, and the entries are still on their way.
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
            // It answers there and acknowledges nothing here: what was on its way is lost.
            return Err(self.give_up(Class::Log, patience));
        }
        self.shorten(&underway);
        let prev = underway.prev.clone();
        self.progress().underway = Some(underway);
        match prev {
            Some(_) => Ok(AppendEntriesResponse::PartialSuccess(prev)),
            // openraft has no word for it.
            None => Err(RPCError::Timeout(
                self.timeout(RPCTypes::AppendEntries, patience),
            )),
        }
    }

    /// Nobody has answered in time. Who acknowledges at least has a slow disk.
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

    /// Whether the entries have taken longer than the path explains.
    fn is_overdue(&self, underway: &Underway<C>) -> bool {
        let limit = |class| self.peer.silence_limit(class, Duration::ZERO);
        self.peer.clock.now() - underway.begun > limit(Class::Log).max(limit(Class::Control))
    }

    /// Nothing comes on this connection any more.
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

    /// What follows should take less time, if it can be cut.
    fn shorten(&self, underway: &Underway<C>) {
        if underway.entries > 1 && self.is_overdue(underway) {
            lock(&self.peer.budget).on_late(underway.bytes);
        }
    }
}
