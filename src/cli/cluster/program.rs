//! How `kv` or `chain` was started: as a program of its own, or as a subcommand.

use std::io;
use std::process::Command;
use std::sync::OnceLock;

static PROGRAM: OnceLock<(&str, bool)> = OnceLock::new();

pub(crate) fn set(name: &'static str, is_subcommand: bool) {
    PROGRAM.get_or_init(|| (name, is_subcommand));
}

pub(crate) fn name() -> &'static str {
    PROGRAM.get().map_or("aqueduct", |(name, _)| name)
}

/// Returns a command that starts the program again with these arguments, without keys.
pub(crate) fn command(arguments: &[impl AsRef<std::ffi::OsStr>]) -> io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    match PROGRAM.get() {
        Some((name, true)) => command.arg(name).args(arguments).arg("--insecure"),
        _ => command.args(arguments),
    };
    Ok(command)
}
