//! Which processor each of the two processes runs on.
//!
//! It decides what a round trip means: on one processor a message costs a change of context, on two
//! it wakes a processor that sleeps, which takes ten times as long on many virtual machines. The
//! system's scheduler changes its mind about that between two runs; a fixed place does not.

use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

/// Where the processes run.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, clap::ValueEnum)]
pub enum Placement {
    /// Wherever the system puts them.
    #[default]
    Free,
    /// Both on the first processor.
    One,
    /// The client on the first, the server on the second.
    Two,
}

impl Placement {
    /// Puts this process, the client, in its place. To be called before any thread starts.
    ///
    /// # Errors
    ///
    /// That `taskset` is missing, or did not obey.
    pub fn enter(self) -> io::Result<()> {
        if self == Placement::Free {
            return Ok(());
        }
        let own = std::process::id().to_string();
        let mut taskset = Command::new("taskset");
        taskset.args(["-a", "-c", "-p", "0", &own]);
        obeyed(taskset)
    }

    /// Puts the calling thread in the client's place or in the server's: for both ends in one process. What it starts follows it.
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
        obeyed(taskset)
    }

    /// The command that starts `program` as the server; it inherits the place of the client.
    pub fn server(self, program: &Path) -> Command {
        if self != Placement::Two {
            return Command::new(program);
        }
        let mut command = Command::new("taskset");
        command.args(["-c", "1"]).arg(program);
        command
    }
}

fn obeyed(mut taskset: Command) -> io::Result<()> {
    match taskset.stdout(Stdio::null()).status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(io::Error::other(format!("taskset: {status}"))),
        Err(error) => Err(io::Error::other(format!("taskset: {error}"))),
    }
}
