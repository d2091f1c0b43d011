//! A chain whose control plane, replicas and clients use only TCP.

use std::time::Duration;

use aqueduct_chain::{ChainClient, ChainNode, Role, Store};
use aqueduct_clusters::tcp_only;
use aqueduct_kv::KvNode;
use aqueduct_raft::RaftProfile;

use crate::chain::cluster::{CHAIN, CLUSTER, client_config, run, value};

#[test]
fn chain_survives_its_head_over_tcp() {
    run(async {
        let directory = tempfile::tempdir().unwrap();
        let (endpoint, address) = tcp_only::endpoint().await;
        let mut config = aqueduct_kv::NodeConfig::new(CLUSTER, 1, directory.path().join("kv"));
        config.profile = RaftProfile::from_measured(Duration::ZERO, Duration::from_millis(60));
        let control = KvNode::start(endpoint, config).await.unwrap();
        let members = [(1, address.clone())].into();
        control.initialize(members).await.unwrap();
        let (seeds, mut nodes) = (vec![address], Vec::new());
        for id in 1..=3 {
            let (endpoint, address) = tcp_only::endpoint().await;
            let path = directory.path().join(id.to_string());
            let mut config =
                aqueduct_chain::NodeConfig::new(CLUSTER, seeds.clone(), CHAIN, id, path);
            (config.advertise, config.control_transport) = (Some(address), tcp_only::transport());
            config.lease = Duration::from_secs(30);
            let node = ChainNode::<Store>::start(endpoint, config).await.unwrap();
            node.serving().await.unwrap();
            nodes.push(node);
        }
        let mut config = client_config(Duration::from_secs(60));
        config.transport = tcp_only::transport();
        let client = ChainClient::<Store>::connect(seeds, config).await.unwrap();
        let large = vec![7; 200_000];
        client.put("a", large.clone()).await.unwrap();
        let head = nodes.remove(0);
        assert_eq!(head.status().role, Role::Head);
        head.shutdown().await.unwrap();
        client.put("b", "2").await.unwrap();
        assert!(value(&client, "a").await.unwrap() == large);
        assert_eq!(value(&client, "b").await.unwrap(), "2");
    });
}
