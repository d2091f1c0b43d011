//! Pins the client and the server to CPUs.
//!
//! Placement dominates the round-trip time. On one CPU, a message costs a context switch. On two,
//! it wakes an idle CPU, which takes ten times as long on many virtual machines. Without pinning,
//! the scheduler may choose differently in each run.

use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

/// Which CPUs the client and the server run on.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, clap::ValueEnum)]
pub enum Placement {
    /// Let the scheduler choose.
    #[default]
    Free,
    /// Run both on the first CPU.
    One,
    /// Run the client on the first CPU and the server on the second.
    Two,
}

impl Placement {
    /// Pins this process to the client's CPU. Call it before starting any thread.
    ///
    /// # Errors
    ///
    /// Fails if `taskset` is missing or fails.
    pub fn enter(self) -> io::Result<()> {
        if self == Placement::Free {
            return Ok(());
        }
        let own = std::process::id().to_string();
        let mut taskset = Command::new("taskset");
        taskset.args(["-a", "-c", "-p", "0", &own]);
        run_taskset(taskset)
    }

    /// Pins the calling thread to the client's or the server's CPU, for benchmarks that run both in
    /// one process. Threads that it spawns inherit the affinity.
    ///
    /// # Errors
    ///
    /// As [`Placement::enter`].
    pub fn enter_thread(self, is_server: bool) -> io::Result<()> {
        if self == Placement::Free {
            return Ok(());
        }
        let own = std::fs::read_link("/proc/thread-self")?;
        let thread = own.file_name().unwrap_or_default();
        let processor = usize::from(is_server && self == Placement::Two);
        let mut taskset = Command::new("taskset");
        taskset
            .args(["-c", "-p", &processor.to_string()])
            .arg(thread);
        run_taskset(taskset)
    }

    /// Returns a command that starts `program` as the server. It inherits the client's affinity
    /// unless the placement is `Two`.
    pub fn server(self, program: &Path) -> Command {
        if self != Placement::Two {
            return Command::new(program);
        }
        let mut command = Command::new("taskset");
        command.args(["-c", "1"]).arg(program);
        command
    }
}

fn run_taskset(mut taskset: Command) -> io::Result<()> {
    match taskset.stdout(Stdio::null()).status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(io::Error::other(format!("taskset: {status}"))),
        Err(error) => Err(io::Error::other(format!("taskset: {error}"))),
    }
}
