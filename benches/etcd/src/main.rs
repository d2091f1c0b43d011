//! Compares the write rate of the replicated store with etcd's.
//!
//! Each system runs as three processes on loopback with default settings, so `fsync` is on. Each
//! client has its own connection to the leader, and writes 100-byte values one after the other.
//! Rounds alternate between the systems, each with a new cluster.

mod etcd;
mod store;

use std::error::Error;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Parser;
use tokio::task::JoinSet;

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

const VALUE: [u8; 100] = [b'x'; 100];
const WARM_UP: Duration = Duration::from_millis(500);

#[derive(Parser)]
struct Arguments {
    /// The etcd binary
    #[arg(long, default_value = "etcd")]
    etcd: PathBuf,
    /// Numbers of concurrent clients
    #[arg(long, value_delimiter = ',', default_values_t = [1, 64])]
    clients: Vec<usize>,
    /// Rounds for each system and number of clients
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Duration of each round in seconds
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Directory for the nodes' files. It must be on a real disk
    #[arg(long, default_value = ".")]
    data: PathBuf,
    /// Runs one node of the store
    #[arg(long, hide = true)]
    node: Option<u64>,
}

trait Client: Send + 'static {
    fn put(&mut self, key: String) -> impl Future<Output = Outcome<()>> + Send;
}

#[tokio::main]
async fn main() -> Outcome<()> {
    let arguments = Arguments::parse();
    if let Some(id) = arguments.node {
        return store::run_node(id, &arguments.data).await;
    }
    let duration = Duration::from_secs(arguments.seconds);
    println!("clients  aqueduct writes/s  etcd writes/s  ratio (median, range)");
    for &count in &arguments.clients {
        let mut rounds = Vec::new();
        for _ in 0..arguments.rounds {
            let directory = tempfile::tempdir_in(&arguments.data)?;
            let (nodes, clients) = store::start(directory.path(), count).await?;
            let ours = writes_per_second(clients, duration).await?;
            stop(nodes).await?;
            let (nodes, clients) = etcd::start(&arguments.etcd, directory.path(), count).await?;
            let theirs = writes_per_second(clients, duration).await?;
            stop(nodes).await?;
            rounds.push([ours, theirs, ours / theirs]);
        }
        let [ours, theirs, ratios] = [0, 1, 2].map(|column| {
            let mut values: Vec<f64> = rounds.iter().map(|round| round[column]).collect();
            values.sort_by(f64::total_cmp);
            values
        });
        let (middle, last) = (rounds.len() / 2, rounds.len() - 1);
        println!(
            "{count:>7}  {:>17.0}  {:>13.0}  {:.2} ({:.2} to {:.2})",
            ours[middle], theirs[middle], ratios[middle], ratios[0], ratios[last]
        );
    }
    Ok(())
}

async fn stop(nodes: Vec<tokio::process::Child>) -> Outcome<()> {
    for mut node in nodes {
        node.kill().await?;
    }
    Ok(())
}

async fn writes_per_second(clients: Vec<impl Client>, duration: Duration) -> Outcome<f64> {
    let start = Instant::now() + WARM_UP;
    let mut writers = JoinSet::new();
    for (number, mut client) in clients.into_iter().enumerate() {
        writers.spawn(async move {
            let mut counted = 0_u32;
            for sequence in 0_u64.. {
                client
                    .put(format!("bench/{number}/{}", sequence % 1_000))
                    .await?;
                match Instant::now().checked_duration_since(start) {
                    Some(elapsed) if elapsed >= duration => break,
                    Some(_) => counted += 1,
                    None => {}
                }
            }
            Outcome::Ok(counted)
        });
    }
    let writes: Outcome<u32> = writers.join_all().await.into_iter().sum();
    Ok(f64::from(writes?) / duration.as_secs_f64())
}
