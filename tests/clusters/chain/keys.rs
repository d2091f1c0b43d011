//! In secure mode, a client's key cannot act as a Raft node or a replica.

use aqueduct::Config;
use aqueduct::msg::tokio::RpcClient;
use aqueduct::msg::{self, Codec, Hello, Postcard};
use aqueduct::tokio::{Endpoint, Stream};
use aqueduct_chain::internal::Frame;
use aqueduct_chain::{ChainNode, NodeConfig, Store};
use aqueduct_kv::{Consistency, KvClient, KvError, KvNode};
use aqueduct_raft::PeerIdentity;
use aqueduct_raft::internal::{APPEND, VOTE, WIRE_VERSION};
use aqueduct_secure::{PeerKey, PrivateKey, Security};
use bytes::Bytes;

use crate::chain::cluster::{CHAIN, CLUSTER, run};

/// Keys that all trust each other. Key 0 belongs to a client, and keys 1 and 2 to IDs 1 and 2.
struct Keys([PrivateKey; 3]);

impl Keys {
    fn new() -> Self {
        Keys([(); 3].map(|()| PrivateKey::generate().unwrap()))
    }

    fn of_nodes(&self) -> Vec<(u64, PeerKey)> {
        (1..)
            .zip(self.0[1..].iter().map(PrivateKey::public_key))
            .collect()
    }

    fn config(&self, holder: usize) -> Config {
        let trusted = self.0.iter().map(PrivateKey::public_key);
        Config::new().with_security(Security::new(&self.0[holder], trusted))
    }

    async fn endpoint(&self, holder: usize) -> (Endpoint, String) {
        let builder = Endpoint::builder().config(self.config(holder));
        let endpoint = Endpoint::bind_with("127.0.0.1:0", builder).await.unwrap();
        let address = endpoint.local_addr().unwrap().to_string();
        (endpoint, address)
    }

    /// Starts a cluster of node 1.
    async fn store(&self, directory: &std::path::Path) -> (KvNode, String) {
        let (endpoint, address) = self.endpoint(1).await;
        let mut config = aqueduct_kv::NodeConfig::new(CLUSTER, 1, directory.join("kv"));
        config.access.nodes = self.of_nodes();
        let node = KvNode::start(endpoint, config).await.unwrap();
        node.initialize([(1, address.clone())].into())
            .await
            .unwrap();
        (node, address)
    }

    async fn connect(&self, holder: usize, address: &str, hello: Hello) -> RpcClient {
        let stream = Stream::connect_with(address, &self.config(holder))
            .await
            .unwrap();
        RpcClient::over(stream, hello, msg::ClientConfig::default())
            .await
            .unwrap()
    }
}

#[test]
fn only_the_key_of_a_node_reaches_its_raft_methods() {
    run(async {
        let (keys, directory) = (Keys::new(), tempfile::tempdir().unwrap());
        let (_node, address) = keys.store(directory.path()).await;
        let hello = Hello {
            cluster: CLUSTER,
            node: PeerIdentity::of(CLUSTER, &2_u64).unwrap().node,
            wire: WIRE_VERSION,
            ..Hello::default()
        };
        for (holder, is_refused) in [(0, true), (1, true), (2, false)] {
            let client = keys.connect(holder, &address, hello.clone()).await;
            for method in [VOTE, APPEND] {
                let response = format!("{:?}", client.call(method, Bytes::new()).await);
                assert_eq!(
                    response.contains("key does not belong"),
                    is_refused,
                    "{response}"
                );
            }
        }
    });
}

#[test]
fn a_client_does_not_retry_when_either_key_is_refused() {
    run(async {
        let (keys, directory) = (Keys::new(), tempfile::tempdir().unwrap());
        let (_node, address) = keys.store(directory.path()).await;
        let unknown = PrivateKey::generate().unwrap();
        for (own, trusted, expected) in [
            (&unknown, &keys.0[1], "does not allow"),
            (&keys.0[0], &unknown, "not trusted"),
        ] {
            let mut config = aqueduct_kv::ClientConfig::new(CLUSTER);
            let security = Security::new(own, [trusted.public_key()]);
            config.transport = Config::new().with_security(security);
            let error = KvClient::connect(vec![address.clone()], config)
                .await
                .unwrap_err();
            assert!(
                matches!(&error, KvError::Unavailable { tried: 1, why } if why.contains(expected)),
                "{error}"
            );
        }
    });
}

#[test]
fn only_the_key_of_the_predecessor_replicates() {
    run(async {
        let (keys, directory) = (Keys::new(), tempfile::tempdir().unwrap());
        let (_node, control) = keys.store(directory.path()).await;
        let mut replicas = Vec::new();
        for (holder, id) in [(1, 1), (2, 2)] {
            let (endpoint, address) = keys.endpoint(holder).await;
            let directory = directory.path().join(id.to_string());
            let mut config = NodeConfig::new(CLUSTER, vec![control.clone()], CHAIN, id, directory);
            (config.replica_keys, config.control_transport) =
                (keys.of_nodes(), keys.config(holder));
            config.lease = std::time::Duration::from_secs(30);
            let replica = ChainNode::<Store>::start(endpoint, config).await.unwrap();
            replica.serving().await.unwrap();
            replicas.push((replica, address));
        }
        let mut config = aqueduct_kv::ClientConfig::new(CLUSTER);
        config.transport = keys.config(0);
        let kv = KvClient::connect(vec![control], config).await.unwrap();
        let record = kv
            .get("chain/test/config", Consistency::Linearizable)
            .await
            .unwrap()
            .unwrap();
        let chain = aqueduct_chain::Chain::decode(&record.value).unwrap();

        let open = Postcard
            .encode(&Frame::Open {
                chain: chain.id,
                epoch: chain.epoch,
            })
            .unwrap();
        let body = [&u32::try_from(open.len()).unwrap().to_be_bytes()[..], &open].concat();
        let hello = Hello {
            cluster: CLUSTER,
            wire: 0x4301,
            ..Hello::default()
        };
        let client = keys.connect(0, &replicas[1].1, hello).await;
        const LINK: u16 = 6;
        let error = client
            .call(LINK, body.into())
            .await
            .unwrap_err()
            .to_string();
        assert!(error.contains("only the predecessor's key"), "{error}");
    });
}
