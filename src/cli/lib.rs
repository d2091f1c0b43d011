//! The `aqueduct` command, which `docs/CLI.md` describes. This library exists only to share code
//! with the examples, and has no stable API.

#![expect(clippy::disallowed_methods, reason = "a program measures real time")]

mod address;
#[cfg_attr(
    not(feature = "stores"),
    expect(dead_code, reason = "only the stores have roles")
)]
mod allow;
#[cfg(feature = "stores")]
mod chain;
mod clients;
#[cfg(feature = "stores")]
mod cluster;
mod command;
mod dial;
mod error;
mod files;
mod http;
mod interrupt;
mod keys;
#[cfg(feature = "stores")]
mod kv;
mod metrics;
mod outage;
mod perf;
mod plot;
mod refusals;
mod stderr;
mod tcp;
mod threads;
mod trace;
mod transfer;
mod transport;
mod tunnel;
mod units;

use std::io::Write;
use std::process::ExitCode;

#[cfg(feature = "stores")]
use clap::Parser;

#[cfg(feature = "stores")]
use crate::cluster::program;
use crate::command::Command;
use crate::error::{Error, print};

/// Runs the `aqueduct` command.
pub fn main() -> ExitCode {
    let command = match command::parse() {
        Ok(command) => command,
        Err(code) => return code,
    };
    // A tunnel needs up to four descriptors per connection, and the usual soft limit is 1,024.
    let _ = rlimit::increase_nofile_limit(1 << 20);
    #[cfg(unix)]
    respect_nohup();
    let _guard = aqueduct::ExitGuard::new();
    let result = match command {
        Command::Keygen { files } => keys::generate(&files),
        Command::Tunnel(command) => tunnel::run(command),
        Command::Send(options) => files::send(&options),
        Command::Receive(options) => files::receive(options),
        Command::Perf(command) => perf::run(command),
        #[cfg(feature = "stores")]
        Command::Kv(arguments) => {
            program::set("kv", true);
            return kv::run(arguments);
        }
        #[cfg(feature = "stores")]
        Command::Chain(arguments) => {
            program::set("chain", true);
            return chain::run(arguments);
        }
        Command::Plot(options) => return plot::run(&options),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut command::definition(), "aqueduct", &mut script);
            print(&script)
        }
        Command::Dissector => print(include_bytes!("aqueduct.lua")),
    };
    let code = result.map_or_else(Error::report, |()| ExitCode::SUCCESS);
    let _ = stderr::Stderr.flush();
    code
}

/// Blocks SIGHUP if the process was started with it ignored, as under `nohup`. Otherwise the
/// `ctrlc` crate would install a SIGHUP handler, and the signal would stop the program.
#[cfg(unix)]
fn respect_nohup() {
    use nix::sys::signal::{SigSet, Signal};
    if is_sighup_ignored() {
        // Threads that start later inherit this thread's signal mask.
        let _ = SigSet::from(Signal::SIGHUP).thread_block();
    }
}

/// Safe Rust cannot query a signal's action. Without Linux's `/proc`, this tests a shell instead,
/// which inherits an ignored signal (POSIX `exec`).
#[cfg(unix)]
fn is_sighup_ignored() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status
        .lines()
        .find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    let shell_survives = || {
        let mut shell = std::process::Command::new("/bin/sh");
        let output = shell.args(["-c", "kill -s HUP $$"]).output();
        output.is_ok_and(|it| it.status.success())
    };
    ignored.map_or_else(shell_survives, |signals| signals & 1 == 1)
}

/// Runs the `kv` example.
#[cfg(feature = "stores")]
pub fn kv_example() -> ExitCode {
    #[cfg(unix)]
    respect_nohup();
    program::set("kv", false);
    kv::run(kv::Arguments::parse())
}

/// Runs the `chain` example.
#[cfg(feature = "stores")]
pub fn chain_example() -> ExitCode {
    #[cfg(unix)]
    respect_nohup();
    program::set("chain", false);
    chain::run(chain::Arguments::parse())
}
