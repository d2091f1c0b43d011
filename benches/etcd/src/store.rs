//! Starts a three-node cluster of the replicated store.

use std::path::Path;

use aqueduct::kv::{ClientConfig, KvClient, KvNode, NodeConfig};
use aqueduct::tokio::Endpoint;
use tokio::process::{Child, Command};

use crate::{Client, Outcome, VALUE};

const CLUSTER: u128 = 0xE7CD;

fn address(id: u64) -> String {
    format!("127.0.0.1:2391{id}")
}

pub(crate) async fn run_node(id: u64, directory: &Path) -> Outcome<()> {
    let endpoint = Endpoint::bind(address(id)).await?;
    let config = NodeConfig::new(CLUSTER, id, directory.join(format!("kv{id}")));
    let node = KvNode::start(endpoint, config).await?;
    if id == 1 {
        node.initialize((1..=3).map(|id| (id, address(id))).collect())
            .await?;
    }
    Err(node.stopped().await.into())
}

pub(crate) async fn start(directory: &Path, count: usize) -> Outcome<(Vec<Child>, Vec<KvClient>)> {
    let (mut nodes, mut clients) = (Vec::new(), Vec::new());
    for id in 1..=3 {
        let mut node = Command::new(std::env::current_exe()?);
        node.args(["--node", &id.to_string(), "--data"])
            .arg(directory);
        nodes.push(node.kill_on_drop(true).spawn()?);
    }
    for _ in 0..count {
        let seeds = (1..=3).map(address).collect();
        clients.push(KvClient::connect(seeds, ClientConfig::new(CLUSTER)).await?);
    }
    Ok((nodes, clients))
}

impl Client for KvClient {
    async fn put(&mut self, key: String) -> Outcome<()> {
        KvClient::put(self, key, &VALUE[..]).await?;
        Ok(())
    }
}
