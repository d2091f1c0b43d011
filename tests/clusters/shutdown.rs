//! When `shutdown` has returned, a node's address and directory are free.

use std::net::{SocketAddr, UdpSocket};
use std::path::Path;

use aqueduct::tokio::Stream;
use aqueduct_chain::{ChainNode, Store};
use aqueduct_clusters::mode;
use aqueduct_kv::KvNode;
use aqueduct_raft::{NodeConfig, RaftNode};
use aqueduct_testkit::relay::{Impairments, Relay};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::chain::cluster as chain;
use crate::kv::cluster::{Cluster, run, until, value};
use crate::unreadable::{Careless, Command, Value};

/// Checks with a plain socket, which cannot take over that of a dropped endpoint.
#[track_caller]
fn assert_free(address: SocketAddr, directory: &Path, files: &[&str]) {
    UdpSocket::bind(address).unwrap();
    for name in files {
        redb::Database::open(directory.join(name)).unwrap();
    }
}

/// Returns a client that keeps its half of the connection open.
async fn idler(address: SocketAddr) -> Stream {
    let config = mode::client();
    Stream::connect_with(address, &config).await.unwrap()
}

#[test]
fn store_is_free_despite_silent_peers_waiting_clients_and_a_clone_of_its_state() {
    run(async {
        let mut cluster = Cluster::of(1).await;
        let (client, address) = (cluster.client().await, cluster.addresses[&1]);
        let _idler = idler(address).await;
        cluster.start_node(2).await;
        let relay = Relay::start(cluster.addresses[&2], Impairments::default());
        let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
        for (id, at) in [(2, relay.local_addr()), (3, silent.local_addr().unwrap())] {
            client.add_learner(id, &at.to_string()).await.unwrap();
        }
        cluster.settle(&client).await;
        // The leader now retransmits to node 2, and is in a handshake with node 3.
        relay.cut(true);
        let revision = client.put("color", "red").await.unwrap();
        let watcher = cluster.client().await;
        let watch = tokio::spawn(async move { watcher.watch("color", revision).await });
        assert_eq!(value(&client, "color").await, Some("red".into()));

        let node = cluster.nodes.remove(&1).unwrap();
        let store = node.store().clone();
        node.shutdown().await.unwrap();
        assert_free(address, &cluster.path(1), &["log.redb", "state/state.redb"]);
        let color = store.read(|it| it.record(b"color").cloned());
        assert_eq!(color.unwrap().value, "red");

        cluster.start_node(1).await;
        client.put("color", "blue").await.unwrap();
        let (events, _) = watch.await.unwrap().unwrap();
        assert_eq!(events[0].record.as_ref().unwrap().value, "blue");
    });
}

#[test]
fn follower_that_has_forwarded_requests_is_free() {
    run(async {
        let mut cluster = Cluster::start().await;
        cluster.settle(&cluster.client().await).await;
        let id = cluster.leader().await % 3 + 1;
        let reader = cluster.client_near(Some(id)).await;
        assert_eq!(value(&reader, "settled").await, Some("yes".into()));
        cluster.nodes.remove(&id).unwrap().shutdown().await.unwrap();
        assert_free(cluster.addresses[&id], &cluster.path(id), &["log.redb"]);
    });
}

#[test]
fn shared_endpoint_and_its_streams_outlive_the_node() {
    run(async {
        let (cluster, other) = (Cluster::empty(), mode::bind(None).await.unwrap());
        let (listener, endpoint) = (other.listen().unwrap(), mode::bind(None).await.unwrap());
        let mut ours = endpoint.connect(other.local_addr().unwrap()).await.unwrap();
        let (mut theirs, _) = listener.accept().await.unwrap();
        let node = KvNode::start(endpoint.clone(), cluster.config(1)).await;
        node.unwrap().shutdown().await.unwrap();
        // The next node can listen on it, and leaves the stream as its only user.
        let node = KvNode::start(endpoint, cluster.config(1)).await;
        node.unwrap().shutdown().await.unwrap();
        ours.write_u32(7).await.unwrap();
        assert_eq!(theirs.read_u32().await.unwrap(), 7);
    });
}

#[test]
fn raft_node_is_free_despite_a_silent_learner_and_a_clone() {
    run(async {
        let directory = tempfile::tempdir().unwrap();
        let [address, silent] = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
        let address = { address }.local_addr().unwrap();
        let config = NodeConfig::new(1, [(1, address)], directory.path());
        let node = RaftNode::<Careless>::start(config.clone()).await.unwrap();
        let _idler = Stream::connect(address).await.unwrap();
        node.submit(&Command::Echo(Value::Plain)).await.unwrap();
        let learner = silent.local_addr().unwrap().to_string();
        node.add_learner(2, &learner).await.unwrap();
        node.clone().shutdown().await.unwrap();
        assert_free(address, directory.path(), &["log.redb"]);
        let node = RaftNode::<Careless>::start(config).await.unwrap();
        assert_eq!(node.read(&true).await.unwrap().unwrap(), 1);
    });
}

#[test]
fn replica_is_free_despite_its_neighbor_and_its_clients() {
    chain::run(async {
        let mut cluster = chain::Cluster::<Store>::new(1).await;
        cluster.add([1]).await;
        let endpoint = chain::endpoint().await;
        let address = endpoint.local_addr().unwrap();
        let tail = ChainNode::<Store>::start(endpoint, cluster.config(2));
        let (tail, _idler) = (tail.await.unwrap(), idler(address).await);
        until(|| tail.status().is_serving).await;
        let client = cluster.client().await;
        client.put("color", "red").await.unwrap();
        assert_eq!(chain::value(&client, "color").await, Some("red".into()));
        tail.shutdown().await.unwrap();
        assert_free(address, &cluster.directory(2), &["log.redb"]);
    });
}
