//! [`RaftService`] and [`RaftServer`]: pass requests from other nodes to this node's Raft.

mod ahead;
mod follower;
mod group;
mod receive;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, PoisonError, RwLock};

use aqueduct_net::tokio::Listener;
use aqueduct_rpc::internal::decode_accepted;
use aqueduct_rpc::msg::tokio::{BodyReader, CallCx, Reply, RpcServer, Service};
use aqueduct_rpc::msg::{Codec, Hello, Postcard, RpcError, ServerConfig, Status, code};
use bytes::Bytes;
use openraft::error::{InstallSnapshotError, RaftError};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use openraft::{LogId, Raft, RaftLogId, RaftTypeConfig, Vote};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncSeek, AsyncWrite};
use tokio::task::JoinHandle;

pub(crate) use self::follower::Follower;
use self::group::{Group, Protection};
use super::admission::IdentityRecord;
use super::elections::handle_pre_vote;
use super::history::EncodedId;
use super::large_requests::LargeRequests;
use super::latency::{Latency, Source};
use super::settings::Settings;
use super::wire::has_inconsistent_entries;
use super::wire::{
    APPEND, APPEND_AHEAD, CAMPAIGN, Fault, FaultKind, Header, IDENTIFY, INSTALL_CHUNK, PRE_VOTE,
    REMOVAL, RESERVE, SCHEMA, SNAPSHOT, VOTE, encode_response, wire_version,
};

/// The limit on concurrent requests larger than 64 KiB.
const LARGE_REQUESTS_MAX: usize = 16;

/// The RPC service that passes requests to one or more local Raft groups. Clones share the groups.
///
/// To serve your own methods on the same listener, delegate to it:
///
/// ```
/// # mod aqueduct { pub use {aqueduct_raft as raft, aqueduct_rpc::*}; }
/// use aqueduct::msg::Status;
/// use aqueduct::msg::tokio::{BodyReader, CallCx, Reply, Service};
/// use aqueduct::raft::RaftService;
/// # use openraft::RaftTypeConfig;
/// # use tokio::io::{AsyncRead, AsyncSeek, AsyncWrite};
///
/// struct Both<C: RaftTypeConfig> {
///     raft: RaftService<C>,
/// }
///
/// impl<C: RaftTypeConfig> Service for Both<C>
/// # where
/// #    C::SnapshotData: AsyncRead + AsyncWrite + AsyncSeek + Unpin,
/// {
///     async fn call(&self, cx: CallCx, body: BodyReader) -> Result<Reply, Status> {
///         if RaftService::<C>::handles(cx.method) {
///             return self.raft.call(cx, body).await;
///         }
///         Ok(Reply::stream(body))
///     }
/// }
/// ```
pub struct RaftService<C: RaftTypeConfig> {
    settings: Settings,
    latency: Arc<Latency>,
    groups: Arc<RwLock<BTreeMap<u64, Arc<Group<C>>>>>,
    large_requests: Arc<LargeRequests>,
}

impl<C: RaftTypeConfig> RaftService<C> {
    pub(super) fn new(
        settings: Settings,
        latency: Arc<Latency>,
        raft: Arc<Raft<C>>,
        protection: Option<Protection>,
        follower: Arc<Follower>,
    ) -> Self {
        let groups = BTreeMap::from([(settings.group, Group::new(raft, protection, follower))]);
        RaftService {
            settings,
            latency,
            groups: Arc::new(RwLock::new(groups)),
            large_requests: Arc::new(LargeRequests::new(LARGE_REQUESTS_MAX)),
        }
    }

    /// Returns whether a method number is in Raft's range, 0x0100 to 0x01ff.
    pub fn handles(method: u16) -> bool {
        method >> 8 == 1
    }

    /// Serves another group, whose network was built with
    /// [`RaftNetBuilder::group`](super::RaftNetBuilder::group).
    ///
    /// Peers are checked for missing, stale or foreign data only in the group that created this
    /// service. In secure mode, that group's [node keys](super::RaftNetBuilder::node_keys) apply to
    /// all groups.
    pub fn add_group(&self, group: u64, raft: Raft<C>) {
        let mut groups = self.groups.write().unwrap_or_else(PoisonError::into_inner);
        groups.insert(
            group,
            Group::new(Arc::new(raft), None, Arc::new(Follower::new(None))),
        );
    }

    /// Stops serving a group.
    pub fn remove_group(&self, group: u64) {
        let mut groups = self.groups.write().unwrap_or_else(PoisonError::into_inner);
        groups.remove(&group);
    }

    /// Refuses a caller that is no node, or lacks the key of the node that it names.
    pub(crate) fn check_key(&self, cx: &CallCx) -> Result<(), Status> {
        if cx.peer.node.is_empty() {
            let text = "Raft methods require a node name in HELLO";
            return Err(Status::refused(code::UNKNOWN_METHOD, text));
        }
        let checked = self.settings.keys.check(&cx.peer.node, cx.peer_key.clone());
        checked.map_err(|why| Status::refused(code::UNKNOWN_METHOD, why))
    }

    /// Removes the header from a request, and returns the group that it names.
    fn group(&self, body: &mut Bytes) -> Result<Arc<Group<C>>, Fault> {
        let short = || {
            Fault::new(
                FaultKind::Malformed,
                "the request is shorter than its header",
            )
        };
        let header = Header::split(body).ok_or_else(short)?;
        let wire = wire_version::<C::NodeId>();
        if header.wire != wire {
            let text = format!("message version {:#x}, expected {wire:#x}", header.wire);
            return Err(Fault::new(FaultKind::WireVersion, text));
        }
        let groups = self.groups.read().unwrap_or_else(PoisonError::into_inner);
        let group = groups.get(&header.group).cloned();
        group.ok_or_else(|| {
            Fault::new(
                FaultKind::NoGroup,
                format!("unknown Raft group {}", header.group),
            )
        })
    }

    /// Decodes a request from an admitted peer.
    fn admitted_request<T: DeserializeOwned>(
        &self,
        peer: &Hello,
        mut body: Bytes,
    ) -> Result<(Arc<Group<C>>, T), Fault> {
        let group = self.group(&mut body)?;
        group.check_admitted(peer)?;
        let request =
            decode_accepted(&body).map_err(|error| Fault::new(FaultKind::Malformed, error))?;
        Ok((group, request))
    }

    /// Decodes a request from an admitted peer, and checks the vote that it carries.
    fn request<T: DeserializeOwned>(
        &self,
        peer: &Hello,
        body: Bytes,
        vote: impl Fn(&T) -> &Vote<C::NodeId>,
    ) -> Result<(Arc<Group<C>>, T), Fault> {
        let (group, request) = self.admitted_request(peer, body)?;
        self.check_vote(peer, vote(&request))?;
        Ok((group, request))
    }

    /// Checks that a vote names a node. In secure mode, that node must be the authenticated sender.
    fn check_vote(&self, peer: &Hello, vote: &Vote<C::NodeId>) -> Result<(), Fault> {
        let malformed = |why| Fault::new(FaultKind::Malformed, why);
        // openraft stops permanently if a vote names no node.
        let node = vote.leader_id().voted_for();
        let node = node.ok_or_else(|| malformed("the vote names no candidate"))?;
        let is_sender = || {
            Postcard
                .encode_unchecked(&node)
                .is_ok_and(|name| name == peer.node)
        };
        match self.settings.keys.0.is_empty() || is_sender() {
            true => Ok(()),
            false => Err(malformed("the vote names another node than the sender")),
        }
    }
}

impl<C> RaftService<C>
where
    C: RaftTypeConfig,
    C::SnapshotData: AsyncRead + AsyncWrite + AsyncSeek + Unpin,
{
    async fn append(
        &self,
        method: u16,
        peer: &Hello,
        body: Bytes,
    ) -> Result<AppendEntriesResponse<C::NodeId>, Fault> {
        let (group, request) =
            self.request::<AppendEntriesRequest<C>>(peer, body, |it| &it.vote)?;
        if has_inconsistent_entries(&request) {
            let what = "the entries do not follow the previous log ID";
            return Err(Fault::new(FaultKind::Malformed, what));
        }
        let applied = group.applied_index();
        let mut ids = request.entries.iter().map(RaftLogId::get_log_id);
        let ids = [
            request.prev_log_id.as_ref(),
            request.leader_commit.as_ref(),
            ids.clone().next_back(),
            ids.find(|id| Some(id.index) == applied),
        ];
        group.check_history(peer, &request.vote, ids).await?;
        let has_entries = !request.entries.is_empty();
        if has_entries {
            group.follower.room(&group.raft).await?;
        }
        let begun = self.latency.clock.now();
        let response = match method {
            APPEND_AHEAD => group.early.append(&group.raft, request).await,
            _ => group.raft.append_entries(request).await,
        };
        let response = response.map_err(fatal)?;
        if has_entries && response.is_success() {
            group.follower.on_progress();
            self.latency.forget_peers();
            self.latency
                .record(Source::Request, self.latency.clock.now() - begun);
        }
        let is_current = !matches!(response, AppendEntriesResponse::HigherVote(_));
        if let Some(identifier) = group.identifier().filter(|_| is_current) {
            identifier.on_leader_heard();
        }
        Ok(response)
    }

    async fn vote(&self, peer: &Hello, body: Bytes) -> Result<VoteResponse<C::NodeId>, Fault> {
        let (group, request) = self.request::<VoteRequest<C::NodeId>>(peer, body, |it| &it.vote)?;
        group.check_may_vote()?;
        let begun = self.latency.clock.now();
        let response = group.raft.vote(request).await.map_err(fatal)?;
        if response.vote_granted {
            self.latency
                .record(Source::Request, self.latency.clock.now() - begun);
        }
        Ok(response)
    }

    async fn pre_vote(&self, peer: &Hello, body: Bytes) -> Result<VoteResponse<C::NodeId>, Fault> {
        let (group, request) = self.request::<VoteRequest<C::NodeId>>(peer, body, |it| &it.vote)?;
        group.check_may_vote()?;
        let begun = self.latency.clock.now();
        // Record the time spent waiting for the local Raft as disk latency. If this node is itself
        // a candidate, a long wait shows that storing its own vote is slow.
        let extension = || {
            self.latency.record_stall(self.latency.clock.now() - begun);
            self.latency.election_extension()
        };
        handle_pre_vote(&group.raft, &request, extension)
            .await
            .map_err(fatal)
    }

    async fn identify(
        &self,
        peer: &Hello,
        mut body: Bytes,
    ) -> Result<Option<IdentityRecord>, Fault> {
        match self.group(&mut body)?.identifier() {
            Some(identifier) => identifier.handle_request(peer, &body).await.map(Some),
            None => Ok(None),
        }
    }

    /// Handles a RESERVE request, which reserves this node for the cluster that the sender is
    /// creating. If another node has already reserved this node, returns that other node's ID.
    fn reserve(&self, peer: &Hello, body: Bytes) -> Result<Option<EncodedId>, Fault> {
        let (group, voters) = self.admitted_request(peer, body)?;
        Ok(group
            .identifier()
            .and_then(|it| it.reserve(&peer.node, voters).err()))
    }

    /// Returns the entry of the committed membership, if that lacks the sender.
    async fn removal(&self, peer: &Hello, body: Bytes) -> Result<Option<LogId<C::NodeId>>, Fault> {
        let (group, ()) = self.admitted_request(peer, body)?;
        let sender = Postcard.decode::<C::NodeId>(&peer.node);
        let sender = sender.map_err(|error| Fault::new(FaultKind::Malformed, error))?;
        let removal = group.raft.with_raft_state(move |state| {
            let members = state.membership_state.committed();
            let entry = members.log_id().clone();
            entry.filter(|_| members.membership().get_node(&sender).is_none())
        });
        removal.await.map_err(fatal)
    }

    /// Starts one or two elections, if the sender is still this node's leader.
    async fn campaign(&self, peer: &Hello, body: Bytes) -> Result<(), Fault> {
        let (group, (vote, rounds)) =
            self.request::<(Vote<C::NodeId>, u8)>(peer, body, |it| &it.0)?;
        group.check_may_vote()?;
        let current_vote = || group.raft.with_raft_state(|state| state.vote_ref().clone());
        if current_vote().await.map_err(fatal)? == vote {
            for _ in 0..rounds.min(2) {
                group.raft.trigger().elect().await.map_err(fatal)?;
            }
            // Raft handles messages in order. Once this query returns, the elections have therefore
            // started, which ends the old leader's lease on this node.
            current_vote().await.map_err(fatal)?;
        }
        Ok(())
    }

    #[allow(
        deprecated,
        reason = "`generic-snapshot-data` deprecates this, but peers may still call it"
    )]
    async fn install_chunk(
        &self,
        peer: &Hello,
        body: Bytes,
    ) -> Result<InstallSnapshotResponse<C::NodeId>, Fault> {
        let (group, request) =
            self.request::<InstallSnapshotRequest<C>>(peer, body, |it| &it.vote)?;
        let installed = group.raft.install_snapshot(request).await;
        installed.map_err(|error| match error {
            RaftError::APIError(InstallSnapshotError::SnapshotMismatch(mismatch)) => {
                Fault::new(FaultKind::SnapshotMismatch, mismatch)
            }
            RaftError::Fatal(error) => fatal(error),
        })
    }

    /// Reads a whole request body into memory.
    async fn read_body(&self, body: BodyReader) -> Result<Bytes, Status> {
        let body = body.read_whole(self.settings.request_bytes_max).await;
        body.map_err(|error| match error {
            RpcError::TooLarge { .. } => Status::refused(code::TOO_LARGE, error.to_string()),
            error => Status::refused(code::MALFORMED, error.to_string()),
        })
    }
}

impl<C> Service for RaftService<C>
where
    C: RaftTypeConfig,
    C::SnapshotData: AsyncRead + AsyncWrite + AsyncSeek + Unpin,
{
    async fn call(&self, cx: CallCx, body: BodyReader) -> Result<Reply, Status> {
        self.check_key(&cx)?;
        let _permit = match cx.method {
            SNAPSHOT => None,
            _ => self.large_requests.admit(&body).await,
        };
        let (peer, method) = (&cx.peer, cx.method);
        let unknown = || {
            Status::refused(
                code::UNKNOWN_METHOD,
                format!("unknown method {method:#06x}"),
            )
        };
        let response = match cx.method {
            APPEND | APPEND_AHEAD => {
                let body = self.read_body(body).await?;
                encode_response(&self.append(cx.method, peer, body).await)
            }
            VOTE => encode_response(&self.vote(peer, self.read_body(body).await?).await),
            PRE_VOTE => encode_response(&self.pre_vote(peer, self.read_body(body).await?).await),
            IDENTIFY => encode_response(&self.identify(peer, self.read_body(body).await?).await),
            RESERVE => encode_response(&self.reserve(peer, self.read_body(body).await?)),
            REMOVAL => encode_response(&self.removal(peer, self.read_body(body).await?).await),
            CAMPAIGN => encode_response(&self.campaign(peer, self.read_body(body).await?).await),
            INSTALL_CHUNK => {
                encode_response(&self.install_chunk(peer, self.read_body(body).await?).await)
            }
            SNAPSHOT => encode_response(&self.receive(peer, body).await),
            SCHEMA => self.settings.program.as_ref().ok_or_else(unknown)?.schema(),
            _ => return Err(unknown()),
        };
        Ok(Reply::Whole(response))
    }
}

impl<C: RaftTypeConfig> Clone for RaftService<C> {
    fn clone(&self) -> Self {
        RaftService {
            settings: self.settings.clone(),
            latency: self.latency.clone(),
            groups: self.groups.clone(),
            large_requests: self.large_requests.clone(),
        }
    }
}

impl<C: RaftTypeConfig> fmt::Debug for RaftService<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftService")
            .field("settings", &self.settings)
            .finish_non_exhaustive()
    }
}

/// Converts an error from a Raft that has stopped.
fn fatal(error: impl std::error::Error) -> Fault {
    Fault::new(FaultKind::Fatal, error)
}

/// A handle to a running Raft server. Dropping it closes the accepted connections.
#[derive(Debug)]
pub struct RaftServer {
    task: JoinHandle<()>,
}

impl RaftServer {
    pub(super) fn start(
        listener: Listener,
        hello: Hello,
        config: ServerConfig,
        service: impl Service,
    ) -> Self {
        let server = RpcServer::with_service(hello, config, service);
        let task = tokio::spawn(async move {
            if let Err(error) = server.serve(&listener).await {
                tracing::warn!(%error, "the Raft server stopped accepting connections");
            }
        });
        RaftServer { task }
    }
}

impl Drop for RaftServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}
