//! A running node does not keep the `tracing` span open in which it was started.

use aqueduct_chain::{ChainNode, Store};
use aqueduct_clusters::mode;
use aqueduct_kv::KvNode;
use aqueduct_raft::{NodeConfig, RaftNode};
use tokio::time::timeout;
use tracing::level_filters::LevelFilter;
use tracing::{Dispatch, Instrument, info_span};
use tracing_subscriber::Registry;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;

use crate::block_on;
use crate::chain::cluster as chain;
use crate::kv::cluster::{Cluster, STEP_TIMEOUT, until};
use crate::unreadable::Careless;

/// Runs `start` in a span, and returns its node once that span has closed.
async fn in_closing_span<T>(start: impl Future<Output = T>) -> T {
    let subscriber = Dispatch::new(Registry::default().with(LevelFilter::INFO));
    // The test's runtime has only this thread.
    let _default = tracing::dispatcher::set_default(&subscriber);
    let span = info_span!("start");
    let id = span.id().unwrap();
    let node = start.instrument(span).await;
    // An event of the transport keeps its span until another thread has emitted it.
    let registry = subscriber.downcast_ref::<Registry>().unwrap();
    let closed = timeout(STEP_TIMEOUT, until(|| registry.span(&id).is_none())).await;
    closed.expect("the span closes");
    node
}

#[test]
fn span_around_the_start_of_a_raft_node_closes() {
    block_on(async {
        let directory = tempfile::tempdir().unwrap();
        let address = std::net::UdpSocket::bind("127.0.0.1:0")
            .unwrap()
            .local_addr();
        let config = NodeConfig::new(1, [(1, address.unwrap())], directory.path());
        let node = in_closing_span(RaftNode::<Careless>::start(config)).await;
        node.unwrap().shutdown().await.unwrap();
    });
}

#[test]
fn span_around_the_start_of_a_store_closes() {
    block_on(async {
        let (cluster, endpoint) = (Cluster::empty(), mode::bind(None).await.unwrap());
        let node = in_closing_span(KvNode::start(endpoint, cluster.config(1))).await;
        node.unwrap().shutdown().await.unwrap();
    });
}

#[test]
fn span_around_the_start_of_a_replica_closes() {
    block_on(async {
        let cluster = chain::Cluster::<Store>::new(1).await;
        let start = ChainNode::<Store>::start(chain::endpoint().await, cluster.config(1));
        let node = in_closing_span(start).await.unwrap();
        node.serving().await.unwrap();
        node.shutdown().await.unwrap();
    });
}
