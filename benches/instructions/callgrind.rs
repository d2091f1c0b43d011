//! Runs this program again under callgrind, and reads the totals of its profile.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::{env, fs};

use crate::Outcome;

/// The allocator makes a system call now and then, even where the measured code makes none.
const STRAY_SYSTEM_CALLS: f64 = 0.05;
/// A data cache of 64 KiB with lines of 64 bytes. It is too small for the state of 200 connections,
/// as a real second-level cache is for that of thousands.
const CACHE: [&str; 3] = ["--cache-sim=yes", "--D1=65536,16,64", "--LL=8388608,16,64"];

#[derive(Clone, Copy, Debug)]
pub(crate) struct Counts {
    /// The instructions in user space, of all threads.
    pub(crate) instructions: f64,
    /// Under valgrind, reading a clock is a system call too.
    pub(crate) system_calls: f64,
    /// The read and write misses of the data cache, if it was simulated.
    pub(crate) cache_lines: Option<f64>,
}

impl Counts {
    /// Returns whether any count is more than `factor` times that of `other`.
    pub(crate) fn exceed(self, other: Counts, factor: f64) -> bool {
        self.instructions > other.instructions * factor
            || self.system_calls > (other.system_calls * factor).max(STRAY_SYSTEM_CALLS)
            || self.cache_lines > other.cache_lines.map(|it| it * factor)
    }
}

/// A measured process. Dropping it kills the process.
pub(crate) struct Run {
    child: Child,
    profile: PathBuf,
    with_cache: bool,
}

impl Run {
    pub(crate) fn start(profile: PathBuf, with_cache: bool, arguments: &[&str]) -> Outcome<Run> {
        // A batch process does not preempt its client on the same CPU, so it always finds a whole
        // round of requests.
        let child = Command::new("chrt")
            .args(["--batch", "0", "valgrind", "--quiet"])
            .args(["--tool=callgrind", "--collect-systime=yes"])
            .args(CACHE.iter().filter(|_| with_cache))
            .arg(format!("--callgrind-out-file={}", profile.display()))
            .arg(env::current_exe()?)
            .args(arguments)
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|error| format!("cannot start chrt: {error}"))?;
        Ok(Run {
            child,
            profile,
            with_cache,
        })
    }

    /// Returns the first line that the process prints.
    pub(crate) fn read_line(&mut self) -> Outcome<String> {
        let output = self.child.stdout.take().ok_or("the line was read before")?;
        let line = BufReader::new(output).lines().next();
        Ok(line.ok_or("the measured process has ended")??)
    }

    /// Waits for the process to succeed, and returns its counts.
    pub(crate) fn finish(mut self) -> Outcome<Counts> {
        let status = self.child.wait()?;
        if !status.success() {
            return Err(format!("the measured process failed: {status}").into());
        }
        let profile = fs::read_to_string(&self.profile)?;
        let line = |prefix| profile.lines().find_map(|it| it.strip_prefix(prefix));
        let total = |event| -> Option<f64> {
            let mut events = line("events:")?.split_whitespace();
            let column = events.position(|it| it == event)?;
            line("totals:")?
                .split_whitespace()
                .nth(column)?
                .parse()
                .ok()
        };
        let misses = total("D1mr")
            .zip(total("D1mw"))
            .map(|(read, write)| read + write);
        let misses = misses.ok_or("the profile counts no cache misses");
        Ok(Counts {
            instructions: total("Ir").ok_or("the profile counts no instructions")?,
            system_calls: total("sysCount").ok_or("the profile counts no system calls")?,
            cache_lines: self.with_cache.then_some(misses).transpose()?,
        })
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        // This fails if the process has already ended.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}
