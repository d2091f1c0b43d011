//! Starts an etcd cluster, and implements a minimal gRPC client for it.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use prost::Message;
use tokio::process::{Child, Command};
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic_prost::ProstCodec;

use crate::{Client, Outcome, VALUE};

#[derive(Message)]
struct PutRequest {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(bytes, tag = "2")]
    value: Vec<u8>,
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
    async fn connect(id: u64) -> Outcome<Self> {
        let channel = Channel::from_shared(client_url(id))?.connect().await?;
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
    async fn put(&mut self, key: String) -> Outcome<()> {
        let value = VALUE.to_vec();
        self.call("/etcdserverpb.KV/Put", PutRequest { key, value })
            .await
    }
}

fn client_url(id: u64) -> String {
    format!("http://127.0.0.1:2392{id}")
}

fn peer_url(id: u64) -> String {
    format!("http://127.0.0.1:2393{id}")
}

pub(crate) async fn start(
    binary: &Path,
    directory: &Path,
    count: usize,
) -> Outcome<(Vec<Child>, Vec<EtcdClient>)> {
    let members = [1, 2, 3]
        .map(|id| format!("n{id}={}", peer_url(id)))
        .join(",");
    let (mut nodes, mut clients) = (Vec::new(), Vec::new());
    for id in 1..=3 {
        let mut node = Command::new(binary);
        node.args(["--name", &format!("n{id}"), "--initial-cluster", &members])
            .args(["--listen-client-urls", &client_url(id)])
            .args(["--advertise-client-urls", &client_url(id)])
            .args(["--listen-peer-urls", &peer_url(id)])
            .args(["--initial-advertise-peer-urls", &peer_url(id)])
            .arg("--data-dir")
            .arg(directory.join(format!("etcd{id}")));
        let spawned = node.stderr(Stdio::null()).kill_on_drop(true).spawn();
        nodes.push(spawned.map_err(|error| format!("cannot run {}: {error}", binary.display()))?);
    }
    let leader = tokio::time::timeout(Duration::from_secs(30), leader()).await;
    let leader = leader.map_err(|_| "etcd elected no leader within 30 s")?;
    for _ in 0..count {
        clients.push(EtcdClient::connect(leader).await?);
    }
    Ok((nodes, clients))
}

async fn leader() -> u64 {
    loop {
        for id in 1..=3 {
            if is_leader(id).await.unwrap_or(false) {
                return id;
            }
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn is_leader(id: u64) -> Outcome<bool> {
    let mut client = EtcdClient::connect(id).await?;
    let status: StatusResponse = client.call("/etcdserverpb.Maintenance/Status", ()).await?;
    Ok(status
        .header
        .is_some_and(|it| it.member_id == status.leader))
}
