//! Supports running `kv` and `chain` either as standalone programs or as subcommands.

use std::io;
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

static PROGRAM: OnceLock<(&str, bool)> = OnceLock::new();

pub(crate) fn set(name: &'static str, is_subcommand: bool) {
    PROGRAM.get_or_init(|| (name, is_subcommand));
}

/// Limits how long the exit waits for an unreachable node to acknowledge sent data. This is safe
/// because a request is reported as done only after its response has arrived.
pub(crate) fn limit_exit_drain() {
    aqueduct::set_exit_drain(Duration::from_secs(2));
}

pub(crate) fn name() -> &'static str {
    PROGRAM.get().map_or("aqueduct", |(name, _)| name)
}

/// Returns a command that starts the program again with these arguments, without encryption keys.
pub(crate) fn command(arguments: &[impl AsRef<std::ffi::OsStr>]) -> io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    match PROGRAM.get() {
        Some((name, true)) => command.arg(name).args(arguments).arg("--insecure"),
        _ => command.args(arguments),
    };
    Ok(command)
}
