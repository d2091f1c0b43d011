//! The `aqueduct` command, which `docs/CLI.md` describes. This library exists only for the fuzzer
//! and the tests, and has no stable API.

#![expect(clippy::disallowed_methods, reason = "a program measures real time")]

mod address;
#[cfg_attr(
    not(feature = "stores"),
    expect(dead_code, reason = "only the stores have roles")
)]
mod allow;
mod backoff;
#[cfg(feature = "stores")]
mod chain;
#[cfg(feature = "stores")]
mod cluster;
mod command;
mod dial;
mod error;
mod files;
mod http;
mod keys;
#[cfg(feature = "stores")]
mod kv;
mod log_queue;
mod manual;
mod metrics;
#[cfg(unix)]
mod nohup;
mod outage;
mod pattern;
mod perf;
mod pool;
mod signals;
mod silence;
mod slow;
mod ssh;
mod tcp;
mod threads;
mod trace;
mod tunnel;

use std::process::ExitCode;

use aqueduct_tools::{clients, explain, interrupt, logging, plot, transfer, transport, units};

use crate::command::Command;
pub use crate::command::definition;
use crate::error::{Code, Error, print};

/// Runs the `aqueduct` command.
pub fn main() -> ExitCode {
    #[cfg(unix)]
    nohup::respect(nohup::Signal::SIGHUP);
    // Even parsing may block, because it resolves the names to listen on.
    signals::install();
    let command = match command::parse() {
        Ok(command) => command,
        Err(code) => return code,
    };
    // A tunnel needs up to four descriptors per connection, and the usual soft limit is 1,024.
    let _ = rlimit::increase_nofile_limit(1 << 20);
    let code = run(command);
    let stops = [ExitCode::SUCCESS, ExitCode::from(Code::Interrupted as u8)];
    log_queue::finish(!stops.contains(&code));
    code
}

fn run(command: Command) -> ExitCode {
    let result = match command {
        Command::Keygen { files } => keys::generate(&files),
        Command::Ssh(options) => ssh::run(options),
        Command::Tunnel(command) => tunnel::run(command),
        Command::Send(options) => files::send(&options),
        Command::Receive(options) => files::receive(options),
        Command::Perf(command) => perf::run(command),
        #[cfg(feature = "stores")]
        Command::Kv(arguments) => return kv::run(arguments),
        #[cfg(feature = "stores")]
        Command::Chain(arguments) => return chain::run(arguments),
        Command::Plot(options) => return plot::run(&options),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut command::definition(), "aqueduct", &mut script);
            print(&script)
        }
        Command::Man { directory } => manual::write(&directory),
        Command::Dissector => print(include_bytes!("aqueduct.lua")),
    };
    result.map_or_else(Error::report, |()| ExitCode::SUCCESS)
}

/// Runs the command's parsers on the input of a fuzzer.
#[cfg(fuzzing)]
pub fn check_parsers(bytes: &[u8]) {
    tunnel::check_parsers(bytes);
    ssh::check_parsers(bytes);
    perf::check_parsers(bytes);
    pattern::check_parsers(bytes);
}
