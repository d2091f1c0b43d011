//! Writes to the leader of three `RaftNode`s, which all run in the client's process.

use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use aqueduct::raft::{NodeConfig, RaftNode, RequestError, StateMachine};
use aqueduct_benchkit::now;
use aqueduct_benchkit::peer::announce;
use aqueduct_transports::stream::Tasks;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use super::{Amount, Figures, Scenario, Workloads, figures};
use crate::system;

const WRITERS: u64 = 64;
const VALUE_BYTES: usize = 100;
/// The snapshots of a large state are rare, so this scenario runs for a multiple of the usual time.
pub(crate) const TIME_FACTOR: u32 = 60;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Map(BTreeMap<u64, String>);

impl StateMachine for Map {
    const NAME: &str = "map";
    /// Stores the value under the keys from the first number up to the second.
    type Command = (u64, u64, String);
    type Response = ();
    type Query = ();
    type Answer = usize;

    fn apply(&mut self, _: u64, (from, to, value): Self::Command) {
        self.0.extend((from..to).map(|key| (key, value.clone())));
    }

    fn query(&self, (): &()) -> usize {
        self.0.len()
    }
}

/// Overwrites a few keys of a map that starts with `keys`.
pub(crate) struct RaftWrites {
    pub(crate) keys: u64,
}

impl Workloads for RaftWrites {
    fn serve(&self, _: Scenario, at: SocketAddr, _: &Amount) -> io::Result<()> {
        announce(at)
    }

    fn measure(&self, _: Scenario, _: SocketAddr, amount: &Amount) -> io::Result<Figures> {
        let measured = measure(self.keys, amount.time() * TIME_FACTOR);
        Tasks::tokio()?.run(async { measured.await.map_err(io::Error::other) })
    }
}

async fn measure(keys: u64, time: Duration) -> Result<Figures, Box<dyn Error + Send + Sync>> {
    let directory = tempfile::tempdir()?;
    let free_address = |id| Ok((id, UdpSocket::bind("127.0.0.1:0")?.local_addr()?));
    let members = (0..3).map(free_address).collect::<io::Result<Vec<_>>>()?;
    let mut nodes = Vec::new();
    for (id, _) in &members {
        let config = NodeConfig::new(*id, members.clone(), directory.path().join(id.to_string()));
        nodes.push(Arc::new(RaftNode::<Map>::start(config).await?));
    }
    nodes[0].submit(&(0, keys, "x".repeat(VALUE_BYTES))).await?;
    let leader = nodes[0].status()?.leader.ok_or("there is no leader")?;
    let node = &nodes[usize::try_from(leader.id)?];
    let (before, begin) = (system::processor_time(), now());
    let end = begin + time;
    let writers = JoinSet::from_iter((0..WRITERS).map(|key| write_until(node.clone(), key, end)));
    let count = writers
        .join_all()
        .await
        .into_iter()
        .sum::<Result<u64, _>>()? as f64;
    let used = system::processor_time() - before;
    let rate = count / begin.elapsed().as_secs_f64();
    for node in nodes {
        node.shutdown().await?;
    }
    Ok(figures([
        ("a second", rate),
        ("CPU us", used.as_secs_f64() * 1e6 / count),
    ]))
}

async fn write_until(
    node: Arc<RaftNode<Map>>,
    key: u64,
    end: Instant,
) -> Result<u64, RequestError> {
    let (command, mut count) = ((key, key + 1, "y".repeat(VALUE_BYTES)), 0);
    while now() < end {
        node.write(&command).await?;
        count += 1;
    }
    Ok(count)
}
