//! Runs the benchmarks of a table, and stores their records.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use aqueduct_benchkit::machine;

use crate::programs::Programs;
use crate::results::{MACHINE, RECORDS, ROUNDS};
use crate::{Outcome, page};

const PLAN_ATTEMPTS: u32 = 4;
/// A run is invalid if the link emulator stalls for the RTT of most paths, which empties their queue.
const LATE_MAX: &str = "40ms";

/// Returns the current commit. Fails if anything but the results has changed since.
pub(crate) fn clean_commit() -> Outcome<String> {
    let written = [page::RESULTS, page::METHODS, page::README, "docs/pictures"];
    let mut status = Command::new("git");
    status.args(["status", "--porcelain", "--untracked-files=no", "--", "."]);
    let changes = output(status.args(written.map(|file| format!(":!{file}"))))?;
    if !changes.is_empty() {
        return Err(format!("the figures name a commit, so commit these first:\n{changes}").into());
    }
    let commit = output(Command::new("git").args(["rev-parse", "--short=8", "HEAD"]))?;
    Ok(commit.trim().to_owned())
}

/// The measurement of one table.
pub(crate) struct Run<'r> {
    pub(crate) programs: &'r Programs,
    pub(crate) recordings: &'r Path,
    pub(crate) results: &'r Path,
}

impl Run<'_> {
    /// Creates the directory of the results, and names the commit and the machine in it.
    pub(crate) fn begin(&self, commit: &str) -> Outcome<()> {
        fs::create_dir_all(self.results)?;
        let file = self.results.join(MACHINE);
        if !file.exists() {
            let rustc = output(Command::new("rustc").arg("--version"))?;
            let rust = rustc.split(' ').nth(1).ok_or("rustc printed no version")?;
            let machine = machine::describe()?;
            fs::write(
                file,
                format!("Measured at commit {commit} on {machine} and Rust {rust}.\n"),
            )?;
        }
        Ok(())
    }

    /// Returns the path of a file of records.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.results.join(name).with_extension(RECORDS)
    }

    /// Lets `write` create a file of records, unless an earlier run has completed it.
    pub(crate) fn once(&self, name: &str, write: impl FnOnce(&Path) -> Outcome<()>) -> Outcome<()> {
        let file = self.file(name);
        if !file.exists() {
            println!("{}", file.display());
            let scratch = tempfile::tempdir_in(self.results)?;
            let partial = scratch.path().join(name);
            write(&partial)?;
            fs::rename(partial, file)?;
        }
        Ok(())
    }

    /// Runs a benchmark that has the flag `--records`.
    pub(crate) fn record(&self, command: &mut Command) -> Outcome<()> {
        self.once("records", |file| {
            execute(command.arg("--records").arg(file))
        })
    }

    /// Returns a benchmark that makes this many rounds.
    pub(crate) fn benchmark(&self, name: &str, rounds: u64) -> Outcome<Command> {
        let mut command = self.programs.command(name)?;
        command.arg(format!("--rounds={rounds}"));
        Ok(command)
    }

    /// Runs the script of this name in `benches`, which prints its records.
    pub(crate) fn script(&self, name: &str, rounds: u64, arguments: &[&str]) -> Outcome<()> {
        let mut command = Command::new(format!("benches/{name}.sh"));
        command.arg(self.programs.path("aqueduct")?);
        command.arg(self.programs.path("linkem")?);
        command.arg(rounds.to_string()).args(arguments);
        let records = [&[name], arguments].concat().join("-");
        self.once(&records, |file| Ok(fs::write(file, output(&mut command)?)?))
    }

    /// Runs a plan of `benches/compare/path`, which resumes by itself.
    pub(crate) fn plan(&self, arguments: &[&str]) -> Outcome<()> {
        self.plan_of(ROUNDS, arguments)
    }

    /// Runs a plan with this many seeds.
    pub(crate) fn plan_of(&self, seeds: u64, arguments: &[&str]) -> Outcome<()> {
        let mut command = self.programs.command("path")?;
        command.env("LINKEM", self.programs.path("linkem")?);
        command.args(["run", &format!("--seeds={seeds}")]);
        command
            .args(arguments)
            .arg("--out")
            .arg(self.file("records"));
        // quinn closes a connection whose stream has more than 1,024 gaps, which its BBR can
        // cause. A further attempt repeats only the measurements that failed.
        if !(1..PLAN_ATTEMPTS).any(|_| execute(&mut command).is_ok()) {
            execute(&mut command)?;
        }
        Ok(())
    }
}

/// Runs a command, and shows what it prints.
pub(crate) fn execute(command: &mut Command) -> Outcome<()> {
    output(command.stdout(Stdio::inherit())).map(drop)
}

/// Runs a command, and returns what it printed.
pub(crate) fn output(command: &mut Command) -> Outcome<String> {
    let options = std::env::var("LINKEM_OPTIONS").unwrap_or_default();
    let output = command
        .env("LINKEM_OPTIONS", format!("{options} --late-max={LATE_MAX}"))
        .stdin(Stdio::null())
        .stderr(Stdio::inherit())
        .output();
    let output = output.map_err(|error| format!("{command:?}: {error}"))?;
    let text = String::from_utf8(output.stdout)?;
    if !output.status.success() {
        return Err(format!("{command:?}: {}\n{text}", output.status).into());
    }
    Ok(text)
}
