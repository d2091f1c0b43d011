//! Benchmarks a three-node replicated store over aqueduct and over kernel TCP.
//!
//! `cargo bench --bench store` prints the write rate and median latency for each transport and
//! number of clients. With `--reads`, it also shows the gain from batching linearizable reads.
//! The `aqueduct` and `tcp` transports use the same nodes, calls and connections. The transports
//! take turns in each round.
//!
//! To measure a real or emulated path, run nodes 2 and 3 at address A with `-- --serve --there A`.
//! Then run node 1 and the clients at B with `-- --here B --there A --rtt-ms 50`. With
//! `--snapshot-mib 256`, the joining nodes run at A.

mod baseline;
mod load;
mod node;
mod reads;
mod snapshot;
mod transport;

use std::collections::BTreeMap;
use std::error::Error;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use aqueduct_benchkit::statistics::{Samples, micros, print_table, ratio};
use aqueduct_kv::KvTypes;
use aqueduct_raft::RaftProfile;
use clap::Parser;
use openraft::{BasicNode, Raft, ServerState};

use load::measure;
use transport::Transport;

/// A result whose error ends the benchmark.
pub(crate) type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

const TRANSPORTS: [Transport; 3] = [Transport::Store, Transport::Aqueduct, Transport::Tcp];

#[derive(Parser)]
struct Arguments {
    /// The numbers of concurrent writers to measure
    #[arg(long, value_delimiter = ',', default_values_t = [1, 64])]
    clients: Vec<usize>,
    /// Rounds per measurement
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Milliseconds per round
    #[arg(long, default_value_t = 1_000)]
    time_ms: u64,
    /// The data directory; a temporary one by default
    #[arg(long)]
    data: Option<PathBuf>,
    /// The address of node 1 and of the clients
    #[arg(long, default_value = "127.0.0.1")]
    here: IpAddr,
    /// The address of nodes 2 and 3 or, with --snapshot-mib, of the joining nodes
    #[arg(long, default_value = "127.0.0.1")]
    there: IpAddr,
    /// Run only the nodes at --there, until the process is killed
    #[arg(long)]
    serve: bool,
    /// The RTT between the two addresses in milliseconds, which sets the election timeouts
    #[arg(long, default_value_t = 0)]
    rtt_ms: u64,
    /// Instead of the write benchmark, measure sending a snapshot of this many MiB during writes
    #[arg(long)]
    snapshot_mib: Option<u64>,
    /// Measure reads as well
    #[arg(long)]
    reads: bool,
    /// A short run, for `cargo test --benches`
    #[arg(long)]
    test: bool,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

impl Arguments {
    fn profile(&self) -> RaftProfile {
        match self.rtt_ms {
            0 => RaftProfile::from_measured(Duration::ZERO, Duration::from_millis(100)),
            rtt_ms => RaftProfile::wan(Duration::from_millis(rtt_ms)),
        }
    }

    fn address(&self, transport: Transport, id: u16) -> SocketAddr {
        let ip = if id == 1 { self.here } else { self.there };
        let first = match transport {
            Transport::Tcp => 17_310,
            Transport::Aqueduct => 17_320,
            Transport::Store => 17_330,
        };
        SocketAddr::new(ip, first + id)
    }
}

fn main() -> Outcome<()> {
    let mut arguments = Arguments::parse();
    if arguments.test {
        (arguments.rounds, arguments.time_ms) = (1, 50);
    }
    let directory = tempfile::tempdir()?;
    let data = arguments
        .data
        .clone()
        .unwrap_or(directory.path().to_owned());
    let runtime = tokio::runtime::Runtime::new()?;
    runtime.block_on(async {
        match arguments.snapshot_mib {
            Some(mib) => run_snapshot(mib, &arguments, &data).await,
            None => run(&arguments, &data).await,
        }
    })
}

/// Runs the snapshot benchmark. If the two addresses are equal, both sides run in this process.
async fn run_snapshot(mib: u64, arguments: &Arguments, data: &Path) -> Outcome<()> {
    let (here, there) = (arguments.here, arguments.there);
    let transfers = snapshot::TransferLog::watch(mib)?;
    let _joining = if arguments.serve || here == there {
        snapshot::serve(there, data).await?
    } else {
        Vec::new()
    };
    if arguments.serve {
        std::future::pending::<()>().await;
    }
    snapshot::run(mib, (here, there), data, &transfers).await
}

/// Starts the nodes that run in this process, and returns the leader if it is one of them.
async fn start(
    transport: Transport,
    arguments: &Arguments,
    data: &Path,
) -> Outcome<Option<Raft<KvTypes>>> {
    let start = async |id: u16| {
        let directory = data.join(format!("{transport:?}-{id}"));
        let at = arguments.address(transport, id);
        node::start(transport, id.into(), at, &directory, &arguments.profile()).await
    };
    if arguments.serve || arguments.here == arguments.there {
        start(2).await?;
        start(3).await?;
    }
    if arguments.serve {
        return Ok(None);
    }
    let raft = start(1).await?;
    let member = |id| {
        (
            u64::from(id),
            BasicNode::new(arguments.address(transport, id)),
        )
    };
    raft.initialize(BTreeMap::from([1, 2, 3].map(member)))
        .await?;
    let wait = raft.wait(Some(Duration::from_secs(30)));
    wait.state(ServerState::Leader, "node 1 leads").await?;
    Ok(Some(raft))
}

async fn run(arguments: &Arguments, data: &Path) -> Outcome<()> {
    let leader = start(Transport::Store, arguments, data).await?;
    start(Transport::Aqueduct, arguments, data).await?;
    start(Transport::Tcp, arguments, data).await?;
    if arguments.serve {
        std::future::pending::<()>().await;
    }
    let time = Duration::from_millis(arguments.time_ms);
    for clients in &arguments.clients {
        let mut results = TRANSPORTS.map(|_| (Samples::default(), Samples::default()));
        for _ in 0..arguments.rounds {
            for (transport, (rates, medians)) in TRANSPORTS.into_iter().zip(&mut results) {
                let leader = arguments.address(transport, 1);
                let (rate, p50) = measure(transport, leader, *clients, time).await?;
                rates.add(rate);
                medians.add(p50);
            }
        }
        report(*clients, &results);
    }
    if let Some(leader) = leader.filter(|_| arguments.reads) {
        let at = arguments.address(Transport::Store, 1);
        reads::run(leader, at, arguments.rounds, time).await?;
    }
    Ok(())
}

fn report(clients: usize, results: &[(Samples, Samples); 3]) {
    let (tcp, tcp_p50) = &results[2];
    let count = |rate: u64| rate.to_string();
    let row = |name: &str, (rates, p50): &(Samples, Samples)| {
        vec![
            name.to_owned(),
            rates.show(count),
            p50.show(micros),
            ratio(rates.median(), tcp.median()),
            ratio(p50.median(), tcp_p50.median()),
        ]
    };
    let clients = format!("{clients} clients");
    let names = [
        "the store's network",
        "aqueduct, plain",
        "kernel TCP, plain",
    ];
    let rows = names
        .iter()
        .zip(results)
        .map(|(name, result)| row(name, result));
    let head = [&clients, "writes/s", "p50, us", "of TCP: writes", "p50"];
    print_table(&head, &rows.collect::<Vec<_>>());
}
