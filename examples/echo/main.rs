//! An echo server, and a client that measures round-trip times.
//!
//! To learn the API, start with `examples/echo_server.rs` and `examples/echo_client.rs`. This
//! program adds keys, timeouts and a clean exit on Ctrl-C.
//!
//! * `echo server 127.0.0.1:7000` serves any number of clients at once.
//! * `echo client 127.0.0.1:7000` sends messages one at a time and checks each echo. Like `ping`,
//!   it prints each round-trip time, and a summary at the end.

use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use aqueduct::Config;
use aqueduct_tools::interrupt::Interrupt;
use aqueduct_tools::keys::Keys;
use clap::{Parser, Subcommand};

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
    keys: Keys,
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
    // Unlike with TCP, the kernel sends nothing for a process that has exited.
    if !aqueduct::drain(DRAIN) {
        eprintln!("the peer did not acknowledge the last bytes within {DRAIN:?}");
        // The exit would otherwise wait for the same data again.
        aqueduct::set_exit_drain(Duration::ZERO);
    }
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(problem) => {
            eprintln!("error: {problem}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: Arguments) -> Result<(), String> {
    let config = config(&arguments.keys)?;
    let interrupt =
        Interrupt::install().map_err(|error| format!("cannot handle Ctrl-C: {error}"))?;
    match arguments.command {
        Command::Server { address } => server::run(address, &config, &interrupt),
        Command::Client(options) => client::run(&options, &config, &interrupt),
    }
}

fn config(keys: &Keys) -> Result<Config, String> {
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
