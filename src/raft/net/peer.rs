//! [`RaftPeer`]: calls to one node, and what openraft is told of them.

use std::fmt;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use aqueduct_rpc::msg;
use aqueduct_rpc::msg::tokio::RpcClient;
use aqueduct_rpc::msg::{CallOptions, CodecError};
use aqueduct_rpc::task_clock::TaskClock;
use bytes::Bytes;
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
    AnyError, OptionalSend, RPCTypes, RaftNetwork, RaftTypeConfig, Snapshot, SnapshotSegmentId,
    Vote,
};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncSeek, AsyncWrite};

use super::append::Underway;
use super::budget::Budget;
use super::commit::{Commits, Confirmed};
use super::connection::{Connection, Target};
use super::health::{ClassHealth, PeerHealth};
use super::snapshot::{self, Sending, Stopped};
use super::verdict::{Answer, Failure, Verdict};
use super::{NodeAddr, PAUSE_MIN, Shared};
use crate::wire::{APPEND, Fault, FaultKind, INSTALL_CHUNK, VOTE, read_answer};

/// What a call is like: each class has a connection of its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Class {
    /// Votes and empty appends.
    Control,
    /// Appends with entries.
    Log,
    Snapshot,
}

/// The connections to one node.
#[derive(Debug)]
pub(super) struct Peer {
    addr: String,
    /// In the order of [`Class`].
    connections: [Arc<Connection>; 3],
    pub(super) budget: Mutex<Budget>,
    pub(super) commits: Mutex<Commits>,
    faults: AtomicU64,
    pub(super) clock: TaskClock,
    seed: u64,
}

impl Peer {
    pub(super) fn new(target: Target, clock: TaskClock, seed: u64, append_max: usize) -> Self {
        let addr = target.addr.clone();
        let connection = |class: u64| {
            let seed = seed.wrapping_add(class);
            Arc::new(Connection::new(target.clone(), clock, seed))
        };
        Peer {
            addr,
            connections: [connection(0), connection(1), connection(2)],
            budget: Mutex::new(Budget::new(append_max)),
            commits: Mutex::default(),
            faults: AtomicU64::new(0),
            clock,
            seed,
        }
    }

    pub(super) fn addr(&self) -> &str {
        &self.addr
    }

    pub(super) fn health(&self) -> PeerHealth {
        let mut incarnation = None;
        let [control, log, snapshot] = self.connections.each_ref().map(|connection| {
            let open = connection.health();
            let evidence = open
                .as_ref()
                .and_then(|(health, _)| health.evidence.clone());
            incarnation = open
                .as_ref()
                .map(|(_, hello)| hello.incarnation)
                .or(incarnation);
            ClassHealth {
                is_open: open.is_some_and(|(health, _)| health.is_open),
                opened: connection.opened(),
                missed: connection.missed(),
                since_heard: evidence.as_ref().and_then(|evidence| evidence.since_heard),
                rtt: evidence.and_then(|evidence| evidence.srtt),
            }
        });
        PeerHealth {
            control,
            log,
            snapshot,
            incarnation,
            faults: self.faults.load(Ordering::Relaxed),
        }
    }

    /// Whether nothing has come on this connection for so long, or it is not open.
    pub(super) fn is_silent(&self, class: Class, time: Duration) -> bool {
        let health = self.connection(class).health();
        let evidence = health.and_then(|(health, _)| health.evidence);
        let since_heard = evidence.and_then(|evidence| evidence.since_heard);
        since_heard.is_none_or(|since| since > time)
    }

    pub(super) fn connection(&self, class: Class) -> &Arc<Connection> {
        match class {
            Class::Control => &self.connections[0],
            Class::Log => &self.connections[1],
            Class::Snapshot => &self.connections[2],
        }
    }

    /// Calls, and waits no longer than `patience` for connection and answer.
    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        class: Class,
        method: u16,
        body: Bytes,
        patience: Duration,
    ) -> Result<T, (Failure, Option<u64>)> {
        let begun = self.clock.now();
        let connection = self.connection(class);
        let opened = connection.client(patience).await;
        let (client, number) = opened.map_err(|failure| (failure, None))?;
        let called = self.clock.now();
        let left = patience.saturating_sub(called - begun);
        let options = CallOptions {
            timeout: Some(left),
            ..CallOptions::default()
        };
        let answered = client.call_with(method, body, &options).await;
        let answer = answered.map_err(|error| {
            let heard = was_heard(&client, self.clock.now() - called);
            (Failure::of(error, heard), Some(number))
        })?;
        self.read(class, number, answer)
    }

    /// Reads an answer, and takes note of it.
    fn read<T: DeserializeOwned>(
        &self,
        class: Class,
        number: u64,
        answer: Bytes,
    ) -> Result<T, (Failure, Option<u64>)> {
        match read_answer(answer) {
            Ok(Ok(response)) => {
                self.connection(class).on_answer();
                Ok(response)
            }
            Ok(Err(fault)) => {
                self.faults.fetch_add(1, Ordering::Relaxed);
                Err((Failure::Fault(fault), Some(number)))
            }
            Err(error) => Err((Failure::Garbled(error.to_string()), Some(number))),
        }
    }
}

/// Calls to one node: openraft's `RaftNetwork`. Costs nothing to make; the connections belong to the [`RaftNet`](super::RaftNet).
pub struct RaftPeer<C: RaftTypeConfig> {
    pub(super) shared: Arc<Shared<C>>,
    target: C::NodeId,
    pub(super) peer: Arc<Peer>,
    /// Never locked: a mutex lets what only one task uses be shared, as openraft asks.
    progress: Mutex<Progress<C>>,
}

/// How far one stream of entries has come.
pub(super) struct Progress<C: RaftTypeConfig> {
    /// The entries on their way.
    pub(super) underway: Option<Underway<C>>,
    pub(super) confirmed: Option<Confirmed<C>>,
}

pub(super) type Outcome<C, T, E> =
    Result<T, RPCError<<C as RaftTypeConfig>::NodeId, <C as RaftTypeConfig>::Node, E>>;
pub(super) type RaftFailure<C> = RaftError<<C as RaftTypeConfig>::NodeId>;
type InstallFailure<C> = RaftError<<C as RaftTypeConfig>::NodeId, InstallSnapshotError>;

impl<C: RaftTypeConfig> RaftPeer<C> {
    pub(super) fn new(shared: Arc<Shared<C>>, target: C::NodeId, peer: Arc<Peer>) -> Self {
        RaftPeer {
            shared,
            target,
            peer,
            progress: Mutex::new(Progress {
                underway: None,
                confirmed: None,
            }),
        }
    }

    /// Calls, and says what openraft is to be told if it fails.
    async fn call<T: DeserializeOwned, E: std::error::Error>(
        &self,
        (class, action): (Class, RPCTypes),
        method: u16,
        body: Result<Bytes, CodecError>,
        patience: Duration,
    ) -> Outcome<C, T, E> {
        let body = body.map_err(|error| RPCError::Unreachable(unreachable(&error)))?;
        let called = self.peer.call(class, method, body, patience).await;
        called.map_err(|failed| self.failed((class, action), failed, patience))
    }

    /// What openraft is told of a failed call.
    pub(super) fn failed<E: std::error::Error>(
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

    pub(super) fn progress(&mut self) -> &mut Progress<C> {
        let progress = self.progress.get_mut();
        progress.unwrap_or_else(PoisonError::into_inner)
    }

    /// Remembers what the peer has, if it said so.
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

    pub(super) fn timeout(&self, action: RPCTypes, timeout: Duration) -> Timeout<C::NodeId> {
        Timeout {
            action,
            id: self.shared.id.clone(),
            target: self.target.clone(),
            timeout,
        }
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
        if !self.shared.may_speak() {
            return Err(RPCError::Unreachable(unreachable(&Failure::Silent)));
        }
        let (patience, now) = (option.soft_ttl(), self.peer.clock.now());
        if !rpc.entries.is_empty() {
            let asked = Confirmed::by(&rpc, now);
            let answer = self.append(rpc, patience).await;
            self.note_answer(&answer, asked, patience);
            return answer;
        }
        let body = self.shared.head().request(&rpc);
        let confirmed = &mut self.progress().confirmed;
        let is_answered = confirmed.as_mut().is_some_and(|it| it.answers(&rpc, now));
        if let (Ok(body), true) = (&body, is_answered) {
            self.peer.tell::<C>(body.clone(), patience);
            return Ok(AppendEntriesResponse::Success);
        }
        let kind = (Class::Control, RPCTypes::AppendEntries);
        let answer = self.call(kind, APPEND, body, patience).await;
        self.note_answer(&answer, Confirmed::by(&rpc, now), patience);
        answer
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<C::NodeId>,
        option: RPCOption,
    ) -> Outcome<C, VoteResponse<C::NodeId>, RaftFailure<C>> {
        let body = self.shared.head().request(&rpc);
        let body = body.map_err(|error| RPCError::Unreachable(unreachable(&error)))?;
        let patience = option.soft_ttl();
        let asked = self.peer.ask(VOTE, body, patience).await;
        asked.map_err(|(failure, verdict)| self.told(RPCTypes::Vote, &failure, verdict, patience))
    }

    /// openraft's own way to send a snapshot, piece by piece; [`RaftNetwork::full_snapshot`] here does not use it.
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
            // What is dropped with the other branch tells the receiver, who throws away what he has.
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

pub(super) fn unreachable(why: &impl ToString) -> Unreachable {
    Unreachable::new(&AnyError::error(why.to_string()))
}

pub(super) fn network(why: &impl ToString) -> NetworkError {
    NetworkError::new(&AnyError::error(why.to_string()))
}

/// Whether anything came from the peer within this time, an acknowledgement at least.
pub(super) fn was_heard(client: &RpcClient, within: Duration) -> bool {
    let evidence = client.health().evidence;
    let since_heard = evidence.and_then(|evidence| evidence.since_heard);
    since_heard.is_some_and(|since| since <= within)
}

/// A stream that ended before it should.
pub(super) fn broken(error: &io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::TimedOut => Failure::Late { heard: false },
        _ => Failure::Broken(error.to_string()),
    }
}
