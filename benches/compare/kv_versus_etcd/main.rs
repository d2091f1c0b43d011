//! Compares the write rate of the replicated store with etcd's.
//!
//! Each system runs as three processes with default settings, so `fsync` is on. Each client has its
//! own connection to the leader, and writes one value after the other. Rounds alternate between the
//! systems, each with a new cluster. The workloads with a delay need root, linkem and nft.

mod etcd;
mod network;
mod store;
mod workload;

use std::error::Error;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use aqueduct_benchkit::records::Output;
use aqueduct_benchkit::summary::summary;
use clap::{Parser, ValueEnum};

use crate::workload::{WORKLOADS, Workload};

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

#[derive(Parser)]
struct Arguments {
    /// The etcd binary
    #[arg(long, default_value = "etcd")]
    etcd: PathBuf,
    /// The link emulator
    #[arg(long, default_value = "linkem")]
    linkem: PathBuf,
    /// The workloads to run, instead of all
    #[arg(long, value_delimiter = ',', value_parser = WORKLOADS.map(|it| it.name))]
    only: Vec<String>,
    /// Numbers of concurrent clients, instead of each workload's own
    #[arg(long, value_delimiter = ',')]
    clients: Vec<usize>,
    /// Rounds for each system and workload
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Duration of each round in seconds
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Directory for the nodes' files. It must be on a real disk
    #[arg(long, default_value = ".")]
    data: PathBuf,
    #[command(flatten)]
    output: Output,
    /// Runs one round of one system, on the network that this process is in
    #[arg(long, hide = true)]
    system: Option<System>,
    /// Runs one node of the store
    #[arg(long, hide = true)]
    node: Option<u64>,
}

/// The emulator's exit code after a run in which it was late, and how often such a run is repeated.
const WAS_LATE: i32 = 125;
const REPEATS_MAX: u32 = 4;

#[derive(Clone, Copy, ValueEnum)]
enum System {
    Aqueduct,
    Etcd,
}

#[tokio::main]
async fn main() -> Outcome<()> {
    let arguments = Arguments::parse();
    let workloads = arguments.workloads();
    if let Some(id) = arguments.node {
        return store::run_node(id, &arguments.data, workloads[0].network).await;
    }
    if let Some(system) = arguments.system {
        println!("{}", arguments.run_round(system, workloads[0]).await?);
        return Ok(());
    }
    let mut records = arguments.output.create()?;
    for workload in workloads {
        let case = match arguments.clients.is_empty() {
            true => workload.name.to_owned(),
            false => format!("{}, {} clients", workload.name, workload.clients),
        };
        for seed in 1..=arguments.rounds {
            for system in ["etcd", "aqueduct"] {
                let rate = arguments.spawn_round(system, workload, seed).await?;
                eprintln!("{case}, round {seed}: {system}: {rate:.0} writes/s");
                records.add(&case, system, seed.into(), [("Writes/s", rate)])?;
            }
        }
    }
    println!("{}", summary(&records));
    Ok(())
}

impl Arguments {
    fn workloads(&self) -> Vec<Workload> {
        let mut chosen = Vec::new();
        for mut workload in WORKLOADS {
            if !self.only.is_empty() && !self.only.iter().any(|it| it == workload.name) {
                continue;
            }
            chosen.extend(self.clients.is_empty().then_some(workload));
            for &clients in &self.clients {
                workload.clients = clients;
                chosen.push(workload);
            }
        }
        chosen
    }

    /// Runs a round in a process on the workload's network, and returns its writes per second.
    async fn spawn_round(&self, system: &str, workload: Workload, seed: u32) -> Outcome<f64> {
        let program = std::env::current_exe()?;
        let mut command = workload.network.command(&self.linkem, seed, &program);
        command
            .args(["--system", system, "--only", workload.name])
            .arg(format!("--clients={}", workload.clients))
            .arg(format!("--seconds={}", self.seconds));
        command.arg("--etcd").arg(&self.etcd);
        command.arg("--data").arg(&self.data);
        command.stdout(Stdio::piped());
        let mut repeats = 0..REPEATS_MAX;
        let output = loop {
            let child = command
                .spawn()
                .map_err(|error| format!("{:?}: {error}", command.as_std()))?;
            let output = child.wait_with_output().await?;
            if output.status.code() != Some(WAS_LATE) || repeats.next().is_none() {
                break output;
            }
        };
        if !output.status.success() {
            return Err(format!("{system}, {}: {}", workload.name, output.status).into());
        }
        Ok(String::from_utf8(output.stdout)?.trim().parse()?)
    }

    async fn run_round(&self, system: System, workload: Workload) -> Outcome<f64> {
        let directory = tempfile::tempdir_in(&self.data)?;
        let duration = Duration::from_secs(self.seconds);
        let (nodes, rate) = match system {
            System::Aqueduct => {
                let (nodes, clients) = store::start(directory.path(), workload).await?;
                (nodes, workload.writes_per_second(clients, duration).await)
            }
            System::Etcd => {
                let (nodes, clients) = etcd::start(&self.etcd, directory.path(), workload).await?;
                (nodes, workload.writes_per_second(clients, duration).await)
            }
        };
        // The clients' last bytes could not be delivered later, and would delay the exit.
        tokio::task::spawn_blocking(|| aqueduct::drain(Duration::from_secs(2))).await?;
        for mut node in nodes {
            node.kill().await?;
        }
        rate
    }
}
