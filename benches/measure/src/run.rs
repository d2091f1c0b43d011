//! Runs the benchmarks of a table, and stores their output.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::programs::Programs;
use crate::tables::Table;
use crate::{Outcome, local, page, paths, printed, recorded, traces};

// The files in the directory of one table.
pub(crate) const MACHINE: &str = "machine.txt";
pub(crate) const RECORDS: &str = "records.jsonl";
pub(crate) const OUTPUT: &str = "output.txt";
pub(crate) const SYSTEM_CALLS: &str = "system-calls.txt";
pub(crate) const RSYNC: &str = "rsync.txt";
pub(crate) const KV_KILLS: &str = "kv-kills.txt";
pub(crate) const CHAIN_KILLS: &str = "chain-kills.txt";

const PLAN_ATTEMPTS: u32 = 4;
/// A run is invalid if the link emulator stalls for the RTT of most paths, which empties their queue.
const LATE_MAX: &str = "40ms";

/// Returns the current commit. Fails if anything but the results has changed since.
pub(crate) fn clean_commit() -> Outcome<String> {
    let written = [page::BENCHMARKS, page::README, "docs/pictures"];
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
    /// Makes the measurements that the directory `results` does not hold yet.
    pub(crate) fn measure(&self, table: Table, commit: &str) -> Outcome<()> {
        fs::create_dir_all(self.results)?;
        self.store(MACHINE, || machine(commit))?;
        let program = |name| self.programs.command(name);
        match table {
            Table::Loss | Table::Difficult => self.plan(table, &["--seconds=10"]),
            Table::Messages => self.plan(table, &["--seconds=25"]),
            Table::Competition => self.plan(table, &["--seconds=32", "--jobs=3"]),
            Table::Recorded => self.replay(),
            Table::Plaintext => self.peers(local::plaintext_scenarios()),
            Table::Encrypted => self.peers(local::encrypted_scenarios()),
            Table::Overload => self.save(OUTPUT, &mut program("overload")?),
            Table::Fleet => self.save(OUTPUT, &mut program("fleet")?),
            Table::Instructions => {
                self.repeat(SYSTEM_CALLS, || self.system_calls_per_connect())?;
                self.repeat(OUTPUT, || output(&mut program("instructions")?))
            }
            Table::Command => {
                self.save(OUTPUT, &mut self.script("benches/cli.sh")?)?;
                self.save(RSYNC, &mut self.script("benches/ssh.sh")?)
            }
            Table::Ssh => self.save(OUTPUT, self.script("benches/ssh.sh")?.arg("echo")),
            Table::Shared => self.save(OUTPUT, &mut self.script("benches/shared.sh")?),
            Table::Etcd => {
                let mut command = program("aqueduct-etcd")?;
                command.arg("--linkem").arg(self.programs.path("linkem")?);
                self.save(OUTPUT, command.arg("--data").arg(self.results))
            }
            Table::Chain => self.save(OUTPUT, program("chain_versus_raft")?.arg("--time-ms=1000")),
            Table::Failover => {
                let demo = ["demo", &format!("--rounds={}", printed::KILLS)];
                self.save(KV_KILLS, program("aqueduct")?.arg("kv").args(demo))?;
                self.save(CHAIN_KILLS, program("aqueduct")?.arg("chain").args(demo))
            }
            Table::Traces => traces::draw(self.programs, self.results),
        }
    }

    /// Runs the plan of `benches/path` that has the table's name.
    fn plan(&self, table: Table, flags: &[&str]) -> Outcome<()> {
        let mut command = self.programs.command("aqueduct-path")?;
        command.env("LINKEM", self.programs.path("linkem")?);
        command.args(["run", &table.name()]).args(flags);
        command.arg(format!("--seeds={}", paths::SEEDS));
        command.arg("--out").arg(self.results.join(RECORDS));
        // quinn closes a connection whose stream has more than 1,024 gaps, which its BBR can
        // cause. A further attempt repeats only the measurements that failed.
        if !(1..PLAN_ATTEMPTS).any(|_| run(&mut command).is_ok()) {
            run(&mut command)?;
        }
        Ok(())
    }

    fn replay(&self) -> Outcome<()> {
        let scratch = tempfile::tempdir()?;
        let list = scratch.path().join("paths.txt");
        fs::write(&list, recorded::list())?;
        std::os::unix::fs::symlink(self.recordings, scratch.path().join(recorded::DIRECTORY))?;
        let mut command = self.programs.command("aqueduct-path")?;
        command.env("LINKEM", self.programs.path("linkem")?);
        command.arg("replay").arg(list);
        command.args(["--starts=0,40,80", "--jobs=9"]);
        self.save(OUTPUT, command.args(["--also", recorded::STACKS[1]]))
    }

    fn peers(&self, scenarios: local::Scenarios) -> Outcome<()> {
        for (scenario, variants) in scenarios {
            let mut command = self.programs.command("aqueduct-peers")?;
            command.args(["--scenario", scenario, "--idle=2000"]);
            command.arg(format!("--rounds={}", local::rounds(scenario)));
            command.args(variants.iter().flat_map(|name| ["--only", name]));
            command.arg("--out").arg(self.results);
            println!("{scenario}");
            output(command.arg("--results").arg(self.results.join(RECORDS)))?;
        }
        Ok(())
    }

    /// Counts at full speed. Under valgrind or strace, more timers would expire per connect.
    fn system_calls_per_connect(&self) -> Outcome<String> {
        let count = |connects: u32| {
            let mut perf = Command::new("perf");
            perf.args(["stat", "-x,", "--log-fd=1", "-e", "raw_syscalls:sys_enter"]);
            perf.arg(self.programs.path("instructions")?);
            // This case is in plaintext, and reads no key.
            perf.args(["connect", "--key=/dev/null"]);
            let text = output(perf.arg(format!("--measured={connects}")))?;
            let mut counts = text.lines().filter_map(|line| line.split_once(','));
            let count = counts.find_map(|(count, _)| count.parse::<f64>().ok());
            Outcome::Ok(count.ok_or(format!("perf counted no system calls: {text}"))?)
        };
        // The difference leaves out the start and the exit of the process.
        let (few, many) = (1_000, 6_000);
        let calls = (count(many)? - count(few)?) / f64::from(many - few);
        Ok(format!("{}{calls}\n", printed::CALLS_PER_CONNECT))
    }

    /// Returns a script that runs the `aqueduct` command on an emulated path.
    fn script(&self, file: &str) -> Outcome<Command> {
        let mut command = Command::new(file);
        command.arg(self.programs.path("aqueduct")?);
        command.arg(self.programs.path("linkem")?);
        command.arg(printed::RUNS.to_string());
        Ok(command)
    }

    fn save(&self, name: &str, command: &mut Command) -> Outcome<()> {
        self.store(name, || output(command))
    }

    fn repeat(&self, name: &str, once: impl Fn() -> Outcome<String>) -> Outcome<()> {
        self.store(name, || (0..printed::RUNS).map(|_| once()).collect())
    }

    /// Writes the file `name`, unless it exists.
    fn store(&self, name: &str, text: impl FnOnce() -> Outcome<String>) -> Outcome<()> {
        let file = self.results.join(name);
        if !file.exists() {
            println!("{}", file.display());
            fs::write(file, text()?)?;
        }
        Ok(())
    }
}

fn machine(commit: &str) -> Outcome<String> {
    let cpus = fs::read_to_string("/proc/cpuinfo")?;
    let model = cpus
        .lines()
        .find_map(|line| line.strip_prefix("model name"));
    let model = model.map_or("unknown model", |it| {
        it.trim_start_matches([' ', '\t', ':'])
    });
    let kind = if cpus.contains(" hypervisor") {
        "virtual CPUs"
    } else {
        "CPUs"
    };
    let release = fs::read_to_string("/proc/sys/kernel/osrelease")?;
    let linux = release.split(['-', '\n']).next().unwrap_or_default();
    let rustc = output(Command::new("rustc").arg("--version"))?;
    let rust = rustc.split(' ').nth(1).ok_or("rustc printed no version")?;
    let count = std::thread::available_parallelism()?;
    Ok(format!(
        "Measured at commit {commit} on {count} {kind} ({model}), Linux {linux} and Rust {rust}.\n"
    ))
}

fn run(command: &mut Command) -> Outcome<()> {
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
