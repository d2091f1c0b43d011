//! Measures how fast a joining node receives a snapshot, and how the transfer affects writes.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use aqueduct::tokio::Endpoint;
use aqueduct_kv::{ClientConfig, KvClient, KvNode, NodeConfig};
use tokio::task::JoinHandle;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

use crate::Outcome;
use crate::baseline::{self, bare, from_file};
use crate::transport::CLUSTER;
use aqueduct_benchkit::now;
use aqueduct_benchkit::statistics::{megabytes, micros, nanos, per_second, percentile};

/// The size of each value in the store.
const VALUE: usize = 256 << 10;
/// How long writes are measured before the node joins.
const BASELINE_TIME: Duration = Duration::from_secs(3);
/// How often the progress of a joining node is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The IDs and ports of the joining nodes.
const JOINING_NODES: [(u64, u16); 2] = [(4, 17_344), (5, 17_345)];

/// The tracing targets that report sending and receiving a snapshot.
const TRACE_TARGETS: [&str; 2] = [
    "aqueduct_raft::net::snapshot",
    "aqueduct_raft::server::receive",
];

/// A tracing layer that observes snapshot transfers. In the receiving process, it prints each
/// snapshot's throughput. In the sending process, it records when the transfer starts and ends.
#[derive(Clone)]
pub(crate) struct TransferLog {
    bytes: u64,
    /// Maps the text of each tracing event to the time at which it was last logged.
    logged_at: Arc<Mutex<BTreeMap<String, Instant>>>,
}

impl TransferLog {
    /// Installs the layer globally, for snapshots of this many MiB.
    pub(crate) fn watch(mib: u64) -> Outcome<Self> {
        let transfers = TransferLog {
            bytes: mib << 20,
            logged_at: Arc::default(),
        };
        let targets = Targets::new().with_targets(TRACE_TARGETS.map(|it| (it, Level::DEBUG)));
        tracing_subscriber::registry()
            .with(targets)
            .with(transfers.clone())
            .try_init()?;
        Ok(transfers)
    }

    /// Returns the start and end time of the most recent snapshot transfer.
    fn last(&self) -> Option<Range<Instant>> {
        let logged_at = self
            .logged_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        Some(*logged_at.get("sending a snapshot")?..*logged_at.get("sent a snapshot")?)
    }
}

impl<S: Subscriber> Layer<S> for TransferLog {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut text = Text(String::new());
        event.record(&mut text);
        let mut logged_at = self
            .logged_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if let ("received a snapshot", Some(began)) =
            (&*text.0, logged_at.get("receiving a snapshot"))
        {
            show("snapshot transfer", self.bytes, began.elapsed());
        }
        logged_at.insert(text.0, now());
    }
}

/// The message of a tracing event.
struct Text(String);

impl Visit for Text {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        if field.name() == "message" {
            self.0 = format!("{value:?}");
        }
    }
}

fn show(what: &str, bytes: u64, took: Duration) {
    println!("  {what:26} {:>6} MB/s", megabytes(per_second(bytes, took)));
}

async fn start(id: u64, at: SocketAddr, data: &Path) -> Outcome<(KvNode, String)> {
    let endpoint = Endpoint::bind(at).await?;
    let address = endpoint.local_addr()?.to_string();
    let directory = data.join(format!("snapshot-{id}"));
    std::fs::create_dir_all(&directory)?;
    let mut config = NodeConfig::new(CLUSTER, id, directory);
    config.snapshot_after = u64::MAX;
    Ok((KvNode::start(endpoint, config).await?, address))
}

/// Starts the remote side: the joining nodes and the baseline servers.
pub(crate) async fn serve(ip: IpAddr, data: &Path) -> Outcome<Vec<KvNode>> {
    baseline::serve(ip, data).await?;
    let mut nodes = Vec::new();
    for (id, port) in JOINING_NODES {
        nodes.push(start(id, (ip, port).into(), data).await?.0);
    }
    Ok(nodes)
}

/// A task that writes continuously.
struct Writer {
    stop: Arc<AtomicBool>,
    task: JoinHandle<Outcome<Writes>>,
}

impl Writer {
    fn begin(client: &KvClient) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let task = tokio::spawn(write(client.clone(), stop.clone()));
        Writer { stop, task }
    }

    async fn end(self) -> Outcome<Writes> {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await?
    }
}

/// The start and end time of each write.
type Writes = Vec<Range<Instant>>;

/// Writes in a loop until `stop` is set.
async fn write(client: KvClient, stop: Arc<AtomicBool>) -> Outcome<Writes> {
    let mut writes = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let (key, begin) = (format!("small/{}", writes.len() % 100), now());
        client.put(key, "x").await?;
        writes.push(begin..now());
    }
    Ok(writes)
}

fn show_p99(when: &str, writes: &[Range<Instant>]) {
    let mut times: Vec<_> = writes.iter().map(|it| nanos(it.end - it.start)).collect();
    times.sort_unstable();
    let p99 = micros(percentile(&times, 99));
    println!("  {when:26} {p99:>6} us, of {}", times.len());
}

/// Takes a snapshot and purges the log on each node, so that a joining node needs the snapshot.
async fn snapshot_all(nodes: &[KvNode]) -> Outcome<()> {
    for node in nodes {
        let raft = node.raft();
        raft.trigger().snapshot().await?;
        let last = raft
            .metrics()
            .borrow()
            .last_applied
            .ok_or("nothing is applied")?;
        let built = raft.wait(Some(Duration::from_secs(60)));
        built.snapshot(last, "a snapshot").await?;
        raft.trigger().purge_log(last.index).await?;
    }
    Ok(())
}

/// Adds a learner, prints how fast it catches up, and removes it again.
async fn join(bytes: u64, (id, at): (u64, SocketAddr), client: &KvClient) -> Outcome<()> {
    let begin = now();
    client.add_learner(id, &at.to_string()).await?;
    let there = client.put("last", "x").await?;
    while client.status(&at.to_string()).await?.applied_index < there {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    show("until it was up to date", bytes, begin.elapsed());
    Ok(client.remove_learner(id).await?)
}

/// Runs the benchmark with a state of this many MiB. The joining nodes run at `there`.
pub(crate) async fn run(
    mib: u64,
    (here, there): (IpAddr, IpAddr),
    data: &Path,
    transfers: &TransferLog,
) -> Outcome<()> {
    let (mut nodes, mut members) = (Vec::new(), BTreeMap::new());
    for id in 1..=3 {
        let (node, address) = start(id, (here, 0).into(), data).await?;
        nodes.push(node);
        members.insert(id, address);
    }
    nodes[0].initialize(members.clone()).await?;
    let seeds: Vec<_> = members.into_values().collect();
    let client = KvClient::connect(seeds, ClientConfig::new(CLUSTER)).await?;
    let bytes = mib << 20;
    for number in 0..usize::try_from(bytes)? / VALUE {
        client
            .put(format!("large/{number}"), vec![7; VALUE])
            .await?;
    }
    snapshot_all(&nodes).await?;
    let elections = nodes[0].status().term;
    let [first, second] = JOINING_NODES.map(|(id, port)| (id, SocketAddr::new(there, port)));

    println!("a state of {mib} MiB");
    let file = baseline::file(bytes, data)?;
    show("a bare stream", bytes, bare(bytes, there).await?);
    show("from file to file", bytes, from_file(&file, there).await?);
    join(bytes, first, &client).await?;
    let writer = Writer::begin(&client);
    tokio::time::sleep(BASELINE_TIME).await;
    let before = writer.end().await?;
    println!("with a concurrent writer");
    let writer = Writer::begin(&client);
    show("a bare stream", bytes, bare(bytes, there).await?);
    let beside = writer.end().await?;
    let writer = Writer::begin(&client);
    show("from file to file", bytes, from_file(&file, there).await?);
    writer.end().await?;
    let writer = Writer::begin(&client);
    join(bytes, second, &client).await?;
    let mut during = writer.end().await?;
    println!("99th percentile of writes");
    show_p99("before", &before);
    show_p99("during the bare stream", &beside);
    show_p99("during the whole join", &during);
    let transfer = transfers.last().ok_or("no snapshot was sent")?;
    during.retain(|write| write.end > transfer.start && write.start < transfer.end);
    show_p99("during the transfer", &during);
    println!("elections: {}", nodes[0].status().term - elections);
    Ok(())
}
