//! A replicated key-value store: the node, its command-line client, and a failover demonstration.
//!
//! `cargo run --release --features kv --example kv -- node --id 1 --listen 127.0.0.1:7001 --data n1 --join 1=127.0.0.1:7001,2=...,3=...`
//!
//! `cargo run --release --features kv --example kv -- demo`

mod commands;
mod demo;
mod learner;
mod node;

use std::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};

/// The cluster ID that all nodes and clients of this program use.
const CLUSTER: u128 = 0x6b76_6578;

#[derive(Parser)]
#[command(about = "A replicated key-value store on Raft over aqueduct")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

/// How a client reaches the cluster.
#[derive(Args, Clone)]
struct Nodes {
    /// Comma-separated addresses of the cluster's nodes
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003"
    )]
    nodes: Vec<String>,
    /// Seconds to keep retrying a request
    #[arg(long, default_value_t = 10)]
    timeout: u64,
}

#[derive(Subcommand)]
enum Command {
    /// Run a node until Ctrl-C
    Node {
        /// The node's ID, unique in the cluster
        #[arg(long)]
        id: u64,
        /// The UDP address to listen on, such as 127.0.0.1:7001
        #[arg(long)]
        listen: String,
        /// The directory for the node's log and state; created if missing
        #[arg(long)]
        data: PathBuf,
        /// The cluster's initial members, as ID=ADDRESS,... Without this, the node waits to be
        /// added with `add-learner`
        #[arg(long, value_delimiter = ',')]
        join: Vec<String>,
        /// Replace a failed leader after about 120 ms instead of 350 ms. Needs a LAN and fast disks
        #[arg(long)]
        fast: bool,
    },
    /// Set a key to a value
    Put {
        key: String,
        value: String,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Print the value of a key
    Get {
        key: String,
        /// Read from the first node contacted; the value may be stale
        #[arg(long)]
        eventual: bool,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Delete a key
    Delete {
        key: String,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Set a key only if it has the expected value (compare-and-swap)
    Cas {
        key: String,
        /// The expected value, or "" if the key must not exist
        expect: String,
        value: String,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Create a key that can never be changed or deleted
    WriteOnce {
        key: String,
        value: String,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Acquire a lock and hold it until Ctrl-C
    Lock {
        name: String,
        /// Seconds until the lock is released if this process dies
        #[arg(long, default_value_t = 10)]
        ttl: u64,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Run for leader of a named election, and lead until Ctrl-C
    Elect {
        name: String,
        /// The name to publish as the leader
        me: String,
        /// Seconds until another candidate takes over if this process dies
        #[arg(long, default_value_t = 10)]
        ttl: u64,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Print each change to the keys with a prefix
    Watch {
        prefix: String,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Print the Raft state of each node in --nodes
    Status {
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Add a non-voting node, and wait until it has caught up
    AddLearner {
        /// The ID that the node was started with
        id: u64,
        /// The address that it listens on
        address: String,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Remove a non-voting node from the cluster
    RemoveLearner {
        id: u64,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Choose the voters among the current nodes. Voters not listed leave the cluster
    ChangeMembership {
        /// The IDs of the voters, such as 1,2,4
        #[arg(value_delimiter = ',', required = true)]
        voters: Vec<u64>,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Measure write throughput and latency
    Bench {
        /// Number of concurrent clients
        #[arg(long, default_value_t = 16)]
        clients: usize,
        /// Duration in seconds
        #[arg(long, default_value_t = 5)]
        seconds: u64,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Start three local nodes and kill the leader repeatedly while a client writes
    Demo {
        /// Number of leaders to kill
        #[arg(long, default_value_t = 5)]
        rounds: u32,
        /// The first of three consecutive UDP ports
        #[arg(long, default_value_t = 7101)]
        port: u16,
        /// Replace a failed leader after about 120 ms instead of 350 ms
        #[arg(long)]
        fast: bool,
    },
}

#[tokio::main]
async fn main() -> ExitCode {
    let result = run(Arguments::parse().command).await;
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("kv: {}", with_causes(&*error));
            ExitCode::FAILURE
        }
    }
}

/// Formats an error followed by its sources.
fn with_causes(error: &dyn Error) -> String {
    let causes = std::iter::successors(error.source(), |&cause| cause.source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}

async fn run(command: Command) -> Result<(), Box<dyn Error>> {
    match command {
        Command::Node {
            id,
            listen,
            data,
            join,
            fast,
        } => node::run(id, &listen, data, &join, fast).await,
        Command::Demo { rounds, port, fast } => demo::run(rounds, port, fast).await,
        client => commands::run(client).await,
    }
}
