//! A store node built from the same parts as `KvNode`, with a Raft network that runs over either
//! aqueduct or kernel TCP.
//!
//! Like `RaftNet`, it has one connection per peer for heartbeats and votes, and one for entries.
//! Both transports carry the same calls in the same RPC protocol.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use aqueduct::msg::tokio::{BodyReader, CallCx, Reply, RpcClient, RpcServer, Service};
use aqueduct::msg::{CallOptions, Codec, Postcard, ServerConfig, Status, code};
use aqueduct_kv::{KvStore, KvTypes, Limits, Request};
use aqueduct_raft::{PeerIdentity, RaftNet, RaftProfile, RaftService, RedbLog};
use bytes::Bytes;
use openraft::error::{InstallSnapshotError, RPCError, RaftError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use openraft::{AnyError, BasicNode, Raft, RaftNetwork, RaftNetworkFactory, SnapshotPolicy};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Outcome;
use crate::reads::{READ, Reads};
use crate::transport::{CLUSTER, Connector, Transport, hello};

/// The method for `AppendEntries`.
const APPEND: u16 = 1;
/// The method for `RequestVote`.
const VOTE: u16 = 2;
/// The method for a client's write. The response is a success flag.
pub(crate) const WRITE: u16 = 3;

/// Starts a node, which runs until the runtime shuts down.
pub(crate) async fn start(
    transport: Transport,
    id: u64,
    at: SocketAddr,
    directory: &Path,
    profile: &RaftProfile,
) -> Outcome<Raft<KvTypes>> {
    let me = PeerIdentity::of(CLUSTER, &id)?;
    std::fs::create_dir_all(directory)?;
    let store = KvStore::open(directory.join("state"), &me, Limits::default())?;
    let log = RedbLog::open(directory.join("log.redb"), &me)?;
    let (connector, acceptor) = transport.open(at).await?;
    let mut config = profile.config("bench")?;
    config.snapshot_policy = SnapshotPolicy::Never;
    let config = Arc::new(config);
    let (raft, hello, peers) = match (transport, connector) {
        (Transport::Store, Connector::Aqueduct(endpoint)) => {
            let net = RaftNet::builder(endpoint, me).profile(profile).build()?;
            let raft = Raft::new(id, config, net.clone(), log, store).await?;
            let peers = net.service(raft.clone());
            (raft, net.hello(), Some(peers))
        }
        (_, connector) => {
            let raft = Raft::new(id, config, Net { connector }, log, store).await?;
            (raft, hello(), None)
        }
    };
    let config = ServerConfig {
        threads: 1_024,
        ..ServerConfig::default()
    };
    let service = Node {
        raft: raft.clone(),
        reads: Reads::new(raft.clone()),
        peers,
    };
    tokio::spawn(acceptor.serve(RpcServer::with_service(hello, config, service)));
    Ok(raft)
}

/// The RPC service for requests from peers and clients.
struct Node {
    raft: Raft<KvTypes>,
    reads: Reads,
    /// Handles Raft requests from other nodes when the transport is [`Transport::Store`].
    peers: Option<RaftService<KvTypes>>,
}

impl Service for Node {
    async fn call(&self, cx: CallCx, body: BodyReader) -> Result<Reply, Status> {
        if let Some(peers) = &self.peers
            && RaftService::<KvTypes>::handles(cx.method)
        {
            return peers.call(cx, body).await;
        }
        let method = cx.method;
        let body = body.read_whole(16 << 20).await;
        let body = body.map_err(|error| Status::refused(code::TOO_LARGE, error.to_string()))?;
        handle(self, method, body).await.map(Reply::Whole)
    }
}

async fn handle(node: &Node, method: u16, body: Bytes) -> Result<Bytes, Status> {
    let Node { raft, reads, .. } = node;
    match method {
        APPEND => encode(&raft.append_entries(decode(&body)?).await.ok()),
        VOTE => encode(&raft.vote(decode(&body)?).await.ok()),
        WRITE => {
            let request: Request = decode(&body)?;
            encode(&raft.client_write(vec![request]).await.is_ok())
        }
        READ => encode(&reads.confirm(decode(&body)?).await),
        _ => Err(Status::refused(code::UNKNOWN_METHOD, "no such method")),
    }
}

fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, Status> {
    let decoded = Postcard.decode(body);
    decoded.map_err(|error| Status::refused(code::MALFORMED, error.to_string()))
}

fn encode(value: &impl Serialize) -> Result<Bytes, Status> {
    let encoded = Postcard.encode(value);
    encoded.map_err(|error| Status::new(code::MALFORMED, error.to_string()))
}

struct Net {
    connector: Connector,
}

impl RaftNetworkFactory<KvTypes> for Net {
    type Network = Peer;

    async fn new_client(&mut self, _target: u64, node: &BasicNode) -> Peer {
        Peer {
            connector: self.connector.clone(),
            addr: node.addr.clone(),
            connections: Arc::default(),
        }
    }
}

/// The two connections to one node: one for log entries (map key `true`), and one for heartbeats
/// and votes (map key `false`).
struct Peer {
    connector: Connector,
    addr: String,
    connections: Arc<Mutex<BTreeMap<bool, RpcClient>>>,
}

impl Peer {
    async fn client(&self, for_entries: bool) -> Outcome<RpcClient> {
        let open = {
            let connections = self
                .connections
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            connections
                .get(&for_entries)
                .filter(|open| open.is_open())
                .cloned()
        };
        if let Some(open) = open {
            return Ok(open);
        }
        let client = self.connector.connect(self.addr.parse()?).await?;
        let mut connections = self
            .connections
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        connections.insert(for_entries, client.clone());
        Ok(client)
    }

    async fn call<Q: Serialize, A: DeserializeOwned>(
        &self,
        (method, for_entries): (u16, bool),
        request: &Q,
        timeout: Duration,
    ) -> Result<A, Unreachable> {
        let unreachable = |why: String| Unreachable::new(&AnyError::error(why));
        let client = self.client(for_entries).await;
        let client = client.map_err(|error| unreachable(error.to_string()))?;
        let body = Postcard
            .encode(request)
            .map_err(|error| unreachable(error.to_string()))?;
        let options = CallOptions {
            timeout: Some(timeout),
            ..CallOptions::default()
        };
        let response = client.call_with(method, body, &options).await;
        let response = response.map_err(|error| unreachable(error.to_string()))?;
        let response: Option<A> = Postcard
            .decode(&response)
            .map_err(|error| unreachable(error.to_string()))?;
        response.ok_or_else(|| unreachable("its Raft has stopped".to_owned()))
    }
}

type Rpc<T, E = RaftError<u64>> = Result<T, RPCError<u64, BasicNode, E>>;

impl RaftNetwork<KvTypes> for Peer {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<KvTypes>,
        option: RPCOption,
    ) -> Rpc<AppendEntriesResponse<u64>> {
        let kind = (APPEND, !rpc.entries.is_empty());
        Ok(self.call(kind, &rpc, option.soft_ttl()).await?)
    }

    async fn install_snapshot(
        &mut self,
        _rpc: InstallSnapshotRequest<KvTypes>,
        _option: RPCOption,
    ) -> Rpc<InstallSnapshotResponse<u64>, RaftError<u64, InstallSnapshotError>> {
        Err(Unreachable::new(&AnyError::error("this network does not support snapshots")).into())
    }

    async fn vote(&mut self, rpc: VoteRequest<u64>, option: RPCOption) -> Rpc<VoteResponse<u64>> {
        Ok(self.call((VOTE, false), &rpc, option.soft_ttl()).await?)
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(Duration::from_millis(50)))
    }
}
