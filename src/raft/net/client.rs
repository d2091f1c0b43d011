//! Implements openraft's `RaftNetwork` for one peer.

mod append;
mod heartbeats;
mod pipeline;
mod search;

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use aqueduct_proto::time::Time;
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
    AnyError, LogId, OptionalSend, RPCTypes, RaftNetwork, RaftTypeConfig, Snapshot,
    SnapshotSegmentId, Vote,
};
use tokio::io::{AsyncRead, AsyncSeek, AsyncWrite};

use self::heartbeats::Heartbeats;
use self::pipeline::Pipeline;
use self::search::Search;
use super::commit::Confirmed;
use super::failure::{Failure, FailureHandling, ReportedError};
use super::peer::{Class, Peer};
use super::snapshot::{self, SendError, SendOptions};
use super::{BACKOFF_MIN, NodeAddr, Shared, lock};
use crate::wire::{Fault, FaultKind, INSTALL_CHUNK, last_of};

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
    pipeline: Pipeline<C>,
    search: Option<Search<C>>,
    heartbeats: Heartbeats<C>,
    confirmed: Option<Confirmed<C>>,
    /// The last entry that the peer has acknowledged to this leader.
    matched: Option<LogId<C::NodeId>>,
}

impl<C: RaftTypeConfig> Progress<C> {
    /// Cancels the calls in flight after a conflict. openraft may send a snapshot through another
    /// client, and then repeat its request. Their conflicts would by then look like lost entries.
    fn cancel_calls(&mut self) {
        self.pipeline.clear();
        self.heartbeats.clear();
        if let Some(search) = &mut self.search {
            search.probes.clear();
        }
    }
}

type Outcome<C, T, E> =
    Result<T, RPCError<<C as RaftTypeConfig>::NodeId, <C as RaftTypeConfig>::Node, E>>;

type RaftFailure<C> = RaftError<<C as RaftTypeConfig>::NodeId>;

type InstallFailure<C> = RaftError<<C as RaftTypeConfig>::NodeId, InstallSnapshotError>;

impl<C: RaftTypeConfig> RaftPeer<C> {
    pub(super) fn new(shared: Arc<Shared<C>>, target: C::NodeId, peer: Arc<Peer>) -> Self {
        let heartbeats = Heartbeats::new(shared.settings.election_max);
        RaftPeer {
            shared,
            target,
            peer: peer.clone(),
            progress: Mutex::new(Progress {
                pipeline: Pipeline::new(peer),
                search: None,
                heartbeats,
                confirmed: None,
                matched: None,
            }),
        }
    }

    /// Returns the error to report to openraft when a call on the control connection (votes and
    /// heartbeats) is still in flight at its deadline.
    fn pending<E: std::error::Error>(
        &self,
        action: RPCTypes,
        begun: Time,
        timeout: Duration,
    ) -> RPCError<C::NodeId, C::Node, E> {
        let waited = self.peer.clock.now() - begun;
        match self.peer.is_silent(Class::Control, waited) {
            true => RPCError::Unreachable(unreachable(&Failure::TimedOut { heard: false })),
            false => RPCError::Timeout(self.timeout(action, timeout)),
        }
    }

    /// Records a failed call, and returns the error to report to openraft.
    fn failed<E: std::error::Error>(
        &self,
        (class, action): (Class, RPCTypes),
        (failure, number): (Failure, Option<u64>),
        timeout: Duration,
    ) -> RPCError<C::NodeId, C::Node, E> {
        let handling = self.peer.connection(class).on_failure(&failure, number);
        self.to_rpc_error(action, &failure, handling, timeout)
    }

    fn to_rpc_error<E: std::error::Error>(
        &self,
        action: RPCTypes,
        failure: &Failure,
        handling: FailureHandling,
        timeout: Duration,
    ) -> RPCError<C::NodeId, C::Node, E> {
        tracing::debug!(target = %self.target, ?action, %failure, ?handling, "a call failed");
        match handling.error {
            ReportedError::Unreachable => RPCError::Unreachable(unreachable(failure)),
            ReportedError::Network => RPCError::Network(network(failure)),
            ReportedError::Timeout => RPCError::Timeout(self.timeout(action, timeout)),
        }
    }

    /// Returns an error after which openraft decides again what to send, without a backoff.
    fn ask_again(&self, why: &str) -> RPCError<C::NodeId, C::Node, RaftFailure<C>> {
        tracing::debug!(target = %self.target, why, "an append is repeated");
        RPCError::Network(network(&why))
    }

    fn progress(&mut self) -> &mut Progress<C> {
        let progress = self.progress.get_mut();
        progress.unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the peer's log position after a successful append, and clears it otherwise.
    fn record_response(
        &mut self,
        response: &Outcome<C, AppendEntriesResponse<C::NodeId>, RaftFailure<C>>,
        expected: Confirmed<C>,
        timeout: Duration,
    ) {
        let confirmed = match response {
            Ok(AppendEntriesResponse::Success) => {
                expected.on_response(self.peer.clock.now(), timeout)
            }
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
        self.progress().heartbeats.retain_for(&rpc);
        // openraft counts this node towards the quorum before the entries are on this node's disk.
        // Wait until they are durable before telling the peer that they are committed.
        if let (Some(unflushed), Some(committed)) = (&self.shared.unflushed, &rpc.leader_commit) {
            let flushed = unflushed.wait(committed.index).await;
            flushed.map_err(|why| RPCError::Unreachable(unreachable(&why)))?;
        }
        if !self.shared.may_send() {
            return Err(RPCError::Unreachable(unreachable(&Failure::Silent)));
        }
        let (timeout, now) = (option.soft_ttl(), self.peer.clock.now());
        if !rpc.entries.is_empty() {
            lock(&self.peer.commits).next = None;
            let expected = Confirmed::expected_from(&rpc, now);
            let response = self.append(rpc, timeout).await;
            self.record_response(&response, expected, timeout);
            return response;
        }
        let body = self.shared.header().request(&rpc);
        let confirmed = &mut self.progress().confirmed;
        let is_answered_locally = confirmed
            .as_mut()
            .is_some_and(|it| it.try_answer_locally(&rpc, now));
        if let (Ok(body), true) = (&body, is_answered_locally) {
            self.peer.notify_commit::<C>(body.clone(), timeout);
            return Ok(AppendEntriesResponse::Success);
        }
        let body = body.map_err(|error| RPCError::Unreachable(unreachable(&error)))?;
        let (peer, action) = (self.peer.clone(), RPCTypes::AppendEntries);
        let shared = self.shared.clone();
        let Progress {
            pipeline,
            heartbeats,
            ..
        } = self.progress();
        heartbeats.send(&peer, body, timeout);
        let result = tokio::select! {
            biased;
            result = heartbeats.newest(timeout) => result,
            () = pipeline.confirm(&shared, &rpc) => Some(Ok(AppendEntriesResponse::Success)),
        };
        let response = match result {
            Some(Ok(response)) => Ok(response),
            Some(Err((failure, handling))) => {
                Err(self.to_rpc_error(action, &failure, handling, timeout))
            }
            None => Err(self.pending(action, now, timeout)),
        };
        self.record_response(&response, Confirmed::expected_from(&rpc, now), timeout);
        response
    }

    async fn send_snapshot(
        &self,
        vote: Vote<C::NodeId>,
        snapshot: Snapshot<C>,
        idle: Duration,
    ) -> Result<SnapshotResponse<C::NodeId>, SendError<C::NodeId>>
    where
        C::SnapshotData: AsyncRead + AsyncSeek + Unpin,
    {
        let connection = self.peer.connection(Class::Snapshot);
        let timeout = self.shared.settings.connect_timeout;
        let opened = connection.client(timeout).await;
        let (client, number) = opened.map_err(|failure| SendError::Call(failure, None))?;
        let sending = SendOptions {
            header: self.shared.header(),
            idle,
            install: self.shared.settings.snapshot_install,
        };
        let sent = snapshot::send::<C>(&client, sending, vote, snapshot).await;
        let response = sent.map_err(|error| match error {
            SendError::Call(failure, _) => SendError::Call(failure, Some(number)),
            error => error,
        })?;
        let response = self.peer.decode(Class::Snapshot, number, response);
        match &response {
            Ok(_) => self.peer.on_progress(),
            Err((Failure::Fault(fault), _)) if fault.kind == FaultKind::SnapshotBroken => {
                self.peer.on_snapshot_refused(&fault.text).await;
            }
            Err(_) => {}
        }
        response.map_err(|(failure, number)| SendError::Call(failure, number))
    }

    fn streaming_error(
        &self,
        error: SendError<C::NodeId>,
        idle: Duration,
    ) -> StreamingError<C, Fatal<C::NodeId>> {
        let (failure, number) = match error {
            SendError::Storage(error) => return StreamingError::StorageError(*error),
            SendError::Call(failure, number) => (failure, number),
        };
        let connection = self.peer.connection(Class::Snapshot);
        let handling = connection.on_failure(&failure, number);
        tracing::debug!(target = %self.target, %failure, ?handling, "a snapshot was not sent");
        match handling.error {
            _ if matches!(failure, Failure::TimedOut { .. }) => {
                StreamingError::Timeout(self.timeout(RPCTypes::InstallSnapshot, idle))
            }
            ReportedError::Unreachable => StreamingError::Unreachable(unreachable(&failure)),
            ReportedError::Network | ReportedError::Timeout => {
                StreamingError::Network(network(&failure))
            }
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
    reason = "`generic-snapshot-data` deprecates `install_snapshot`"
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
        let last = last_of(&rpc);
        let matched = self.shared.matched(&self.target);
        let matched = matched.max(self.progress().matched.clone());
        let response = self.send_append(rpc, option).await?;
        let acknowledged = match &response {
            AppendEntriesResponse::Success => last.inspect(|_| self.peer.on_progress()).or(prev),
            AppendEntriesResponse::PartialSuccess(upto) => upto.clone(),
            // The peer has lost acknowledged entries. openraft would panic on this response.
            AppendEntriesResponse::Conflict if prev.is_some() && prev <= matched => {
                self.shared.on_lost_entries(&self.target, &self.peer);
                let why = "the peer has lost entries that it acknowledged";
                return Err(RPCError::Unreachable(unreachable(&why)));
            }
            AppendEntriesResponse::Conflict => {
                self.progress().cancel_calls();
                None
            }
            AppendEntriesResponse::HigherVote(_) => None,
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
        let body = self.shared.header().request(&rpc);
        let body = body.map_err(|error| RPCError::Unreachable(unreachable(&error)))?;
        let (timeout, begun) = (option.soft_ttl(), self.peer.clock.now());
        let voter = (self.target.clone(), self.peer.clone());
        let voted = self.shared.request_vote(voter, (rpc, body), timeout);
        let Ok(Ok(result)) = tokio::time::timeout(timeout, voted).await else {
            return Err(self.pending(RPCTypes::Vote, begun, timeout));
        };
        result.map_err(|(failure, handling)| {
            self.to_rpc_error(RPCTypes::Vote, &failure, handling, timeout)
        })
    }

    /// Sends one chunk of openraft's own chunked transfer. [`RaftNetwork::full_snapshot`] does not
    /// use it.
    async fn install_snapshot(
        &mut self,
        rpc: InstallSnapshotRequest<C>,
        option: RPCOption,
    ) -> Outcome<C, InstallSnapshotResponse<C::NodeId>, InstallFailure<C>> {
        let body = self.shared.header().request(&rpc);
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
        let handling = connection.on_failure(&failure, number);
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
        Err(match handling.error {
            ReportedError::Unreachable => RPCError::Unreachable(unreachable(&failure)),
            ReportedError::Network => RPCError::Network(network(&failure)),
            ReportedError::Timeout => {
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
            sent = sending => sent.map_err(|error| self.streaming_error(error, idle)),
        }
    }

    fn backoff(&self) -> Backoff {
        let mut delays = aqueduct_rpc::internal::Backoff::new(
            BACKOFF_MIN,
            self.shared.settings.backoff_max,
            self.peer.seed,
        );
        Backoff::new(std::iter::repeat_with(move || delays.next_delay()))
    }
}

fn unreachable(why: &impl ToString) -> Unreachable {
    Unreachable::new(&AnyError::error(why.to_string()))
}

fn network(why: &impl ToString) -> NetworkError {
    NetworkError::new(&AnyError::error(why.to_string()))
}
