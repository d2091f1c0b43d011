//! An echo server, and a client that measures round-trip times.
//!
//! * `echo server 127.0.0.1:7000` serves any number of clients at once.
//! * `echo client 127.0.0.1:7000` sends messages one at a time and checks each echo. Like `ping`,
//!   it prints each round-trip time, and a summary at the end.

use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use aqueduct::Config;
use aqueduct_tools::{interrupt, keys, transport, units};
use clap::{Parser, Subcommand};

use crate::interrupt::Interrupt;

mod client;
mod round_trips;
mod server;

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
    transport::configure(config(&arguments.keys)?);
    let interrupt =
        Interrupt::install().map_err(|error| format!("cannot handle Ctrl-C: {error}"))?;
    match arguments.command {
        Command::Server { address } => server::run(address, &interrupt),
        Command::Client(options) => client::run(&options, &interrupt),
    }
}

fn config(keys: &keys::Keys) -> Result<Config, String> {
    match keys.files() {
        None => Ok(Config::new()),
        #[cfg(feature = "secure")]
        Some((key, peers)) => {
            use aqueduct::secure::{PrivateKey, Security, read_public_keys};
            let key = PrivateKey::load(key).map_err(|error| error.to_string())?;
            let lists: Result<Vec<_>, _> = peers.into_iter().map(read_public_keys).collect();
            let trusted = lists.map_err(|error| error.to_string())?.concat();
            Ok(Config::new().with_security(Security::new(&key, trusted)))
        }
        #[cfg(not(feature = "secure"))]
        Some(_) => Err("--key needs a build with --features secure".to_owned()),
    }
}
