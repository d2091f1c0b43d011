//! Implements openraft's `RaftNetworkV2` for one peer.

mod appends;
mod heartbeat;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt, future, stream};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{
    NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable,
};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{LogIdOf, SnapshotOf};
use openraft::{RPCTypes, RaftNetworkV2};

use self::appends::Appends;
use super::failure::{Failure, FailureHandling, ReportedError};
use super::peer::{Class, Peer};
use super::snapshot::{self, SendError, SendOptions};
use super::{BACKOFF_MIN, Shared};
use crate::types::{NetTypes, SnapshotData};
use crate::wire::FaultKind;

/// A client for one node, which implements openraft's `RaftNetworkV2`.
///
/// It is cheap to create, because the [`RaftNet`](super::RaftNet) owns the connections.
pub struct RaftPeer<C: NetTypes> {
    shared: Arc<Shared<C>>,
    target: C::NodeId,
    peer: Arc<Peer>,
    /// The last entry that the peer has acknowledged to this client.
    matched: Option<LogIdOf<C>>,
}

impl<C: NetTypes> RaftPeer<C> {
    pub(super) fn new(shared: Arc<Shared<C>>, target: C::NodeId, peer: Arc<Peer>) -> Self {
        RaftPeer {
            shared,
            target,
            peer,
            matched: None,
        }
    }

    /// Returns the error to report to openraft.
    fn to_rpc_error(
        &self,
        action: RPCTypes,
        (failure, handling): (Failure, FailureHandling),
        timeout: Duration,
    ) -> RPCError<C> {
        tracing::debug!(target = %self.target, ?action, %failure, ?handling, "a call failed");
        match handling.error {
            ReportedError::Unreachable => unreachable(failure).into(),
            ReportedError::Network => network(failure).into(),
            ReportedError::Timeout => self.timeout(action, timeout).into(),
        }
    }

    fn timeout(&self, action: RPCTypes, timeout: Duration) -> Timeout<C> {
        Timeout {
            action,
            id: self.shared.id.clone(),
            target: self.target.clone(),
            timeout,
        }
    }

    async fn send_snapshot(
        &self,
        vote: C::Vote,
        snapshot: SnapshotOf<C, SnapshotData<C>>,
        idle: Duration,
    ) -> Result<SnapshotResponse<C>, SendError<C>> {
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

    fn streaming_error(&self, error: SendError<C>, idle: Duration) -> StreamingError<C> {
        let (failure, handling) = match error {
            SendError::Storage(error) => return StreamingError::StorageError(*error),
            SendError::Call(failure, number) => {
                self.peer.classify(Class::Snapshot, (failure, number))
            }
        };
        tracing::debug!(target = %self.target, %failure, ?handling, "a snapshot was not sent");
        match handling.error {
            _ if matches!(failure, Failure::TimedOut { .. }) => {
                self.timeout(RPCTypes::InstallSnapshot, idle).into()
            }
            ReportedError::Unreachable => unreachable(failure).into(),
            ReportedError::Network | ReportedError::Timeout => network(failure).into(),
        }
    }
}

impl<C: NetTypes> fmt::Debug for RaftPeer<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftPeer")
            .field("target", &self.target)
            .field("addr", &self.peer.addr)
            .finish_non_exhaustive()
    }
}

impl<C: NetTypes> RaftNetworkV2<C> for RaftPeer<C> {
    type SnapshotData = SnapshotData<C>;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<C>,
        _: RPCOption,
    ) -> Result<AppendResult<C>, RPCError<C>> {
        let mut appends = Appends::new(self, stream::iter([rpc]));
        let mut last = Ok(None);
        while last.is_ok()
            && let Some(result) = appends.next().await
        {
            last = result?;
        }
        Ok(last)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<C>, RPCError<C>>>, RPCError<C>>>
    where
        S: Stream<Item = AppendEntriesRequest<C>> + Send + Unpin + 'static,
    {
        let results = stream::unfold(Some(Appends::new(self, input)), |appends| async {
            let mut appends = appends?;
            let result = appends.next().await?;
            let rest = matches!(result, Ok(Ok(_))).then_some(appends);
            Some((result, rest))
        });
        Box::pin(future::ok(results.boxed()))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<C>,
        option: RPCOption,
    ) -> Result<VoteResponse<C>, RPCError<C>> {
        let silence = option.soft_ttl();
        let voted = self.shared.request_vote(&self.peer, rpc, silence).await;
        voted.map_err(|failed| self.to_rpc_error(RPCTypes::Vote, failed, silence))
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<C>,
        option: RPCOption,
    ) -> Result<VoteResponse<C>, RPCError<C>> {
        let silence = option.soft_ttl();
        let voted = self.shared.request_pre_vote(&self.peer, rpc, silence).await;
        voted.map_err(|failed| self.to_rpc_error(RPCTypes::Vote, failed, silence))
    }

    /// Only the successor is told, because its vote requests release the other voters.
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<C>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<C>, RPCError<C>> {
        if *request.to_node_id() != self.target {
            return Ok(Ok(()));
        }
        let nominated = self.shared.nominate(&self.peer, request.from_leader());
        let failed = |it| self.to_rpc_error(RPCTypes::TransferLeader, it, option.soft_ttl());
        nominated.await.map(Ok).map_err(failed)
    }

    async fn full_snapshot(
        &mut self,
        vote: C::Vote,
        snapshot: SnapshotOf<C, SnapshotData<C>>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<C>, StreamingError<C>> {
        let idle = self.shared.settings.snapshot_idle.max(option.soft_ttl());
        let sending = self.send_snapshot(vote, snapshot, idle);
        tokio::select! {
            biased;
            // Dropping `sending` cancels the call, and the receiver discards the partial snapshot.
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = sending => sent.map_err(|error| self.streaming_error(error, idle)),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        let mut delays = aqueduct_rpc::internal::Backoff::new(
            BACKOFF_MIN,
            self.shared.settings.backoff_max,
            self.peer.seed,
        );
        Some(Backoff::new(std::iter::repeat_with(move || {
            delays.next_delay()
        })))
    }
}

fn unreachable<C: NetTypes>(why: impl ToString) -> Unreachable<C> {
    Unreachable::from_string(why.to_string())
}

fn network<C: NetTypes>(why: impl ToString) -> NetworkError<C> {
    NetworkError::from_string(why.to_string())
}
