//! Connections to the replicas of a chain.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aqueduct_proto::Config;
use aqueduct_proto::crypto::PeerKey;
use aqueduct_rpc::internal::connection_class;
use aqueduct_rpc::msg::tokio::{Pool, RpcClient};
use aqueduct_rpc::msg::{
    CallOptions, Class, ClientConfig, Codec, Hello, PoolConfig, Postcard, RpcError,
};
use bytes::Bytes;
use serde::de::DeserializeOwned;

use crate::membership::{Chain, Member};
use crate::replica::Rejection;
use crate::wire::{BODY_BYTES_MAX, ChainName, STATUS, service_of};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(crate) struct Peers {
    name: ChainName,
    /// This side's name in HELLO, which is empty for a client.
    node: Bytes,
    transport: Config,
    /// Replica IDs and their keys. Unless this is empty, a replica must present a key of its ID.
    keys: Vec<(u64, PeerKey)>,
    /// The ID of the chain that the replicas must belong to, once it is known.
    chain: Mutex<Option<u64>>,
    /// Keyed by lease ID, so that a restarted replica inherits neither a connection nor a backoff.
    /// A new control plane can give that ID to another replica, so each pool also has its member.
    pools: Mutex<BTreeMap<u64, (Member, Pool)>>,
}

impl Peers {
    pub(crate) fn new(name: ChainName, transport: Config, keys: Vec<(u64, PeerKey)>) -> Self {
        let pools = Mutex::default();
        Peers {
            name,
            node: Bytes::new(),
            transport,
            keys,
            chain: Mutex::default(),
            pools,
        }
    }

    /// Connects as this replica, so that one that is full of clients still accepts the connection.
    pub(crate) fn of_replica(mut self, id: u64) -> Self {
        self.node = self.name.identity(id).node;
        self
    }

    /// Closes the connections to replicas that have left, and ties new ones to this chain.
    pub(crate) fn retain(&self, chain: &Chain) {
        let mut pools = self.pools.lock().unwrap_or_else(PoisonError::into_inner);
        let is_same = self.chain().replace(chain.id) == Some(chain.id);
        let is_listed = |old: &Member| {
            let key = (old.lease, old.id, &old.address);
            chain
                .replicas()
                .any(|it| (it.lease, it.id, &it.address) == key)
        };
        pools.retain(|_, (member, _)| is_same && is_listed(member));
    }

    pub(crate) async fn connect(&self, to: &Member, class: Class) -> Result<RpcClient, RpcError> {
        let client = self.pool(to).client(class).await?;
        match self.is_key_of(to, client.peer_key()) {
            true => Ok(client),
            false => Err(RpcError::NotSent(
                "the key does not belong to that replica ID".into(),
            )),
        }
    }

    pub(crate) fn is_key_of(&self, member: &Member, key: Option<PeerKey>) -> bool {
        self.keys.is_empty() || key.is_some_and(|key| self.keys.contains(&(member.id, key)))
    }

    /// Returns whether the key belongs to any replica.
    pub(crate) fn is_replica(&self, key: Option<&PeerKey>) -> bool {
        self.keys.is_empty() || self.keys.iter().any(|(_, it)| Some(it) == key)
    }

    /// Calls a method, without a timeout.
    pub(crate) async fn call<A: DeserializeOwned>(
        &self,
        to: &Member,
        method: u16,
        body: Bytes,
    ) -> Result<Result<A, Rejection>, RpcError> {
        let client = self.connect(to, connection_class(body.len())).await?;
        call_until_stalled(&client, method, body, None).await
    }

    /// Returns whether a replica responds on a new connection, without a timeout.
    pub(crate) async fn reaches(&self, member: &Member) -> bool {
        let pool = self.new_pool(member);
        let Ok(client) = pool.client(Class::NORMAL).await else {
            return false;
        };
        self.is_key_of(member, client.peer_key()) && client.call(STATUS, Bytes::new()).await.is_ok()
    }

    fn chain(&self) -> MutexGuard<'_, Option<u64>> {
        self.chain.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn pool(&self, member: &Member) -> Pool {
        let mut pools = self.pools.lock().unwrap_or_else(PoisonError::into_inner);
        let pool = pools.entry(member.lease);
        let (_, pool) = pool.or_insert_with(|| (member.clone(), self.new_pool(member)));
        pool.clone()
    }

    fn new_pool(&self, member: &Member) -> Pool {
        let mut hello = Hello {
            node: self.node.clone(),
            expect_node: self.name.identity(member.id).node,
            ..self.name.hello()
        };
        hello.service = self.chain().map_or(hello.service, service_of);
        let client = ClientConfig::default()
            .with_call_timeout(None)
            .with_response_max(BODY_BYTES_MAX);
        let stream = self.transport.clone().with_connect_timeout(CONNECT_TIMEOUT);
        let config = PoolConfig::fail_fast(client, 1);
        Pool::to(member.address.clone(), stream, hello, config)
    }
}

/// Calls a method, and fails if the response makes no progress for `stall`.
pub(crate) async fn call_until_stalled<A: DeserializeOwned>(
    replica: &RpcClient,
    method: u16,
    body: Bytes,
    stall: Option<Duration>,
) -> Result<Result<A, Rejection>, RpcError> {
    let mut options = CallOptions::default();
    options.timeout = stall;
    let response = Postcard.decode(&replica.call_extended(method, body, &options, stall).await?);
    response.map_err(|error| RpcError::Protocol(error.to_string()))
}
