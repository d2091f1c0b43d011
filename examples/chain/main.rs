//! A key-value store on chain replication: replicas, a client, and a failover demonstration.
//!
//! `cargo run --release --features chain --example chain -- demo --rounds 10`
//!
//! `docs/CHAIN.md` has a quick start.

mod bench;
mod cli;
mod client;
mod demo;
#[path = "../kv/keys.rs"]
mod keys;
mod node;
#[path = "../kv/output.rs"]
mod output;
#[path = "../support/refusals.rs"]
mod refusals;
#[path = "../kv/signal.rs"]
mod signal;

use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser};

use crate::cli::{Arguments, Command};
use crate::output::Output;

#[tokio::main]
async fn main() -> ExitCode {
    let Arguments { json, command } = Arguments::parse();
    let out = Output { json };
    if let Command::Control(control) = &command {
        let nodes = control.plane.control.len() as u64;
        if !(1..=nodes).contains(&control.id) {
            let message = format!("--id must be from 1 to {nodes}");
            Arguments::command()
                .error(ErrorKind::ValueValidation, message)
                .exit();
        }
    }
    let result = match command {
        Command::Control(arguments) => node::control(arguments, out).await,
        Command::Node(arguments) => node::replica(arguments, out).await,
        Command::Client(command) => client::run(command, out).await,
        Command::Bench(arguments) => bench::run(arguments, out).await,
        Command::Demo(arguments) => demo::run(arguments, out).await,
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            out.error(&*error);
            ExitCode::FAILURE
        }
    }
}
