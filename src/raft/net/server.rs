//! [`RaftService`] and [`RaftServer`]: pass requests from other nodes to this node's Raft.

mod follower;
mod group;
mod receive;
mod running;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, PoisonError, RwLock};

use aqueduct_rpc::internal::decode_accepted;
use aqueduct_rpc::msg::tokio::{BodyReader, CallCx, Reply, Service};
use aqueduct_rpc::msg::{Codec, Hello, Postcard, RpcError, Status, code};
use bytes::Bytes;
use openraft::entry::RaftEntry;
use openraft::errors::Fatal;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest, VoteResponse};
use openraft::type_config::alias::LogIdOf;
use openraft::vote::RaftLeaderId;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

pub(crate) use self::follower::Follower;
use self::group::{Group, Protection};
pub use self::running::RaftServer;
use crate::admission::decision::IdentityRecord;
use crate::admission::history::EncodedId;
use crate::monitor::read_state;
use crate::net::large_requests::LargeRequests;
use crate::net::settings::Settings;
use crate::net::{Shared, until_set};
use crate::timing::elections::handle_pre_vote;
use crate::timing::latency::{HUNG_AFTER, Latency, Source};
use crate::timing::leader_lease::handle_vote;
use crate::types::{NetTypes, RaftOf};
use crate::wire::has_inconsistent_entries;
use crate::wire::{
    APPEND, APPEND_AHEAD, AppendResponse, Ballot, CAMPAIGN, Fault, FaultKind, Header, IDENTIFY,
    PRE_VOTE, RELEASED_VOTE, REMOVAL, RESERVE, SCHEMA, SNAPSHOT, TIME_SYNC, VOTE, encode_response,
    wire_version,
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
/// use aqueduct::raft::{NetTypes, RaftService};
///
/// struct Both<C: NetTypes> {
///     raft: RaftService<C>,
/// }
///
/// impl<C: NetTypes> Service for Both<C> {
///     async fn call(&self, cx: CallCx, body: BodyReader) -> Result<Reply, Status> {
///         if RaftService::<C>::handles(cx.method) {
///             return self.raft.call(cx, body).await;
///         }
///         Ok(Reply::stream(body))
///     }
/// }
/// ```
pub struct RaftService<C: NetTypes> {
    settings: Settings,
    latency: Arc<Latency>,
    is_closing: watch::Sender<bool>,
    groups: Arc<RwLock<BTreeMap<u64, Arc<Group<C>>>>>,
    large_requests: Arc<LargeRequests>,
}

impl<C: NetTypes> RaftService<C> {
    pub(super) fn new(net: &Shared<C>, raft: RaftOf<C>, protection: Option<Protection>) -> Self {
        let group = Group::new(raft, protection, net.follower.clone());
        let groups = BTreeMap::from([(net.settings.group, group)]);
        RaftService {
            settings: net.settings.clone(),
            latency: net.latency.clone(),
            is_closing: net.is_closing.clone(),
            groups: Arc::new(RwLock::new(groups)),
            large_requests: Arc::new(LargeRequests::new(LARGE_REQUESTS_MAX)),
        }
    }

    /// Returns whether a method number is in Raft's range, 0x0100 to 0x01ff.
    pub fn handles(method: u16) -> bool {
        method >> 8 == 1
    }

    /// Serves another group, whose network was built with
    /// [`RaftNetBuilder::group`](crate::RaftNetBuilder::group).
    ///
    /// Peers are checked for missing, stale or foreign data only in the group that created this
    /// service. In secure mode, that group's [node keys](crate::RaftNetBuilder::node_keys) apply to
    /// all groups.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    pub fn add_group(&self, group: u64, raft: RaftOf<C>) {
        let mut groups = self.groups.write().unwrap_or_else(PoisonError::into_inner);
        groups.insert(group, Group::new(raft, None, Arc::new(Follower::new(None))));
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
        let wire = wire_version::<C::LeaderId>();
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
        vote: impl Fn(&T) -> &C::Vote,
    ) -> Result<(Arc<Group<C>>, T), Fault> {
        let (group, request) = self.admitted_request(peer, body)?;
        self.check_vote(peer, vote(&request))?;
        Ok((group, request))
    }

    /// Checks that, in secure mode, a vote names the authenticated sender.
    fn check_vote(&self, peer: &Hello, vote: &C::Vote) -> Result<(), Fault> {
        let malformed = |why| Fault::new(FaultKind::Malformed, why);
        let is_sender = || {
            Postcard
                .encode_unchecked(vote.leader_id().node_id())
                .is_ok_and(|name| name == peer.node)
        };
        match self.settings.keys.0.is_empty() || is_sender() {
            true => Ok(()),
            false => Err(malformed("the vote names another node than the sender")),
        }
    }

    async fn append(
        &self,
        method: u16,
        peer: &Hello,
        body: Bytes,
    ) -> Result<AppendResponse<C>, Fault> {
        let (group, request) =
            self.request::<AppendEntriesRequest<C>>(peer, body, |it| &it.vote)?;
        if has_inconsistent_entries(&request) {
            let what = "the entries do not follow the previous log ID";
            return Err(Fault::new(FaultKind::Malformed, what));
        }
        group.check_knows_removal(&request.leader_commit)?;
        group.update_elections();
        let applied = group.applied_index();
        let mut ids = request.entries.iter().map(|it| it.log_id());
        let ids = [
            request.prev_log_id.clone(),
            request.leader_commit.clone(),
            ids.clone().next_back(),
            ids.find(|id| Some(id.index) == applied),
        ];
        group.check_history(peer, &request.vote, &ids).await?;
        let has_entries = !request.entries.is_empty();
        if has_entries {
            group.follower.room(&group.monitor).await?;
        }
        let begun = self.latency.clock.now();
        if method == APPEND_AHEAD {
            group.wait_for_predecessor(&request.prev_log_id).await;
        }
        let result = group.raft.append_entries(request).await.map_err(fatal)?;
        let response = AppendResponse::of(result);
        if has_entries && response == AppendResponse::Success {
            group.follower.on_progress();
            self.latency.forget_peers();
            self.latency
                .record(Source::Request, self.latency.clock.now() - begun);
        }
        let is_current = !matches!(response, AppendResponse::HigherVote(_));
        if let Some(identifier) = group.identifier().filter(|_| is_current) {
            identifier.on_leader_heard();
        }
        Ok(response)
    }

    async fn vote(&self, method: u16, peer: &Hello, body: Bytes) -> Result<VoteResponse<C>, Fault> {
        let (group, request) = if method == RELEASED_VOTE {
            let (group, (ballot, leader)) =
                self.request::<(Ballot<C>, C::Vote)>(peer, body, |it| &it.0.vote)?;
            let leadership_transfer_from = Some(leader);
            (
                group,
                VoteRequest {
                    leadership_transfer_from,
                    ..ballot.into_request()
                },
            )
        } else {
            let (group, ballot) = self.request::<Ballot<C>>(peer, body, |it| &it.vote)?;
            (group, ballot.into_request())
        };
        group.check_may_vote()?;
        let begun = self.latency.clock.now();
        let response = handle_vote(&group.raft, request).await.map_err(fatal)?;
        if response.vote_granted {
            self.latency
                .record(Source::Request, self.latency.clock.now() - begun);
        }
        Ok(response)
    }

    async fn pre_vote(&self, peer: &Hello, body: Bytes) -> Result<VoteResponse<C>, Fault> {
        let (group, ballot) = self.request::<Ballot<C>>(peer, body, |it| &it.vote)?;
        group.check_may_vote()?;
        let begun = self.latency.clock.now();
        // Record the time spent waiting for the local Raft as disk latency. If this node is itself
        // a candidate, a long wait shows that storing its own vote is slow.
        let extension = || {
            self.latency.record_stall(self.latency.clock.now() - begun);
            self.latency.election_extension()
        };
        let response = handle_pre_vote(&group.raft, &ballot.into_request(), extension).await;
        let mut response = response.map_err(fatal)?;
        // A node whose disk hangs could not store its vote, so the campaign would only depose a leader.
        let log = group.identifier().map(|it| &it.gate.log);
        response.vote_granted &= log.is_none_or(|it| it.disk_wait() < HUNG_AFTER);
        Ok(response)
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
    async fn removal(&self, peer: &Hello, body: Bytes) -> Result<Option<LogIdOf<C>>, Fault> {
        let (group, ()) = self.admitted_request(peer, body)?;
        let sender = Postcard.decode::<C::NodeId>(&peer.node);
        let sender = sender.map_err(|error| Fault::new(FaultKind::Malformed, error))?;
        let removal = read_state(&group.raft, move |state| {
            let members = state.membership_state.committed();
            let entry = members.log_id().clone();
            entry.filter(|_| members.membership().get_node(&sender).is_none())
        });
        removal.await.map_err(fatal)
    }

    /// Returns how many milliseconds a sync takes, if this node could help to elect a leader. The
    /// sender need not be admitted, because that would need its disk.
    async fn time_sync(&self, mut body: Bytes) -> Result<u32, Fault> {
        let group = self.group(&mut body)?;
        group.check_may_vote()?;
        if !group.raft.is_initialized().await.map_err(fatal)? {
            return Err(Fault::new(FaultKind::Fatal, "this node does not take part"));
        }
        let Some(identifier) = group.identifier() else {
            return Ok(0);
        };
        let time = identifier.gate.log.time_sync().await;
        let time = time.map_err(|why| Fault::new(FaultKind::Fatal, why))?;
        Ok(u32::try_from(time.as_millis()).unwrap_or(u32::MAX))
    }

    /// Takes over the leadership, if the sender is still this node's leader.
    async fn campaign(&self, peer: &Hello, body: Bytes) -> Result<(), Fault> {
        let (group, (vote, _)) = self.request::<(C::Vote, u8)>(peer, body, |it| &it.0)?;
        group.check_may_vote()?;
        let request = TransferLeaderRequest::new(vote, group.raft.node_id().clone(), None);
        group
            .raft
            .handle_transfer_leader(request)
            .await
            .map(drop)
            .map_err(fatal)
    }

    /// Reads a whole request body into memory.
    async fn read_body(&self, body: BodyReader) -> Result<Bytes, Status> {
        let body = body.read_whole(self.settings.request_bytes_max).await;
        body.map_err(|error| match error {
            RpcError::TooLarge { .. } => Status::refused(code::TOO_LARGE, error.to_string()),
            error => Status::refused(code::MALFORMED, error.to_string()),
        })
    }

    async fn dispatch(&self, cx: &CallCx, body: BodyReader) -> Result<Bytes, Status> {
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
        Ok(match cx.method {
            APPEND | APPEND_AHEAD => {
                let body = self.read_body(body).await?;
                encode_response(&self.append(cx.method, peer, body).await)
            }
            VOTE | RELEASED_VOTE => {
                encode_response(&self.vote(method, peer, self.read_body(body).await?).await)
            }
            PRE_VOTE => encode_response(&self.pre_vote(peer, self.read_body(body).await?).await),
            IDENTIFY => encode_response(&self.identify(peer, self.read_body(body).await?).await),
            RESERVE => encode_response(&self.reserve(peer, self.read_body(body).await?)),
            REMOVAL => encode_response(&self.removal(peer, self.read_body(body).await?).await),
            CAMPAIGN => encode_response(&self.campaign(peer, self.read_body(body).await?).await),
            TIME_SYNC => encode_response(&self.time_sync(self.read_body(body).await?).await),
            SNAPSHOT => encode_response(&self.receive(peer, body).await),
            SCHEMA => self.settings.program.as_ref().ok_or_else(unknown)?.schema(),
            _ => return Err(unknown()),
        })
    }
}

impl<C: NetTypes> Service for RaftService<C> {
    async fn call(&self, cx: CallCx, body: BodyReader) -> Result<Reply, Status> {
        self.check_key(&cx)?;
        let response = tokio::select! {
            biased;
            () = until_set(&self.is_closing) => encode_response::<()>(&Err(fatal(Fatal::<C>::Stopped))),
            response = self.dispatch(&cx, body) => response?,
        };
        Ok(Reply::Whole(response))
    }
}

impl<C: NetTypes> Clone for RaftService<C> {
    fn clone(&self) -> Self {
        RaftService {
            settings: self.settings.clone(),
            latency: self.latency.clone(),
            is_closing: self.is_closing.clone(),
            groups: self.groups.clone(),
            large_requests: self.large_requests.clone(),
        }
    }
}

impl<C: NetTypes> fmt::Debug for RaftService<C> {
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
