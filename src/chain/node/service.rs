//! The RPC service of a replica.

use std::sync::Arc;

use aqueduct_net::tokio::Listener;
use aqueduct_raft::internal::{Checksums, LargeRequests, Split};
use aqueduct_rpc::internal::reserve_for_nodes;
use aqueduct_rpc::msg::tokio::{BodyReader, CallCx, Reply, RpcServer, Service};
use aqueduct_rpc::msg::{Codec, CodecError, Hello, Postcard, ServerConfig, Status, code};
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use super::frames::FrameReader;
use super::progress;
use super::shared::Shared;
use super::upstream::IncomingLink;
use crate::error::NodeError;
use crate::interface::Interface;
use crate::machine::{MESSAGE_BYTES_MAX, Outcome, StateMachine, Write};
use crate::membership::{Member, Stamp};
use crate::replica::{Ack, Read, Rejection};
use crate::wire::{
    BODY_BYTES_MAX, COMPARE, Frame, INTERFACE, LINK, REACH, READ, STATUS, VERSION, WRITE,
    wants_other_chain,
};

const HANDLERS_MAX: usize = 4_096;
/// Requests above 64 KiB that are held in memory at once.
const LARGE_REQUESTS_MAX: usize = 32;
/// Acknowledgements are cumulative, so few need to be queued.
const ACK_BUFFER_BYTES: usize = 256;
/// The most connections that are open at once to check whether a would-be joiner is reachable.
const PROBES_MAX: usize = 16;
const NOT_PREDECESSOR: &str = "only the predecessor's key may replicate";

struct ReplicaService<S: StateMachine> {
    shared: Arc<Shared<S>>,
    links: mpsc::Sender<IncomingLink>,
    interface: Interface,
    large_requests: LargeRequests,
    probes: Semaphore,
}

pub(super) async fn serve<S: StateMachine>(
    shared: Arc<Shared<S>>,
    listener: Listener,
    links: mpsc::Sender<IncomingLink>,
    interface: Interface,
) -> Result<(), NodeError> {
    let hello = Hello {
        node: shared.name.identity(shared.config.id).node,
        service: interface.service(),
        ..shared.name.hello()
    };
    let config = ServerConfig::default()
        .with_threads(HANDLERS_MAX)
        .with_connections(shared.config.connections);
    let large_requests = LargeRequests::new(LARGE_REQUESTS_MAX);
    let service = ReplicaService {
        shared,
        links,
        interface,
        large_requests,
        probes: Semaphore::new(PROBES_MAX),
    };
    let mut server = RpcServer::with_service(hello, config, service);
    reserve_for_nodes(&mut server);
    Ok(server.serve(&listener).await?)
}

impl<S: StateMachine> Service for ReplicaService<S> {
    async fn call(&self, cx: CallCx, body: BodyReader) -> Result<Reply, Status> {
        tokio::select! {
            biased;
            reply = self.dispatch(&cx, body) => reply,
            () = cx.cancelled() => Err(Status::new(code::DEADLINE, "the call was cancelled")),
        }
    }
}

impl<S: StateMachine> ReplicaService<S> {
    /// Refuses an unauthorized caller before it holds any resource. For a link, `link` later checks
    /// that the key is that of the predecessor in the link's epoch.
    fn check_key(&self, cx: &CallCx) -> Result<(), Status> {
        let (shared, key) = (&self.shared, cx.peer_key.as_ref());
        if key.is_none() && !shared.config.replica_keys.is_empty() {
            return Err(refused("this needs a client key or certificate"));
        }
        match !matches!(cx.method, LINK | REACH | COMPARE) || shared.peers.is_replica(key) {
            true => Ok(()),
            false => Err(refused(NOT_PREDECESSOR)),
        }
    }

    /// Refuses a caller whose control plane has sent it to an address that this replica has too.
    fn check_chain(&self, cx: &CallCx) -> Result<(), Status> {
        let membership = self.shared.membership.borrow();
        match &*membership {
            Some((chain, _)) if wants_other_chain(&cx.peer, chain.id) => Err(refused(
                "this replica belongs to another chain of that name",
            )),
            _ => Ok(()),
        }
    }

    async fn dispatch(&self, cx: &CallCx, body: BodyReader) -> Result<Reply, Status> {
        self.check_key(cx)?;
        self.check_chain(cx)?;
        // The permit also bounds the memory of links whose first frame has not arrived yet.
        let _permit = self.large_requests.admit(&body).await;
        match cx.method {
            WRITE => respond(&match request(body).await? {
                Ok(write) => self.write(write).await?,
                Err(rejection) => Err(rejection),
            }),
            READ => respond_checked(&match request(body).await? {
                Ok(query) => self.read(&query).await,
                Err(rejection) => Err(rejection),
            }),
            VERSION => respond(&request(body).await?.and_then(|chain| self.version(chain))),
            STATUS => respond(&Ok(self.shared.status())),
            REACH => respond(&match request(body).await? {
                Ok(member) => Ok(self.reach(cx, &member).await?),
                Err(rejection) => Err(rejection),
            }),
            LINK => {
                let link = timeout(self.shared.config.lease, self.link(cx, body)).await;
                link.unwrap_or_else(|_| Err(refused("the replica is in an earlier epoch")))
            }
            INTERFACE => respond(&Ok(&self.interface)),
            COMPARE => respond(
                &request(body)
                    .await?
                    .and_then(|it| self.on_checksums(cx, it)),
            ),
            _ => Err(Status::refused(code::UNKNOWN_METHOD, "unknown method")),
        }
    }

    async fn write(&self, write: Write) -> Result<Result<Outcome, Rejection>, Status> {
        let shared = &self.shared;
        let outcome = loop {
            let proposed = shared.with(|core| {
                if core.replica.wants_branch() && core.replica.has_lease(shared.now()) {
                    let random = getrandom::u64().map_err(no_randomness)?;
                    core.replica.start_branch(random);
                }
                let index = core.replica.propose(shared.now(), write.clone())?;
                let (writer, outcome) = oneshot::channel();
                core.writers.insert(index, writer);
                Ok(outcome)
            });
            match proposed {
                Ok(outcome) => break outcome,
                Err(Rejection::Full) => shared.until(|core| core.replica.has_room()).await,
                Err(rejection) => return Ok(Err(rejection)),
            }
        };
        let left = |_| Status::new(code::GOING_AWAY, "the replica has left the chain");
        outcome.await.map(Ok).map_err(left)
    }

    async fn read(&self, query: &S::Query) -> Result<S::Answer, Rejection> {
        let shared = &self.shared;
        let head =
            (shared.membership.borrow().as_ref()).and_then(|it| Some(it.0.members.first()?.id));
        let (index, epoch) = {
            let replica = &shared.lock().replica;
            if head.is_some_and(|head| replica.audit().is_some_and(|it| it.differs_from(head))) {
                return Err(Rejection::OtherState);
            }
            match replica.read(shared.now(), query)? {
                Read::Now => return Ok(replica.state().machine().query(query)),
                Read::After(index) => (index, replica.epoch()),
            }
        };
        tokio::select! {
            biased;
            () = shared.until(|core| core.replica.committed() >= index) => {}
            () = shared.until(|core| core.replica.epoch() != epoch) => {
                return Err(Rejection::Epoch(shared.lock().replica.epoch()));
            }
            Some(()) = self.query_version() => {}
        }
        let core = shared.lock();
        match core.has_panicked {
            true => Err(Rejection::Role(core.replica.role())),
            false => Ok(core.replica.state().machine().query(query)),
        }
    }

    /// Commits all that the tail has committed. Returns `None` if the tail cannot say.
    async fn query_version(&self) -> Option<()> {
        let shared = &self.shared;
        let (chain, lease) = shared.membership.borrow().clone()?;
        let tail = chain.members.last().filter(|tail| tail.lease != lease)?;
        let call = shared
            .peers
            .call(tail, VERSION, Postcard.encode_unchecked(&chain.id).ok()?);
        let ack = call.await.ok()?.ok()?;
        shared.with(|core| core.replica.handle_version(ack)).ok()
    }

    fn version(&self, chain: u64) -> Result<Ack, Rejection> {
        let core = self.shared.lock();
        match core.stamp.chain == chain {
            true => core.replica.version(self.shared.now()),
            false => Err(Rejection::Invalid("the replica is in another chain".into())),
        }
    }

    /// Keeps the checksums of a member for the next comparison, and returns the result of the last.
    fn on_checksums(
        &self,
        cx: &CallCx,
        (epoch, id, theirs): (u64, u64, Checksums),
    ) -> Result<Split, Rejection> {
        let is_caller =
            |it: &Member| it.id == id && self.shared.peers.is_key_of(it, cx.peer_key.clone());
        let membership = self.shared.membership.borrow().clone();
        match membership.is_some_and(|it| it.0.members.iter().any(is_caller)) {
            true => self.shared.lock().replica.on_checksums(epoch, id, theirs),
            false => Err(Rejection::Invalid("the caller is no member".into())),
        }
    }

    /// Returns whether this replica can open a connection back to the caller, `member`.
    async fn reach(&self, cx: &CallCx, member: &Member) -> Result<bool, Status> {
        if !self.shared.peers.is_key_of(member, cx.peer_key.clone()) {
            return Err(refused("the key does not belong to that replica ID"));
        }
        let _permit = self.probes.try_acquire().map_err(refused)?;
        Ok(progress::reaches(&self.shared, member).await)
    }

    async fn link(&self, cx: &CallCx, body: BodyReader) -> Result<Reply, Status> {
        let (shared, mut reader) = (&self.shared, FrameReader::new(body));
        let Frame::Open { chain, epoch } = reader.next(|| ()).await.map_err(refused)? else {
            return Err(refused("the link was not opened"));
        };
        if shared.lock().replica.epoch() < epoch {
            shared.wake_control.notify_one();
        }
        let mut memberships = shared.membership.subscribe();
        let adopted = memberships.wait_for(|it| it.as_ref().is_some_and(|it| it.0.epoch >= epoch));
        let adopted = adopted.await.ok().and_then(|it| it.clone());
        let adopted = adopted.filter(|(it, _)| (it.id, it.epoch) == (chain, epoch));
        let (adopted, lease) = adopted.ok_or_else(|| refused("the replica is in a later epoch"))?;
        let predecessor = adopted.predecessor(lease);
        if predecessor.is_none_or(|it| !shared.peers.is_key_of(it, cx.peer_key.clone())) {
            return Err(refused(NOT_PREDECESSOR));
        }
        let (writer, acks) = tokio::io::duplex(ACK_BUFFER_BYTES);
        let stamp = Stamp { chain, epoch };
        let link = IncomingLink {
            stamp,
            reader,
            writer,
        };
        self.links.send(link).await.map_err(refused)?;
        Ok(Reply::stream(acks))
    }
}

async fn request<T: DeserializeOwned>(body: BodyReader) -> Result<Result<T, Rejection>, Status> {
    let body = body.read_whole(BODY_BYTES_MAX).await.map_err(refused)?;
    let request = Postcard.decode(&body);
    Ok(request.map_err(|error| Rejection::Invalid(format!("invalid request: {error}"))))
}

fn respond<T: Serialize>(result: &Result<T, Rejection>) -> Result<Reply, Status> {
    reply(Postcard.encode_unchecked(result))
}

/// Responds with a type of the application, unless the client would fail to read it.
fn respond_checked<T: Serialize + DeserializeOwned>(
    result: &Result<T, Rejection>,
) -> Result<Reply, Status> {
    reply(Postcard.encode(result))
}

fn reply(encoded: Result<Bytes, CodecError>) -> Result<Reply, Status> {
    match encoded {
        Ok(body) if body.len() <= BODY_BYTES_MAX => Ok(body.into()),
        Ok(_) => {
            let text = format!("the response exceeds {MESSAGE_BYTES_MAX} bytes");
            Err(Status::new(code::TOO_LARGE, text))
        }
        Err(error) => Err(Status::new(code::MALFORMED, error.to_string())),
    }
}

fn no_randomness(error: getrandom::Error) -> Rejection {
    Rejection::Invalid(format!("the head has no random numbers: {error}"))
}

fn refused(why: impl ToString) -> Status {
    Status::refused(code::APPLICATION, why.to_string())
}
