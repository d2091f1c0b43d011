//! Measures the latency of echoed messages and of Raft commits.

use std::error::Error;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::thread;
use std::time::{Duration, Instant};

use aqueduct::Config;
use aqueduct::kv::{ClientConfig, KvClient, KvNode, NodeConfig};
use aqueduct::raft::RaftProfile;
use aqueduct::tokio::Endpoint;
use tempfile::TempDir;

use crate::content::{Checker, fill};
use crate::order::Order;
use crate::stack::Stack;

const CLUSTER: u128 = 1;
/// The RTT of the emulated path on which latency is measured.
const RTT: Duration = Duration::from_millis(80);

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// Sends one message per interval. Returns the seconds from each scheduled send until its echo.
pub(crate) fn echoes(
    to: SocketAddr,
    stack: &Stack,
    bytes: usize,
    interval: Duration,
    times: u32,
) -> io::Result<Vec<f64>> {
    let mut connection = stack.connect(to)?;
    connection.set_nodelay()?;
    Order::Echo.write(1, &[0], &mut connection)?;
    connection.read_exact(&mut [0])?;
    let (mut writer, start) = (connection.try_clone_boxed()?, Instant::now());
    thread::spawn(move || {
        let mut message = vec![0; bytes];
        (0..times).try_for_each(|number| {
            fill(1, u64::from(number) * bytes as u64, &mut message);
            thread::sleep((interval * number).saturating_sub(start.elapsed()));
            writer.write_all(&message)
        })
    });
    let (mut checker, mut echo) = (Checker::new(1), vec![0; bytes]);
    let receive = |number| {
        connection.read_exact(&mut echo)?;
        checker.take(&echo);
        match checker.is_right() {
            true => Ok((start.elapsed() - interval * number).as_secs_f64()),
            false => Err(io::Error::other("the content arrived altered")),
        }
    };
    (0..times).map(receive).collect()
}

/// Returns the address of a Raft node on the same host as `base`.
fn node_address(base: SocketAddr, id: u16) -> SocketAddr {
    SocketAddr::new(base.ip(), base.port() + 10 + id)
}

async fn node(base: SocketAddr, id: u16, config: Config) -> Outcome<(KvNode, TempDir)> {
    let (builder, directory) = (Endpoint::builder().config(config), TempDir::new()?);
    let endpoint = Endpoint::bind_with(node_address(base, id), builder).await?;
    let mut config = NodeConfig::new(CLUSTER, id.into(), directory.path().join("kv"));
    config.profile = RaftProfile::wan(RTT);
    Ok((KvNode::start(endpoint, config).await?, directory))
}

fn block_on<T>(work: impl Future<Output = Outcome<T>>) -> io::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(work).map_err(io::Error::other)
}

/// Runs Raft nodes 2 and 3 until `serve` returns.
pub(crate) fn with_followers(
    at: SocketAddr,
    serve: impl FnOnce() -> io::Result<()> + Send + 'static,
) -> io::Result<()> {
    block_on(async {
        let _nodes = [
            node(at, 2, Config::new()).await?,
            node(at, 3, Config::new()).await?,
        ];
        Ok(tokio::task::spawn_blocking(serve).await??)
    })
}

/// Runs the Raft leader for the followers at the address `to`, and makes consecutive writes.
/// `times` is their number. Returns the duration of each write in seconds.
pub(crate) fn commits(
    to: SocketAddr,
    stack: &Stack,
    bytes: usize,
    times: u32,
) -> io::Result<Vec<f64>> {
    let route = UdpSocket::bind("0.0.0.0:0")?;
    route.connect(to)?;
    let here = SocketAddr::new(route.local_addr()?.ip(), to.port());
    block_on(async {
        let (leader, _directory) = node(here, 1, stack.config()?).await?;
        let members = [(1, here), (2, to), (3, to)];
        let members = members.map(|(id, base)| (id.into(), node_address(base, id).to_string()));
        leader.initialize(members.clone().into()).await?;
        let client =
            KvClient::connect(vec![members[0].1.clone()], ClientConfig::new(CLUSTER)).await?;
        let mut seconds = Vec::new();
        for _ in 0..times {
            let start = Instant::now();
            client.put("key", vec![7; bytes]).await?;
            seconds.push(start.elapsed().as_secs_f64());
        }
        match leader.status().leader {
            Some(1) => Ok(seconds),
            _ => Err("another node leads".into()),
        }
    })
}
