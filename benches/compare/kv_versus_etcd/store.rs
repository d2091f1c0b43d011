//! Starts a three-node cluster of the replicated store.

use std::path::Path;

use aqueduct::kv::{Answer, ClientConfig, Cmd, KvClient, KvNode, NodeConfig};
use aqueduct::tokio::Endpoint;
use tokio::process::{Child, Command};

use crate::Outcome;
use crate::network::Network;
use crate::workload::{Client, LEASE_SECONDS, Workload, all};

const CLUSTER: u128 = 0xE7CD;
const PORTS: u64 = 23_910;

fn address(network: Network, id: u64) -> String {
    let [_, public] = network.addresses(PORTS + id);
    public
}

pub(crate) async fn run_node(id: u64, directory: &Path, network: Network) -> Outcome<()> {
    let [local, _] = network.addresses(PORTS + id);
    let endpoint = Endpoint::bind(local).await?;
    let config = NodeConfig::new(CLUSTER, id, directory.join(format!("kv{id}")));
    let node = KvNode::start(endpoint, config).await?;
    if id == 1 {
        node.initialize((1..=3).map(|id| (id, address(network, id))).collect())
            .await?;
    }
    Err(node.stopped().await.into())
}

pub(crate) async fn start(
    directory: &Path,
    workload: Workload,
) -> Outcome<(Vec<Child>, Vec<KvClient>)> {
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let mut node = Command::new(std::env::current_exe()?);
        node.args(["--node", &id.to_string(), "--only", workload.name, "--data"])
            .arg(directory);
        nodes.push(node.kill_on_drop(true).spawn()?);
    }
    let connect = |_| async move {
        let seeds = (1..=3).map(|id| address(workload.network, id)).collect();
        Ok(KvClient::connect(seeds, ClientConfig::new(CLUSTER)).await?)
    };
    Ok((nodes, all((0..workload.clients).map(connect)).await?))
}

impl Client for KvClient {
    async fn grant(&mut self) -> Outcome<u64> {
        let ttl_ms = LEASE_SECONDS * 1_000;
        match self.execute(Cmd::LeaseGrant { ttl_ms }).await? {
            Answer::Granted { id } => Ok(id),
            other => Err(format!("no lease was granted: {other:?}").into()),
        }
    }

    async fn put(&mut self, key: String, value: Vec<u8>, lease: Option<u64>) -> Outcome<()> {
        let (key, value) = (key.into(), value.into());
        match self.execute(Cmd::Put { key, value, lease }).await? {
            Answer::Written { .. } => Ok(()),
            other => Err(format!("nothing was written: {other:?}").into()),
        }
    }
}
