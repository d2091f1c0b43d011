//! A key-value store on chain replication: replicas, a client, and a failover demonstration.
//!
//! `cargo run --release --features chain --example chain -- demo --rounds 10`
//!
//! `docs/CHAIN.md` has a quick start.

mod bench;
mod cli;
mod client;
mod demo;
mod node;
#[path = "../kv/output.rs"]
mod output;
#[path = "../kv/signal.rs"]
mod signal;

use std::process::ExitCode;

use clap::Parser;

use crate::cli::{Arguments, Command};
use crate::output::Output;

#[tokio::main]
async fn main() -> ExitCode {
    let Arguments { json, command } = Arguments::parse();
    let out = Output { json };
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
