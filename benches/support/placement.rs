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
    /// Returns the CPU of the server or of the client, or `None` if the scheduler chooses.
    pub fn processor(self, is_server: bool) -> Option<&'static str> {
        match self {
            Placement::Free => None,
            Placement::Two if is_server => Some("1"),
            Placement::One | Placement::Two => Some("0"),
        }
    }

    /// Pins this process to the client's CPU. Call it before starting any thread.
    ///
    /// # Errors
    ///
    /// Fails if `taskset` is missing or fails.
    pub fn enter(self) -> io::Result<()> {
        let Some(processor) = self.processor(false) else {
            return Ok(());
        };
        let own = std::process::id().to_string();
        let mut taskset = Command::new("taskset");
        taskset.args(["-a", "-c", "-p", processor, &own]);
        run_taskset(taskset)
    }

    /// Returns a command that starts `program` on the server's CPU.
    pub fn server(self, program: &Path) -> Command {
        let Some(processor) = self.processor(true) else {
            return Command::new(program);
        };
        let mut command = Command::new("taskset");
        command.args(["-c", processor]).arg(program);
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
