//! A node whose clients have used up its handlers or connections.

use std::time::Duration;

use aqueduct::msg::{Codec, Postcard, RpcError, code};
use aqueduct_clusters::mode;
use aqueduct_kv::internal::limit_connections;
use aqueduct_kv::{Answer, ClientConfig, Cmd, Consistency, KvClient, KvError, Request};
use serde::Serialize;
use tokio::task::JoinSet;

use crate::kv::cluster::{CLUSTER, Cluster, run};

const WRITE: u16 = 0x0200;
const READ: u16 = 0x0201;
const RENEW: u16 = 0x0203;
const WATCH: u16 = 0x0204;
/// The encoding of a successful response starts with this byte.
const DONE: u8 = 0;

/// Sends one request more than node 1 admits, and returns once one has been refused.
async fn fill(cluster: &Cluster, method: u16, request: impl Serialize) -> JoinSet<()> {
    let (mut calls, body) = (JoinSet::new(), Postcard.encode_unchecked(&request).unwrap());
    let mut clients = Vec::new();
    for _ in 0..48 {
        clients.push(cluster.connect(1).await);
    }
    let is_full = |it| matches!(it, RpcError::Remote(it) if it.code == code::OVERLOADED);
    for client in clients.into_iter().cycle().take(3_072 + 1) {
        let body = body.clone();
        calls.spawn(async move {
            while !client.call(method, body.clone()).await.is_err_and(is_full) {}
        });
    }
    calls.join_next().await.unwrap().unwrap();
    calls
}

/// Each client that waits for a lock has a watch, and only a write can end its wait.
#[test]
fn watches_at_their_limit_block_no_write() {
    run(async {
        let cluster = Cluster::of(1).await;
        let rev = cluster.client().await.put("a", "").await.unwrap();
        let client = cluster.connect(1).await;
        let _watches = fill(&cluster, WATCH, ("unchanged", rev, u64::MAX)).await;
        let open = Request::without_session(Cmd::SessionOpen { client: 7 });
        let written = client.call(WRITE, Postcard.encode(&open).unwrap()).await;
        assert_eq!(written.unwrap()[0], DONE);
    });
}

#[test]
fn calls_at_their_limit_block_no_renewal() {
    run(async {
        let cluster = Cluster::of(1).await;
        let (holder, client) = (cluster.client().await, cluster.connect(1).await);
        let granted = holder.execute(Cmd::LeaseGrant { ttl_ms: 600_000 }).await;
        let Ok(Answer::Granted { id }) = granted else {
            panic!("{granted:?}");
        };
        // The zeros select the variants for one key and for a lease.
        let (key, lease) = ((0_u8, "a"), (0_u8, id));
        let _reads = fill(&cluster, READ, (Consistency::Sequential(u64::MAX), key)).await;
        let renewed = client.call(RENEW, Postcard.encode(&lease).unwrap()).await;
        assert_eq!(renewed.unwrap()[..], [DONE, true.into()]);
    });
}

#[test]
fn node_full_of_clients_admits_its_leader() {
    run(async {
        let mut cluster = Cluster::of(1).await;
        let (client, mut config) = (cluster.client().await, cluster.config(2));
        limit_connections(&mut config, 2);
        cluster.try_start(config).await.unwrap();
        let _clients = [cluster.connect(2).await, cluster.connect(2).await];
        let address = cluster.addresses[&2].to_string();
        client.add_learner(2, &address).await.unwrap();
        cluster.catch_up(&client).await;

        let mut config = ClientConfig::new(CLUSTER);
        (config.timeout, config.transport) = (Duration::from_millis(500), mode::client());
        let refused = KvClient::connect(vec![address], config).await.err();
        assert!(
            matches!(refused, Some(KvError::Unavailable { .. })),
            "{refused:?}"
        );
    });
}
