//! Starts an etcd cluster, and implements a minimal gRPC client for it.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use prost::Message;
use tokio::process::{Child, Command};
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic_prost::ProstCodec;

use crate::Outcome;
use crate::network::Network;
use crate::workload::{Client, LEASE_SECONDS, Workload, all};

const CLIENT_PORTS: u64 = 23_920;
const PEER_PORTS: u64 = 23_930;

#[derive(Message)]
struct PutRequest {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(bytes, tag = "2")]
    value: Vec<u8>,
    #[prost(uint64, optional, tag = "3")]
    lease: Option<u64>,
}

#[derive(Message)]
struct LeaseGrantRequest {
    #[prost(uint64, tag = "1")]
    ttl: u64,
}

#[derive(Message)]
struct LeaseGrantResponse {
    #[prost(uint64, tag = "2")]
    id: u64,
}

#[derive(Message)]
struct Header {
    #[prost(uint64, tag = "2")]
    member_id: u64,
}

#[derive(Message)]
struct StatusResponse {
    #[prost(message, tag = "1")]
    header: Option<Header>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

pub(crate) struct EtcdClient(Grpc<Channel>);

impl EtcdClient {
    async fn connect(network: Network, id: u64) -> Outcome<Self> {
        let [_, url] = urls(network, CLIENT_PORTS + id);
        let channel = Channel::from_shared(url)?.connect().await?;
        Ok(EtcdClient(Grpc::new(channel)))
    }

    async fn call<R: Message + Default + 'static>(
        &mut self,
        path: &'static str,
        request: impl Message + 'static,
    ) -> Outcome<R> {
        self.0.ready().await?;
        let request = tonic::Request::new(request);
        let response = self.0.unary(request, path.parse()?, ProstCodec::default());
        Ok(response.await?.into_inner())
    }
}

impl Client for EtcdClient {
    async fn grant(&mut self) -> Outcome<u64> {
        let request = LeaseGrantRequest { ttl: LEASE_SECONDS };
        let lease: LeaseGrantResponse =
            self.call("/etcdserverpb.Lease/LeaseGrant", request).await?;
        Ok(lease.id)
    }

    async fn put(&mut self, key: String, value: Vec<u8>, lease: Option<u64>) -> Outcome<()> {
        self.call("/etcdserverpb.KV/Put", PutRequest { key, value, lease })
            .await
    }
}

/// Returns the URL to listen on, and the URL to advertise.
fn urls(network: Network, port: u64) -> [String; 2] {
    network.addresses(port).map(|it| format!("http://{it}"))
}

pub(crate) async fn start(
    binary: &Path,
    directory: &Path,
    workload: Workload,
) -> Outcome<(Vec<Child>, Vec<EtcdClient>)> {
    let network = workload.network;
    let members = [1, 2, 3]
        .map(|id| format!("n{id}={}", urls(network, PEER_PORTS + id)[1]))
        .join(",");
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let [client, peer] = [CLIENT_PORTS, PEER_PORTS].map(|it| urls(network, it + id));
        let mut node = Command::new(binary);
        node.args(["--name", &format!("n{id}"), "--initial-cluster", &members])
            .args(["--listen-client-urls", &client[0]])
            .args(["--advertise-client-urls", &client[1]])
            .args(["--listen-peer-urls", &peer[0]])
            .args(["--initial-advertise-peer-urls", &peer[1]])
            .arg("--data-dir")
            .arg(directory.join(format!("etcd{id}")));
        let spawned = node.stderr(Stdio::null()).kill_on_drop(true).spawn();
        nodes.push(spawned.map_err(|error| format!("cannot run {}: {error}", binary.display()))?);
    }
    let leader = tokio::time::timeout(Duration::from_secs(30), leader(network)).await;
    let leader = leader.map_err(|_| "etcd elected no leader within 30 s")?;
    let clients = (0..workload.clients).map(|_| EtcdClient::connect(network, leader));
    Ok((nodes, all(clients).await?))
}

async fn leader(network: Network) -> u64 {
    loop {
        for id in 1..=3 {
            if is_leader(network, id).await.unwrap_or(false) {
                return id;
            }
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn is_leader(network: Network, id: u64) -> Outcome<bool> {
    let mut client = EtcdClient::connect(network, id).await?;
    let status: StatusResponse = client.call("/etcdserverpb.Maintenance/Status", ()).await?;
    Ok(status
        .header
        .is_some_and(|it| it.member_id == status.leader))
}
