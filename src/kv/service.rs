//! [`KvService`], the RPC service that handles requests from clients and other nodes.

mod backups;
mod forward;
mod reads;

use std::sync::Arc;
use std::time::Duration;

use aqueduct_raft::RaftService;
use aqueduct_raft::internal::{LargeRequests, Unserved};
use aqueduct_rpc::msg::tokio::{BodyReader, CallCx, Reply, Service};
use aqueduct_rpc::msg::{Codec, Postcard, Status, code};
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::access::Role;
use super::answer::Answer;
use super::clock::{ExpiryId, NotHeld, Renewal};
use super::command::Request;
use super::machine::{KvStore, KvTypes};
use super::protocol::{
    BACKUP, FORWARD, LEADER, MEMBER_STATE, MEMBERS, NOT_ADMINISTRATOR, NOT_MEMBER, Outcome, READ,
    READ_INDEX, RENEW, REPORT, REQUEST_BYTES_MAX, Renew, STATUS, WATCH, WRITE, WriteOutcome,
    Written,
};
use super::shared::NodeShared;

/// The timeout of a request whose caller has set no deadline.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
/// The upper limit on a caller's timeout. It exceeds the longest wait of a watch.
const TIMEOUT_MAX: Duration = Duration::from_secs(15);
/// The same for a request over 64 KiB, which a slow link takes long to receive and to replicate.
const LARGE_TIMEOUT_MAX: Duration = Duration::from_secs(120);

/// The maximum number of concurrent handler tasks.
pub(super) const HANDLERS_MAX: usize = RAFT_HANDLERS + CLIENTS_MAX + WATCHES_MAX + READERS_MAX;
/// The handlers that are left for Raft, so that client load cannot cost the cluster its leader.
const RAFT_HANDLERS: usize = 512;
/// The number of handlers for the clients' requests, apart from watches.
const CLIENTS_MAX: usize = 3_072;
/// The number of handlers for watches, which must not keep out the writes that they wait for.
const WATCHES_MAX: usize = 3_072;
/// The number of client requests over 64 KiB that are processed at once.
const LARGE_REQUESTS_MAX: usize = 64;
/// The number of handlers for read-index requests, which followers send on behalf of their clients.
/// Renewals may use them too, so that leases outlast an overload.
const READERS_MAX: usize = 512;

/// Serves both Raft's RPCs and the store's.
pub(super) struct KvService {
    node: Arc<NodeShared>,
    raft: RaftService<KvTypes>,
    /// A single permit that serializes backups, to bound their disk use.
    backups: Arc<Semaphore>,
    clients: Semaphore,
    watches: Semaphore,
    large_requests: LargeRequests,
    readers: Semaphore,
}

impl Service for KvService {
    async fn call(&self, cx: CallCx, body: BodyReader) -> Result<Reply, Status> {
        if RaftService::<KvTypes>::handles(cx.method) {
            return self.raft.call(cx, body).await;
        }
        let may_forward = matches!(cx.method ^ FORWARD, WRITE | RENEW | MEMBERS | MEMBER_STATE);
        let method = if may_forward {
            cx.method ^ FORWARD
        } else {
            cx.method
        };
        let needed = Role::needed_for(method).ok_or_else(unknown_method)?;
        match self.node.access.refusal(cx.peer_key.as_ref(), needed) {
            Some(why) if method == BACKUP => {
                return Err(Status::refused(NOT_ADMINISTRATOR, why));
            }
            Some(why) => return encode(&Outcome::<()>::Invalid(why.into())).map(Reply::Whole),
            None => {}
        }
        if matches!(method, WRITE | RENEW | MEMBERS | MEMBER_STATE) {
            self.check_member()?;
        }
        let _permit = self.try_permit(method)?;
        if method == BACKUP {
            return self.backup(body).await;
        }
        let timeout = timeout_of(cx.time_left(), !body.is_buffered());
        let answered = async {
            let _permit = self.large_requests.admit(&body).await;
            let body = body.read_whole(REQUEST_BYTES_MAX).await;
            let body = body.map_err(|error| Status::refused(code::TOO_LARGE, error.to_string()))?;
            match may_forward.then(|| self.node.local.check_leading()) {
                Some(Err(Unserved::NotLeader(Some(leader)))) => {
                    self.forward(&leader, method, body).await
                }
                _ => self.dispatch(method, &body, timeout).await,
            }
        };
        tokio::select! {
            answer = answered => answer.map(Reply::Whole),
            () = cx.cancelled() => Err(Status::new(code::DEADLINE, "the client cancelled the request")),
            () = tokio::time::sleep(timeout) => Err(Status::new(code::DEADLINE, "the request timed out")),
        }
    }
}

impl KvService {
    pub(super) fn new(node: Arc<NodeShared>, raft: RaftService<KvTypes>) -> Self {
        KvService {
            node,
            raft,
            backups: Arc::new(Semaphore::new(1)),
            clients: Semaphore::new(CLIENTS_MAX),
            watches: Semaphore::new(WATCHES_MAX),
            large_requests: LargeRequests::new(LARGE_REQUESTS_MAX),
            readers: Semaphore::new(READERS_MAX),
        }
    }

    /// Refuses a request for the leader at a removed node, unless that can still name the leader.
    fn check_member(&self) -> Result<(), Status> {
        let local = &self.node.local;
        match local.check_not_removed() {
            Err(why) if local.reachable_leader().is_none() => Err(Status::refused(NOT_MEMBER, why)),
            _ => Ok(()),
        }
    }

    /// Takes a concurrency permit for this method, or fails with `OVERLOADED`.
    fn try_permit(&self, method: u16) -> Result<SemaphorePermit<'_>, Status> {
        let permit = match method {
            READ_INDEX => self.readers.try_acquire(),
            WATCH => self.watches.try_acquire(),
            RENEW => (self.clients.try_acquire()).or_else(|_| self.readers.try_acquire()),
            _ => self.clients.try_acquire(),
        };
        let full = |_| Status::refused(code::OVERLOADED, "too many concurrent client requests");
        permit.map_err(full)
    }

    async fn dispatch(&self, method: u16, body: &[u8], timeout: Duration) -> Result<Bytes, Status> {
        match method {
            WRITE => encode(&self.write(decode(body)?).await),
            READ => encode(&self.read(decode(body)?, timeout).await),
            READ_INDEX => encode(&self.read_index().await),
            RENEW => encode(&self.renew(decode(body)?).await),
            WATCH => encode(&self.watch(decode(body)?).await),
            STATUS => encode(&Outcome::Done(self.node.status())),
            REPORT => encode(&Outcome::Done(self.node.report())),
            MEMBERS => {
                let changed = self.node.local.change_members(decode(body)?, timeout).await;
                encode(&changed.map_or_else(Outcome::from, Outcome::Done))
            }
            MEMBER_STATE => {
                let state = self.node.local.member_state(decode(body)?, timeout).await;
                encode(&state.map_or_else(Outcome::from, Outcome::Done))
            }
            LEADER => encode(&self.leader(decode(body)?).await),
            _ => Err(unknown_method()),
        }
    }

    /// Returns the rejection to send, unless this node is the leader and has a quorum.
    fn refuse<T>(&self) -> Option<Outcome<T>> {
        self.node.local.check_leading().err().map(Outcome::from)
    }

    async fn write(&self, request: Request) -> WriteOutcome {
        // If the state machine would refuse the command in any state, refuse it here, so that it
        // does not enter the log.
        if let Err(refusal) = self.node.store.limits().check(&request.cmd) {
            let answer = Answer::Refused(refusal);
            return Outcome::Done(Written { index: 0, answer });
        }
        match self.node.local.may_propose().await {
            Err(unserved) => unserved.into(),
            Ok(()) => self.node.proposer.execute(request).await,
        }
    }

    /// Renews a lease or session, and returns whether that succeeded.
    ///
    /// Both results are definitive. They are returned only after a majority has confirmed this
    /// leader and all entries committed by then are applied, including any grant or revocation.
    async fn renew(&self, renew: Renew) -> Outcome<bool> {
        if let Some(refused) = self.refuse() {
            return refused;
        }
        let id = match renew {
            Renew::Lease(id) => ExpiryId::Lease(id),
            Renew::Session(client) => ExpiryId::Session(client),
        };
        let store = &self.node.store;
        let renewal = store.begin_renewal(id);
        match self.node.local.reads.read_log_id().await {
            Ok(read) => store.wait_applied(read.map_or(0, |read| read.index)).await,
            Err(error) => return Unserved::of_read(error).into(),
        }
        finish_renewal(store, id, renewal)
    }
}

fn timeout_of(asked: Option<Duration>, is_large: bool) -> Duration {
    let max = if is_large {
        LARGE_TIMEOUT_MAX
    } else {
        TIMEOUT_MAX
    };
    asked.unwrap_or(DEFAULT_TIMEOUT).min(max)
}

/// Completes a renewal. Call it after a majority has confirmed that this node was the leader when
/// the renewal began.
fn finish_renewal(
    store: &KvStore,
    id: ExpiryId,
    renewal: Result<Renewal, NotHeld>,
) -> Outcome<bool> {
    match renewal {
        Ok(renewal) if store.renew(renewal) => Outcome::Done(true),
        // The lease or session was created only after the renewal began, or leadership has just
        // changed. The client should retry.
        _ if store.may_renew(id) => Outcome::NotLeader(None),
        _ => Outcome::Done(false),
    }
}

fn unknown_method() -> Status {
    Status::refused(code::UNKNOWN_METHOD, "no such method")
}

fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, Status> {
    let decoded = Postcard.decode(body);
    decoded.map_err(|error| Status::refused(code::MALFORMED, error.to_string()))
}

fn encode(value: &impl Serialize) -> Result<Bytes, Status> {
    let encoded = Postcard.encode_unchecked(value);
    encoded.map_err(|error| Status::new(code::MALFORMED, error.to_string()))
}

#[cfg(test)]
mod tests {
    use aqueduct_raft::internal::{Replicated, log_id};
    use openraft::{Entry, EntryPayload};

    use super::*;
    use crate::command::Cmd;
    use crate::limits::Limits;
    use aqueduct_raft::PeerIdentity;

    #[test]
    fn the_duration_of_a_request_is_bounded() {
        let longest = [false, true].map(|it| timeout_of(Some(Duration::MAX), it).as_secs());
        assert_eq!(longest, [15, 120]);
    }

    /// A node that loses leadership during a renewal must tell the client to retry. If it refused
    /// the renewal instead, the client would report a lock as lost while its lease is still valid.
    #[tokio::test]
    async fn session_renewal_is_retried_after_leadership_loss() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let me = PeerIdentity::of(7, &1_u64).expect("it has an encoding");
        let store = KvStore::open(directory.path(), &me, Limits::default());
        let store = store.expect("it opens");
        let open = Request::without_session(Cmd::SessionOpen { client: 7 });
        let entry = Entry {
            log_id: log_id(1, 1, 1),
            payload: EntryPayload::Normal(crate::machine::Requests(vec![open])),
        };
        store.apply(vec![entry]).await.expect("it is applied");
        let (open_session, missing_session) = (ExpiryId::Session(7), ExpiryId::Session(8));
        store.update_leadership(Some(1));
        let renewals =
            [open_session, open_session, missing_session].map(|id| store.begin_renewal(id));
        assert_eq!(
            finish_renewal(&store, open_session, renewals[0]),
            Outcome::Done(true)
        );
        store.update_leadership(None);
        assert_eq!(
            finish_renewal(&store, open_session, renewals[1]),
            Outcome::NotLeader(None)
        );
        assert_eq!(
            finish_renewal(&store, missing_session, renewals[2]),
            Outcome::Done(false)
        );
    }
}
