//! A key-value store on chain replication: replicas, a client, and a failover demonstration.
//!
//! `docs/cluster/CHAIN.md` has a quick start.

mod bench;
mod cli;
mod client;
mod demo;
mod node;

use std::process::ExitCode;

use clap::CommandFactory;
use clap::error::ErrorKind;

pub(crate) use self::cli::Arguments;
use self::cli::Command;
use crate::cluster::output::Output;
use crate::cluster::runtime;

pub(crate) fn run(Arguments { json, command }: Arguments) -> ExitCode {
    let out = Output {
        name: "chain",
        json,
    };
    runtime::run(out, main(command, out))
}

async fn main(command: Command, out: Output) -> ExitCode {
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
