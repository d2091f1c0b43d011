//! A replicated key-value store: the node, its command-line client, and a failover demonstration.
//!
//! `docs/cluster/KV.md` has a quick start, and `docs/cluster/OPERATIONS.md` covers running a cluster.

mod advice;
mod backup;
mod bench;
mod chain_guard;
mod cli;
mod demo;
mod http;
mod members;
mod node;
mod read;
mod recovery;
mod refusal;
mod status;
mod write;

use std::process::ExitCode;

pub(crate) use self::cli::Arguments;
use self::cli::Command;
use crate::cluster::output::{Done, Output};
use crate::cluster::runtime;

pub(crate) fn run(Arguments { json, command }: Arguments) -> ExitCode {
    let out = Output { name: "kv", json };
    runtime::run(out, main(command, out))
}

async fn main(command: Command, out: Output) -> ExitCode {
    match execute(command, out).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            out.error(&*error);
            ExitCode::FAILURE
        }
    }
}

async fn execute(command: Command, out: Output) -> Done {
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
        Command::Demo { rounds, port, fast } => demo::run(rounds, port, fast, out).await,
    }
}
