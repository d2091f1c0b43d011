//! An echo server, and a client that measures round-trip times.
//!
//! * `echo server 127.0.0.1:7000` serves any number of clients at once.
//! * `echo client 127.0.0.1:7000` sends messages one at a time and checks each echo. Like `ping`,
//!   it prints each round-trip time, and a summary at the end.

use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};

use crate::interrupt::Interrupt;

mod client;
mod round_trips;
mod server;

#[path = "../../src/cli/interrupt.rs"]
mod interrupt;
#[path = "../support/keys.rs"]
mod keys;
#[path = "../../src/cli/logging.rs"]
mod logging;
#[path = "../../src/cli/transport.rs"]
#[allow(
    dead_code,
    reason = "each example uses its own part of what only aqueduct offers"
)]
mod transport;
#[path = "../../src/cli/units.rs"]
#[allow(dead_code, reason = "each example uses its own part")]
mod units;

/// How long the process waits at exit for buffered data to be delivered.
const DRAIN: Duration = Duration::from_secs(2);

/// An echo server and client that measure round-trip times over aqueduct
#[derive(Parser)]
#[command(version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    keys: keys::Keys,
}

#[derive(Subcommand)]
enum Command {
    /// Echo the data of concurrent clients
    Server {
        /// The UDP address to listen on, such as 127.0.0.1:7000
        address: SocketAddr,
    },
    /// Send messages and print the round-trip time of each
    Client(client::Options),
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let result = run(arguments);
    transport::drain(DRAIN);
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(problem) => {
            eprintln!("error: {problem}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: Arguments) -> Result<(), String> {
    transport::configure(arguments.keys.config()?);
    let interrupt =
        Interrupt::install().map_err(|error| format!("cannot handle Ctrl-C: {error}"))?;
    match arguments.command {
        Command::Server { address } => server::run(address, &interrupt),
        Command::Client(options) => client::run(&options, &interrupt),
    }
}
