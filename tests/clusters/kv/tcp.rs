//! A store whose nodes and clients use only TCP.

use std::collections::BTreeMap;

use aqueduct_clusters::tcp_only;
use aqueduct_kv::{ClientConfig, KvClient, KvNode};

use crate::kv::cluster::{CLUSTER, Cluster, STEP_TIMEOUT, run, value};

#[test]
fn store_survives_its_leader_over_tcp() {
    run(async {
        let (mut cluster, mut members) = (Cluster::empty(), BTreeMap::new());
        for id in 1..=3 {
            let (endpoint, address) = tcp_only::endpoint().await;
            let node = KvNode::start(endpoint, cluster.config(id)).await.unwrap();
            cluster.nodes.insert(id, node);
            members.insert(id, address);
        }
        cluster.nodes[&1].initialize(members.clone()).await.unwrap();
        let connect = async |near: &String| {
            let mut config = ClientConfig::new(CLUSTER);
            (config.transport, config.timeout) = (tcp_only::transport(), STEP_TIMEOUT);
            config.near = Some(near.clone());
            let seeds = members.values().cloned().collect();
            KvClient::connect(seeds, config).await.unwrap()
        };
        let (client, large) = (connect(&members[&1]).await, vec![7; 200_000]);
        client.put("a", large.clone()).await.unwrap();
        // A follower asks the leader before it answers.
        for address in members.values() {
            assert!(value(&connect(address).await, "a").await.unwrap() == large);
        }
        cluster.stop_node(cluster.leader().await).await;
        client.put("a", "2").await.unwrap();
        assert_eq!(value(&client, "a").await.unwrap(), "2");
    });
}
