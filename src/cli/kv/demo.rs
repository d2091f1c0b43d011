//! A failover demonstration: starts three node processes, and repeatedly kills the leader while a
//! client writes.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use aqueduct_kv::{Consistency, KvClient};
use serde_json::json;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::cli::Nodes;
use crate::cluster::output::{Done, Output};

/// The timeout for each step of the demonstration.
const PATIENCE: Duration = Duration::from_secs(30);

pub(crate) async fn run(rounds: u32, port: u16, fast: bool, out: Output) -> Done {
    let folder = std::env::temp_dir().join(format!("aqueduct-kv-{}", std::process::id()));
    let result = demonstrate(rounds, port, fast, &folder, out).await;
    std::fs::remove_dir_all(&folder)?;
    result
}

async fn demonstrate(rounds: u32, port: u16, fast: bool, folder: &Path, out: Output) -> Done {
    let mut cluster = Cluster::start(port, fast, folder.to_owned())?;
    let nodes = Nodes {
        nodes: cluster.addresses.values().cloned().collect(),
        timeout: Some(PATIENCE.as_secs()),
        keys: Default::default(),
    };
    let client = nodes.connect().await?;
    let written = Arc::new(AtomicU64::new(0));
    let writer: JoinHandle<Result<(), aqueduct_kv::KvError>> =
        tokio::spawn(write(client.clone(), Arc::clone(&written)));
    let mut gaps = Vec::new();
    for round in 1..=rounds {
        wait_for(&written, 100).await?;
        let leader = cluster.leader(&client).await?;
        let begin = Instant::now();
        cluster.kill(leader)?;
        wait_for(&written, 1).await?;
        let gap = begin.elapsed();
        let text = format!(
            "round {round}: leader {leader} killed, next acknowledged write after {} ms",
            gap.as_millis()
        );
        let object = json!({ "round": round, "id": leader, "seconds": gap.as_secs_f64() });
        out.print(text, object)?;
        gaps.push(gap);
        cluster.launch(leader)?;
    }
    writer.abort();
    let _ = writer.await;
    gaps.sort_unstable();
    if let (Some(median), Some(longest)) = (gaps.get(gaps.len() / 2), gaps.last()) {
        let text = format!(
            "time to the next acknowledged write: median {} ms, longest {} ms",
            median.as_millis(),
            longest.as_millis()
        );
        let (median, longest) = (median.as_secs_f64(), longest.as_secs_f64());
        let object = json!({ "median_seconds": median, "longest_seconds": longest });
        out.print(text, object)?;
    }
    let written = written.load(Ordering::SeqCst);
    verify(&nodes.connect().await?, written).await?;
    let text = format!("{written} writes were acknowledged; no acknowledged write lost");
    out.print(text, json!({ "acknowledged": written, "lost": 0 }))
}

/// Writes `demo/N` for N = 0, 1, ..., and counts the acknowledged writes in `written`.
async fn write(client: KvClient, written: Arc<AtomicU64>) -> Result<(), aqueduct_kv::KvError> {
    loop {
        let number = written.load(Ordering::SeqCst);
        let value = format!("the content of {number}");
        client.put(format!("demo/{number:08}"), value).await?;
        written.store(number + 1, Ordering::SeqCst);
    }
}

/// Waits until the count of acknowledged writes, `written`, has grown by the value of `more`.
async fn wait_for(written: &AtomicU64, more: u64) -> Result<(), Box<dyn Error>> {
    let (wanted, end) = (
        written.load(Ordering::SeqCst) + more,
        Instant::now() + PATIENCE,
    );
    while written.load(Ordering::SeqCst) < wanted {
        if is_over(end) {
            return Err(format!("writes stopped for {PATIENCE:?}").into());
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}

fn is_over(end: Instant) -> bool {
    end.elapsed() > Duration::ZERO
}

/// Reads all keys back, and fails if an acknowledged write is missing or altered.
async fn verify(client: &KvClient, written: u64) -> Result<(), Box<dyn Error>> {
    let (mut number, mut after) = (0_u64, None);
    loop {
        let found = client
            .range("demo/", after, Consistency::Linearizable)
            .await?;
        for (key, record) in &found.records {
            let expected = format!("demo/{number:08}");
            if *key != expected || record.value != format!("the content of {number}") {
                return Err(format!("{expected} is lost or altered").into());
            }
            number += 1;
        }
        after = found.records.last().map(|(key, _)| key.clone());
        if !found.has_more {
            break;
        }
    }
    if number < written {
        return Err(format!("{written} writes were acknowledged, but {number} are stored").into());
    }
    Ok(())
}

/// A local cluster whose nodes are child processes.
struct Cluster {
    folder: PathBuf,
    fast: bool,
    addresses: BTreeMap<u64, String>,
    nodes: BTreeMap<u64, Child>,
}

impl Cluster {
    fn start(port: u16, fast: bool, folder: PathBuf) -> Result<Self, Box<dyn Error>> {
        let address = |id: u16| (u64::from(id), format!("127.0.0.1:{}", port + id - 1));
        let mut cluster = Cluster {
            folder,
            fast,
            addresses: (1..=3).map(address).collect(),
            nodes: BTreeMap::new(),
        };
        for id in 1..=3 {
            cluster.launch(id)?;
        }
        Ok(cluster)
    }

    fn launch(&mut self, id: u64) -> Result<(), Box<dyn Error>> {
        let members: Vec<String> = self
            .addresses
            .iter()
            .map(|(id, address)| format!("{id}={address}"))
            .collect();
        let child = crate::cluster::program::command(&["node", "--id", &id.to_string()])?
            .args(["--listen", &self.addresses[&id]])
            .args(["--join", &members.join(",")])
            .arg("--data")
            .arg(self.folder.join(id.to_string()))
            .args(self.fast.then_some("--fast"))
            .stdout(Stdio::null())
            .spawn()?;
        self.nodes.insert(id, child);
        Ok(())
    }

    /// Kills a node, as `kill -9` does, and waits for it to exit.
    fn kill(&mut self, id: u64) -> Result<(), Box<dyn Error>> {
        if let Some(mut node) = self.nodes.remove(&id) {
            node.kill()?;
            node.wait()?;
        }
        Ok(())
    }

    /// Polls the nodes until one reports that it is the leader and has a quorum, and returns its
    /// ID.
    async fn leader(&self, client: &KvClient) -> Result<u64, Box<dyn Error>> {
        let end = Instant::now() + PATIENCE;
        while !is_over(end) {
            for (id, address) in &self.addresses {
                let status = client.status(address).await;
                if status.is_ok_and(|status| status.leader == Some(*id) && status.has_quorum) {
                    return Ok(*id);
                }
            }
        }
        Err(format!("no leader was elected within {PATIENCE:?}").into())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in self.nodes.values_mut() {
            let _ = node.kill();
            let _ = node.wait();
        }
    }
}
