//! Implements openraft's `RaftNetwork` for one peer.

mod append;
mod beats;

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use aqueduct_proto::time::Time;
use aqueduct_rpc::msg;
use openraft::error::{
    Fatal, InstallSnapshotError, NetworkError, RPCError, RaftError, RemoteError, ReplicationClosed,
    SnapshotMismatch, StreamingError, Timeout, Unreachable,
};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{
    AnyError, LogId, OptionalSend, RPCTypes, RaftLogId, RaftNetwork, RaftTypeConfig, Snapshot,
    SnapshotSegmentId, Vote,
};
use tokio::io::{AsyncRead, AsyncSeek, AsyncWrite};

use self::append::Underway;
use self::beats::Beats;
use super::commit::Confirmed;
use super::peer::{Class, Peer};
use super::snapshot::{self, Sending, Stopped};
use super::verdict::{Answer, Failure, Verdict};
use super::{NodeAddr, PAUSE_MIN, Shared, lock};
use crate::wire::{Fault, FaultKind, INSTALL_CHUNK};

/// A client for one node, which implements openraft's `RaftNetwork`.
///
/// It is cheap to create, because the [`RaftNet`](super::RaftNet) owns the connections.
pub struct RaftPeer<C: RaftTypeConfig> {
    shared: Arc<Shared<C>>,
    target: C::NodeId,
    peer: Arc<Peer>,
    /// Accessed only through `get_mut`. The mutex makes this type `Sync`, as openraft requires.
    progress: Mutex<Progress<C>>,
}

/// The state of one replication stream.
struct Progress<C: RaftTypeConfig> {
    /// The append that is in flight.
    underway: Option<Underway<C>>,
    beats: Beats<C>,
    confirmed: Option<Confirmed<C>>,
    /// The last entry that the peer has acknowledged to this leader.
    matched: Option<LogId<C::NodeId>>,
}

type Outcome<C, T, E> =
    Result<T, RPCError<<C as RaftTypeConfig>::NodeId, <C as RaftTypeConfig>::Node, E>>;

type RaftFailure<C> = RaftError<<C as RaftTypeConfig>::NodeId>;

type InstallFailure<C> = RaftError<<C as RaftTypeConfig>::NodeId, InstallSnapshotError>;

impl<C: RaftTypeConfig> RaftPeer<C> {
    pub(super) fn new(shared: Arc<Shared<C>>, target: C::NodeId, peer: Arc<Peer>) -> Self {
        RaftPeer {
            shared,
            target,
            peer,
            progress: Mutex::new(Progress {
                underway: None,
                beats: Beats::new(),
                confirmed: None,
                matched: None,
            }),
        }
    }

    /// Returns the error for a control call that is still in flight at its deadline.
    fn pending<E: std::error::Error>(
        &self,
        action: RPCTypes,
        begun: Time,
        patience: Duration,
    ) -> RPCError<C::NodeId, C::Node, E> {
        let waited = self.peer.clock.now() - begun;
        match self.peer.is_silent(Class::Control, waited) {
            true => RPCError::Unreachable(unreachable(&Failure::Late { heard: false })),
            false => RPCError::Timeout(self.timeout(action, patience)),
        }
    }

    /// Records a failed call, and returns the error to report to openraft.
    fn failed<E: std::error::Error>(
        &self,
        (class, action): (Class, RPCTypes),
        (failure, number): (Failure, Option<u64>),
        patience: Duration,
    ) -> RPCError<C::NodeId, C::Node, E> {
        let verdict = self.peer.connection(class).on_failure(&failure, number);
        self.told(action, &failure, verdict, patience)
    }

    fn told<E: std::error::Error>(
        &self,
        action: RPCTypes,
        failure: &Failure,
        verdict: Verdict,
        patience: Duration,
    ) -> RPCError<C::NodeId, C::Node, E> {
        tracing::debug!(target = %self.target, ?action, %failure, ?verdict, "a call failed");
        match verdict.answer {
            Answer::Unreachable => RPCError::Unreachable(unreachable(failure)),
            Answer::Network => RPCError::Network(network(failure)),
            Answer::Timeout => RPCError::Timeout(self.timeout(action, patience)),
        }
    }

    fn progress(&mut self) -> &mut Progress<C> {
        let progress = self.progress.get_mut();
        progress.unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the peer's log position after a successful append, and clears it otherwise.
    fn note_answer(
        &mut self,
        answer: &Outcome<C, AppendEntriesResponse<C::NodeId>, RaftFailure<C>>,
        asked: Confirmed<C>,
        patience: Duration,
    ) {
        let confirmed = match answer {
            Ok(AppendEntriesResponse::Success) => asked.said(self.peer.clock.now(), patience),
            _ => None,
        };
        self.progress().confirmed = confirmed;
    }

    fn timeout(&self, action: RPCTypes, timeout: Duration) -> Timeout<C::NodeId> {
        Timeout {
            action,
            id: self.shared.id.clone(),
            target: self.target.clone(),
            timeout,
        }
    }

    async fn send_append(
        &mut self,
        rpc: AppendEntriesRequest<C>,
        option: RPCOption,
    ) -> Outcome<C, AppendEntriesResponse<C::NodeId>, RaftFailure<C>> {
        self.progress().beats.retain_for(&rpc);
        // openraft counts this node towards the quorum before its disk has the entries, so wait for
        // them before announcing the commit.
        if let (Some(unflushed), Some(committed)) = (&self.shared.unflushed, &rpc.leader_commit) {
            let flushed = unflushed.wait(committed.index).await;
            flushed.map_err(|why| RPCError::Unreachable(unreachable(&why)))?;
        }
        if !self.shared.may_speak() {
            return Err(RPCError::Unreachable(unreachable(&Failure::Silent)));
        }
        let (timeout, now) = (option.soft_ttl(), self.peer.clock.now());
        if !rpc.entries.is_empty() {
            lock(&self.peer.commits).next = None;
            let asked = Confirmed::by(&rpc, now);
            let answer = self.append(rpc, timeout).await;
            self.note_answer(&answer, asked, timeout);
            return answer;
        }
        let body = self.shared.head().request(&rpc);
        let confirmed = &mut self.progress().confirmed;
        let is_answered = confirmed.as_mut().is_some_and(|it| it.answers(&rpc, now));
        if let (Ok(body), true) = (&body, is_answered) {
            self.peer.tell::<C>(body.clone(), timeout);
            return Ok(AppendEntriesResponse::Success);
        }
        let body = body.map_err(|error| RPCError::Unreachable(unreachable(&error)))?;
        let (peer, action) = (self.peer.clone(), RPCTypes::AppendEntries);
        let beats = &mut self.progress().beats;
        beats.send(&peer, body, timeout);
        let answer = match beats.newest(timeout).await {
            Some(Ok(response)) => Ok(response),
            Some(Err((failure, verdict))) => Err(self.told(action, &failure, verdict, timeout)),
            None => Err(self.pending(action, now, timeout)),
        };
        self.note_answer(&answer, Confirmed::by(&rpc, now), timeout);
        answer
    }

    async fn send_snapshot(
        &self,
        vote: Vote<C::NodeId>,
        snapshot: Snapshot<C>,
        idle: Duration,
    ) -> Result<SnapshotResponse<C::NodeId>, Stopped<C::NodeId>>
    where
        C::SnapshotData: AsyncRead + AsyncSeek + Unpin,
    {
        let connection = self.peer.connection(Class::Snapshot);
        let patience = self.shared.settings.connect_timeout;
        let opened = connection.client(patience).await;
        let (client, number) = opened.map_err(|failure| Stopped::Call(failure, None))?;
        let sending = Sending {
            head: self.shared.head(),
            idle,
            install: self.shared.settings.snapshot_install,
        };
        let sent = snapshot::send::<C>(&client, sending, vote, snapshot).await;
        let answer = sent.map_err(|stopped| match stopped {
            Stopped::Call(failure, _) => Stopped::Call(failure, Some(number)),
            stopped => stopped,
        })?;
        self.peer
            .read(Class::Snapshot, number, answer)
            .map_err(|(failure, number)| Stopped::Call(failure, number))
    }

    fn streaming_error(
        &self,
        stopped: Stopped<C::NodeId>,
        idle: Duration,
    ) -> StreamingError<C, Fatal<C::NodeId>> {
        let (failure, number) = match stopped {
            Stopped::Storage(error) => return StreamingError::StorageError(*error),
            Stopped::Call(failure, number) => (failure, number),
        };
        let connection = self.peer.connection(Class::Snapshot);
        let verdict = connection.on_failure(&failure, number);
        tracing::debug!(target = %self.target, %failure, ?verdict, "a snapshot was not sent");
        match verdict.answer {
            _ if matches!(failure, Failure::Late { .. }) => {
                StreamingError::Timeout(self.timeout(RPCTypes::InstallSnapshot, idle))
            }
            Answer::Unreachable => StreamingError::Unreachable(unreachable(&failure)),
            Answer::Network | Answer::Timeout => StreamingError::Network(network(&failure)),
        }
    }
}

impl<C: RaftTypeConfig> fmt::Debug for RaftPeer<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftPeer")
            .field("target", &self.target)
            .field("addr", &self.peer.addr)
            .finish_non_exhaustive()
    }
}

#[allow(
    deprecated,
    reason = "in a build with `generic-snapshot-data` openraft does not ask for `install_snapshot` any more"
)]
impl<C> RaftNetwork<C> for RaftPeer<C>
where
    C: RaftTypeConfig,
    C::Node: NodeAddr,
    C::SnapshotData: AsyncRead + AsyncWrite + AsyncSeek + Unpin,
{
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<C>,
        option: RPCOption,
    ) -> Outcome<C, AppendEntriesResponse<C::NodeId>, RaftFailure<C>> {
        let prev = rpc.prev_log_id.clone();
        let last = rpc.entries.last().map(|entry| entry.get_log_id().clone());
        let matched = self.shared.matched(&self.target);
        let matched = matched.max(self.progress().matched.clone());
        let response = self.send_append(rpc, option).await?;
        let acknowledged = match &response {
            AppendEntriesResponse::Success => last.or(prev),
            AppendEntriesResponse::PartialSuccess(upto) => upto.clone(),
            // The peer has lost acknowledged entries. openraft would panic on this response.
            AppendEntriesResponse::Conflict if prev.is_some() && prev <= matched => {
                self.shared.on_lost_entries(&self.target, &self.peer);
                let why = "the peer has lost entries that it acknowledged";
                return Err(RPCError::Unreachable(unreachable(&why)));
            }
            AppendEntriesResponse::Conflict | AppendEntriesResponse::HigherVote(_) => None,
        };
        self.progress().matched = matched.max(acknowledged);
        Ok(response)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<C::NodeId>,
        option: RPCOption,
    ) -> Outcome<C, VoteResponse<C::NodeId>, RaftFailure<C>> {
        if !self.shared.may_vote() {
            return Err(RPCError::Unreachable(unreachable(
                &"this node is catching up",
            )));
        }
        let body = self.shared.head().request(&rpc);
        let body = body.map_err(|error| RPCError::Unreachable(unreachable(&error)))?;
        let (patience, begun) = (option.soft_ttl(), self.peer.clock.now());
        let voter = (self.target.clone(), self.peer.clone());
        let voted = self.shared.request_vote(voter, (rpc, body), patience);
        let Ok(Ok(asked)) = tokio::time::timeout(patience, voted).await else {
            return Err(self.pending(RPCTypes::Vote, begun, patience));
        };
        asked.map_err(|(failure, verdict)| self.told(RPCTypes::Vote, &failure, verdict, patience))
    }

    /// Sends one chunk of openraft's own chunked transfer. [`RaftNetwork::full_snapshot`] does not
    /// use it.
    async fn install_snapshot(
        &mut self,
        rpc: InstallSnapshotRequest<C>,
        option: RPCOption,
    ) -> Outcome<C, InstallSnapshotResponse<C::NodeId>, InstallFailure<C>> {
        let body = self.shared.head().request(&rpc);
        let called = self
            .peer
            .call(
                Class::Snapshot,
                INSTALL_CHUNK,
                body.map_err(|error| RPCError::Unreachable(unreachable(&error)))?,
                option.soft_ttl(),
            )
            .await;
        let (failure, number) = match called {
            Ok(response) => return Ok(response),
            Err(failed) => failed,
        };
        let connection = self.peer.connection(Class::Snapshot);
        let verdict = connection.on_failure(&failure, number);
        if matches!(
            &failure,
            Failure::Fault(Fault {
                kind: FaultKind::SnapshotMismatch,
                ..
            })
        ) {
            let segment = |offset| SnapshotSegmentId {
                id: rpc.meta.snapshot_id.clone(),
                offset,
            };
            let mismatch = SnapshotMismatch {
                expect: segment(0),
                got: segment(rpc.offset),
            };
            let error = RaftError::APIError(InstallSnapshotError::SnapshotMismatch(mismatch));
            let error = RemoteError::new(self.target.clone(), error);
            return Err(RPCError::RemoteError(error));
        }
        Err(match verdict.answer {
            Answer::Unreachable => RPCError::Unreachable(unreachable(&failure)),
            Answer::Network => RPCError::Network(network(&failure)),
            Answer::Timeout => {
                RPCError::Timeout(self.timeout(RPCTypes::InstallSnapshot, option.soft_ttl()))
            }
        })
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<C::NodeId>,
        snapshot: Snapshot<C>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<C::NodeId>, StreamingError<C, Fatal<C::NodeId>>> {
        let idle = self.shared.settings.snapshot_idle.max(option.soft_ttl());
        let sending = self.send_snapshot(vote, snapshot, idle);
        tokio::select! {
            biased;
            // Dropping `sending` cancels the call, and the receiver discards the partial snapshot.
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = sending => sent.map_err(|stopped| self.streaming_error(stopped, idle)),
        }
    }

    fn backoff(&self) -> Backoff {
        let mut pauses =
            msg::Backoff::new(PAUSE_MIN, self.shared.settings.pause_max, self.peer.seed);
        Backoff::new(std::iter::repeat_with(move || pauses.next_pause()))
    }
}

fn unreachable(why: &impl ToString) -> Unreachable {
    Unreachable::new(&AnyError::error(why.to_string()))
}

fn network(why: &impl ToString) -> NetworkError {
    NetworkError::new(&AnyError::error(why.to_string()))
}
