//! Measures write throughput and latency.

use aqueduct_kv::KvClient;
use tokio::task::JoinSet;

use super::cli::Nodes;
use crate::cluster::bench::{self, VALUE};
use crate::cluster::output::{Done, Output};

pub(crate) async fn run(clients: usize, seconds: u64, nodes: &Nodes, out: Output) -> Done {
    let connect = |nodes: Nodes| async move { nodes.connect().await };
    let connecting = JoinSet::from_iter(std::iter::repeat_n(nodes.clone(), clients).map(connect));
    let clients: Vec<_> = Result::from_iter(connecting.join_all().await)?;
    let put = |client: KvClient, _, key| async move { client.put(key, VALUE).await.map(drop) };
    bench::run(&clients, (seconds, "writes"), put, out).await?;
    let closing = JoinSet::from_iter(clients.into_iter().map(KvClient::close));
    Ok(Result::from_iter(closing.join_all().await)?)
}
