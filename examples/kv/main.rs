//! A replicated key-value store: the node, its command-line client, and a failover demonstration.
//!
//! `cargo run --release --features kv --example kv -- demo`
//!
//! `docs/KV.md` has a quick start, and `docs/OPERATIONS.md` covers running a cluster.

mod advice;
mod bench;
mod cli;
mod demo;
mod http;
mod keys;
mod members;
mod node;
mod output;
mod read;
mod recovery;
#[path = "../support/refusals.rs"]
mod refusals;
mod signal;
mod status;
mod write;

use std::process::ExitCode;

use clap::Parser;

use crate::cli::{Arguments, Command};
use crate::output::{Done, Output};

#[tokio::main]
async fn main() -> ExitCode {
    let Arguments { json, command } = Arguments::parse();
    let out = Output { json };
    match run(command, out).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            out.error(&*error);
            ExitCode::FAILURE
        }
    }
}

async fn run(command: Command, out: Output) -> Done {
    match command {
        Command::Node(arguments) => node::run(arguments, out).await,
        Command::Read(command) => read::run(command, out).await,
        Command::Write(command) => write::run(command, out).await,
        Command::Status { nodes } => status::status(&nodes, out).await,
        Command::Health { nodes } => status::health(&nodes, out).await,
        Command::Members(command) => members::run(command, out).await,
        Command::Recovery(command) => recovery::run(command, out).await,
        Command::Bench {
            clients,
            seconds,
            nodes,
        } => bench::run(clients, seconds, &nodes, out).await,
        Command::Demo { rounds, port, fast } => demo::run(rounds, port, fast).await,
    }
}
