//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use aqueduct_chain::{ChainClient, ChainError, ClientConfig, Loss, ReadFrom, Store};
use aqueduct_raft::internal::port_of;
use clap::builder::{NonEmptyStringValueParser, RangedU64ValueParser};
use clap::{Args, Parser, Subcommand, value_parser};

use crate::cluster::keys::{ClientKeys, NodeKeys};
use crate::cluster::timing::Timing;

/// The cluster ID of `aqueduct kv`, so that its nodes can be the control plane.
pub(crate) const CLUSTER: u128 = 0x6b76_6578;

#[derive(Parser)]
#[command(
    name = "chain",
    about = "A key-value store on chain replication over aqueduct"
)]
pub(crate) struct Arguments {
    /// Print results and errors as JSON, one object per line. Usage errors stay text
    #[arg(long, global = true)]
    pub(crate) json: bool,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Run a node of the control plane until Ctrl-C. `kv node` does the same, with more options
    Control(ControlArguments),
    /// Run a replica until Ctrl-C. The first creates the chain, and others join at the tail
    Node(NodeArguments),
    #[command(flatten)]
    Client(ClientCommand),
    /// Measure throughput and latency, using keys that start with bench/
    Bench(BenchArguments),
    /// Start a local cluster, and kill the head, the middle and the tail in turn under load
    Demo(DemoArguments),
}

#[derive(Args, Clone)]
pub(crate) struct ControlPlane {
    /// Comma-separated addresses of the control plane's nodes
    #[arg(
        long,
        value_name = "ADDRESSES",
        value_delimiter = ',',
        value_parser = address,
        default_value = "127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003"
    )]
    pub(crate) control: Vec<String>,
}

#[derive(Args, Clone)]
pub(crate) struct Chain {
    #[command(flatten)]
    pub(crate) plane: ControlPlane,
    /// The chain's name. One control plane can manage many
    #[arg(long = "chain", default_value = "default", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) name: String,
}

#[derive(Args, Clone)]
pub(crate) struct Target {
    #[command(flatten)]
    pub(crate) chain: Chain,
    /// Seconds to keep retrying a request
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u64).range(1..=86_400))]
    pub(crate) timeout: u64,
    #[command(flatten)]
    pub(crate) keys: ClientKeys,
}

impl Target {
    pub(crate) async fn connect(&self) -> Result<ChainClient<Store>, ChainError> {
        let mut config = ClientConfig::new(CLUSTER, &self.chain.name);
        config.timeout = Duration::from_secs(self.timeout);
        config.transport = self
            .keys
            .config()
            .map_err(|it| ChainError::Invalid(it.to_string()))?;
        ChainClient::connect(self.chain.plane.control.clone(), config).await
    }
}

#[derive(Args)]
pub(crate) struct ControlArguments {
    /// The node's position in --control, from 1. It listens on that address
    #[arg(long)]
    pub(crate) id: u64,
    /// The data directory; created if missing
    #[arg(long)]
    pub(crate) data: PathBuf,
    #[command(flatten)]
    pub(crate) plane: ControlPlane,
    #[command(flatten)]
    pub(crate) timing: Timing,
    #[command(flatten)]
    pub(crate) keys: NodeKeys,
    /// Files of the replicas' public keys. Unlike clients, they may change the membership of chains
    #[arg(long, value_name = "FILES", value_delimiter = ',', requires = "key")]
    pub(crate) replicas: Vec<PathBuf>,
}

#[derive(Args)]
pub(crate) struct NodeArguments {
    /// The replica's ID, unique in the chain
    #[arg(long)]
    pub(crate) id: u64,
    /// The UDP address to listen on, such as 127.0.0.1:7201
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) listen: String,
    /// The address at which others reach this replica, if it differs from --listen
    #[arg(long, value_name = "ADDRESS", value_parser = address)]
    pub(crate) advertise: Option<String>,
    /// The data directory; created if missing
    #[arg(long)]
    pub(crate) data: PathBuf,
    /// Milliseconds after which a silent replica is removed. Writes pause for about this long
    /// [default: 1000, or about 70 times --rtt]
    #[arg(long, value_parser = lease_ms())]
    pub(crate) lease_ms: Option<u64>,
    #[command(flatten)]
    pub(crate) timing: Timing,
    /// Restart a chain that is down, from this replica's data. The chain loses the writes that this
    /// replica lacks, and replicas that have them refuse to join
    ///
    /// Start the replica without the flag first. If it cannot restart the chain by itself, it prints
    /// the command with LOSS. That value applies only to this replica and its data, and only until
    /// the chain has restarted, so it does no harm in a service file.
    #[arg(long, value_name = "LOSS", require_equals = true)]
    pub(crate) recover: Option<Option<Loss>>,
    /// Join a chain even if it lacks committed writes of this replica, whose data is then moved to
    /// DATA/aside
    ///
    /// A replica that refuses to join prints the command with LOSS. That value applies only to those
    /// writes.
    #[arg(long, value_name = "LOSS", require_equals = true)]
    pub(crate) accept_loss: Option<Option<Loss>>,
    #[command(flatten)]
    pub(crate) chain: Chain,
    #[command(flatten)]
    pub(crate) keys: NodeKeys,
    /// Files of the control nodes' public keys
    #[arg(long, value_name = "FILES", value_delimiter = ',', requires = "key")]
    pub(crate) peer: Vec<PathBuf>,
}

fn lease_ms() -> RangedU64ValueParser {
    value_parser!(u64).range(100..=3_600_000)
}

#[derive(Subcommand)]
pub(crate) enum ClientCommand {
    /// Set a key to a value
    Put {
        /// The key
        key: String,
        /// The value. Without it, standard input is read
        value: Option<String>,
        #[command(flatten)]
        target: Target,
    },
    /// Print the value of a key. Fails if it does not exist
    Get {
        /// The key
        key: String,
        /// The replica to read from: tail, any, or an ID. Every choice is linearizable
        #[arg(long, default_value = "tail", value_parser = read_from)]
        from: ReadFrom,
        /// Print exactly the value's bytes, without a newline
        #[arg(long, conflicts_with = "json")]
        raw: bool,
        #[command(flatten)]
        target: Target,
    },
    /// Delete a key
    Delete {
        /// The key
        key: String,
        #[command(flatten)]
        target: Target,
    },
    /// Set a key only if it has the expected value
    Cas {
        /// The key
        key: String,
        /// The expected value. An empty one means that the key must not exist
        expect: String,
        /// The new value. Without it, standard input is read
        value: Option<String>,
        #[command(flatten)]
        target: Target,
    },
    /// Print the replicas from head to tail. Fails unless every member is serving and writes can
    /// commit
    ///
    /// It notices a silent neighbor after one lease, and a hung disk or stalled writes after two. A
    /// hung disk is noticed only once there is something to write.
    Status {
        #[command(flatten)]
        target: Target,
    },
}

#[derive(Args)]
pub(crate) struct BenchArguments {
    /// Number of concurrent clients
    #[arg(long, default_value_t = 16, value_parser = value_parser!(u16).range(1..=1_000))]
    pub(crate) clients: u16,
    /// Duration in seconds
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    pub(crate) seconds: u32,
    /// Measure reads instead of writes, from this replica: tail, any, or an ID
    #[arg(long, value_name = "FROM", value_parser = read_from)]
    pub(crate) read: Option<ReadFrom>,
    #[command(flatten)]
    pub(crate) target: Target,
}

#[derive(Args)]
pub(crate) struct DemoArguments {
    /// Number of replicas to kill
    #[arg(long, default_value_t = 6)]
    pub(crate) rounds: usize,
    /// The first of six consecutive UDP ports
    #[arg(long, default_value_t = 7301, value_parser = value_parser!(u16).range(1..=65_530))]
    pub(crate) port: u16,
    /// Milliseconds after which a silent replica is removed. Writes pause for about this long
    #[arg(long, default_value_t = 1_000, value_parser = lease_ms())]
    pub(crate) lease_ms: u64,
}

fn address(text: &str) -> Result<String, &'static str> {
    match port_of(text.trim()) {
        Some(1..) => Ok(text.trim().to_owned()),
        _ => Err("expected HOST:PORT"),
    }
}

fn read_from(text: &str) -> Result<ReadFrom, &'static str> {
    match text {
        "tail" => Ok(ReadFrom::Tail),
        "any" => Ok(ReadFrom::Any),
        id => id
            .parse()
            .map(ReadFrom::Replica)
            .map_err(|_| "expected tail, any or a replica ID"),
    }
}
