//! Two replicas whose addresses lead to servers that lack `LINK` and `REACH`.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use aqueduct::msg::tokio::{BodyReader, CallCx, Reply, RpcServer, Service};
use aqueduct::msg::{Hello, ServerConfig, Status, code};
use aqueduct_chain::Store;
use aqueduct_raft::PeerIdentity;
use tokio::time::timeout;

use crate::block_on;
use crate::chain::cluster::{CHAIN, CLUSTER, Cluster, endpoint, until};

const LINK: u16 = 6;
const REACH: u16 = 7;

/// Records and refuses every method.
struct Old(Arc<Mutex<Vec<u16>>>);

impl Service for Old {
    async fn call(&self, cx: CallCx, _: BodyReader) -> Result<Reply, Status> {
        self.0.lock().unwrap().push(cx.method);
        Err(Status::refused(code::UNKNOWN_METHOD, "unknown method"))
    }
}

/// Starts a server in the name of a replica, and returns its address.
async fn old_replica(id: u64, calls: Arc<Mutex<Vec<u16>>>) -> String {
    let endpoint = endpoint().await;
    let (address, listener) = (endpoint.local_addr().unwrap(), endpoint.listen().unwrap());
    let hello = Hello {
        cluster: CLUSTER,
        wire: 0x4301,
        service: "chain".into(),
        node: PeerIdentity::of(CLUSTER, &(CHAIN, id)).unwrap().node,
        ..Hello::default()
    };
    let server = RpcServer::with_service(hello, ServerConfig::default(), Old(calls));
    tokio::spawn(async move { server.serve(&listener).await });
    address.to_string()
}

#[test]
fn each_replica_warns_once_of_an_old_neighbor_and_opens_no_link() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let logger = tracing_subscriber::fmt().with_writer(log.reopen().unwrap());
    // With only one subscriber, tracing lets another test's thread disable a log statement.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let _logger = tracing::subscriber::set_default(logger.finish());
    let calls = Arc::new(Mutex::new(Vec::new()));
    let count = |method| {
        calls
            .lock()
            .unwrap()
            .iter()
            .filter(|it| **it == method)
            .count()
    };
    block_on(async {
        let mut cluster = Cluster::<Store>::new(1).await;
        let (mut tail, mut joiner) = (cluster.config(1), cluster.config(2));
        tail.advertise = Some(old_replica(1, calls.clone()).await);
        joiner.advertise = Some(old_replica(2, calls.clone()).await);
        joiner.lease = Duration::from_secs(1);
        cluster.launch(tail).await.serving().await.unwrap();
        // The joiner gets no link, leaves, and asks the tail whether it may try again.
        let joiner = cluster.launch(joiner).await;
        let waits = |problem: String| problem.contains("cannot reach each other");
        let done =
            || count(LINK) > 2 && count(REACH) > 2 && joiner.status().problem.is_some_and(waits);
        timeout(Duration::from_secs(120), until(done))
            .await
            .unwrap();
    });
    assert_eq!(count(5), 0);
    let log = std::fs::read_to_string(log).unwrap();
    assert_eq!(
        log.matches("too old for this replica; upgrade it").count(),
        2,
        "{log}"
    );
}
