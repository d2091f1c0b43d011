//! Shows the progress of a transfer, and reports completed files.

use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use indicatif::{MultiProgress, ProgressBar};

use super::digest::Digest;
use super::progress::Ticker;
use crate::logging;
pub use crate::logging::escaped;
use crate::transport::Repairs;
use crate::units;

/// A transfer of up to this size gets no progress bar and no rate, because it ends too soon.
const BAR_BYTES_MIN: u64 = 256 << 10;

/// The terminal, shared by all transfers of the process.
#[derive(Clone, Default)]
pub struct Terminal {
    bars: MultiProgress,
    ticker: Ticker,
    quiet: bool,
}

impl Terminal {
    /// Creates a terminal that prints only errors, for use when the other side reports progress.
    pub fn quiet() -> Terminal {
        Terminal {
            quiet: true,
            ..Terminal::default()
        }
    }

    /// Creates a progress bar for `size` bytes, of which `done` are already transferred.
    pub fn bar(&self, name: &str, size: u64, done: u64) -> ProgressBar {
        if self.quiet || size <= BAR_BYTES_MIN {
            return ProgressBar::hidden();
        }
        let bar = self.bars.add(ProgressBar::new(size).with_position(done));
        // Reset the speed estimate, so that it excludes the bytes that a resumed transfer skips.
        bar.reset_eta();
        if !bar.is_hidden() {
            self.ticker.add(&bar);
        }
        bar.set_prefix(escaped(name));
        bar
    }

    /// Prints a line above the bars.
    pub fn line(&self, line: &str) {
        if !self.quiet {
            // A closed pipe must not interrupt the transfer.
            let _ = self
                .bars
                .suspend(|| writeln!(io::stdout(), "{}", escaped(line)));
        }
    }

    /// Prints a line that `sha256sum -c` accepts. On a terminal, the name is escaped as usual.
    pub fn list(&self, arrival: &Arrival) {
        if io::stdout().is_terminal() {
            return self.line(&format!("{}  {}", arrival.digest, arrival.name()));
        }
        let mut name = Vec::new();
        for byte in &arrival.path {
            match byte {
                b'\\' | b'\n' | b'\r' => name.extend(byte.escape_ascii()),
                _ => name.push(*byte),
            }
        }
        let mark = if name == arrival.path { "" } else { "\\" };
        // To `sha256sum`, the name `-` means standard input.
        let directory = if name == b"-" { "./" } else { "" };
        let start = format!("{mark}{}  {directory}", arrival.digest);
        let _ = io::stdout().write_all(&[start.as_bytes(), &name, b"\n"].concat());
    }

    /// Prints an error line to stderr, above the bars.
    pub fn problem(&self, line: &str) {
        let _ = self
            .bars
            .suspend(|| io::stderr().write_all(logging::line(escaped(line)).as_bytes()));
    }
}

/// A file that was transferred completely and verified.
#[derive(Clone, Debug)]
pub struct Arrival {
    /// The file's path at the receiver.
    pub path: Vec<u8>,
    /// The file's size in bytes.
    pub size: u64,
    /// The number of bytes transferred, which is less than `size` if the transfer was resumed.
    pub moved: u64,
    /// The digest that both sides computed.
    pub digest: Digest,
    /// The time from the offer until the digest was verified.
    pub elapsed: Duration,
}

impl Arrival {
    /// Returns the path, escaped for printing.
    pub fn name(&self) -> String {
        escaped(&self.path)
    }

    /// Formats the machine-readable `verified:` line.
    pub fn verified(&self, repairs: Option<Repairs>) -> String {
        let seconds = self.elapsed.as_secs_f64();
        let rate = units::rate(self.moved, self.elapsed);
        let line = format!(
            "verified: sha256 {} {} bytes in {seconds:.2} s ({rate})",
            self.digest, self.size
        );
        match repairs {
            Some(repairs) => format!("{line}, {} retransmitted", repairs.packets),
            None => line,
        }
    }

    /// Formats a summary for the user, such as `sent NAME to HOST: SIZE`, where `verb` is `sent`
    /// and `place` is `to HOST`.
    pub fn sentence(&self, verb: &str, place: &str) -> String {
        let size = units::size(self.size);
        let resumed = match self.size - self.moved {
            0 => String::new(),
            there => format!(", resumed after {}", units::size(there)),
        };
        format!("{verb} {} {place}: {size}{resumed}", self.name())
    }
}

/// The totals over all files of one transfer.
pub struct Total {
    pub files: u64,
    size: u64,
    moved: u64,
    watch: Stopwatch,
    /// The time until the last file was verified, which excludes the close of the connection.
    elapsed: Option<Duration>,
}

impl Total {
    pub fn start() -> Self {
        Total {
            files: 0,
            size: 0,
            moved: 0,
            watch: Stopwatch::start(),
            elapsed: None,
        }
    }

    pub fn add(&mut self, arrival: &Arrival) {
        self.files += 1;
        self.size += arrival.size;
        self.moved += arrival.moved;
        self.elapsed = Some(self.watch.elapsed());
    }
}

impl std::fmt::Display for Total {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let plural = if self.files == 1 { "" } else { "s" };
        let elapsed = self.elapsed.unwrap_or_else(|| self.watch.elapsed());
        write!(f, "{} file{plural}, {}", self.files, units::size(self.size))?;
        if self.moved < self.size {
            write!(
                f,
                " ({} already there)",
                units::size(self.size - self.moved)
            )?;
        }
        write!(f, " in {:.1} s", elapsed.as_secs_f64())?;
        if self.moved > BAR_BYTES_MIN {
            write!(f, ", {}", units::rate(self.moved, elapsed))?;
        }
        Ok(())
    }
}

/// Measures the duration of a transfer.
pub struct Stopwatch(Instant);

impl Stopwatch {
    #[allow(
        clippy::disallowed_methods,
        reason = "a program that reports its speed needs a clock"
    )]
    pub fn start() -> Stopwatch {
        Stopwatch(Instant::now())
    }

    /// Returns the time since the start.
    pub fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unprintable_text_is_escaped() {
        assert_eq!(escaped("größe \\ 'a' 🙂"), "größe \\ 'a' 🙂");
        assert_eq!(escaped(b"a\n\x1b[2J\xff"), r"a\n\u{1b}[2J\xff");
        assert_eq!(escaped("\u{9b}\u{202e}"), r"\u{9b}\u{202e}");
    }

    #[test]
    fn transfer_summary_shows_digest_size_time_and_rate() {
        let arrival = Arrival {
            path: "a".into(),
            size: 268_435_456,
            moved: 268_435_456,
            digest: Digest([0xab; 32]),
            elapsed: Duration::from_millis(610),
        };
        let expected = format!(
            "verified: sha256 {} 268435456 bytes in 0.61 s (419.6 MiB/s), 0 retransmitted",
            "ab".repeat(32)
        );
        assert_eq!(arrival.verified(Some(Repairs::default())), expected);
        assert_eq!(arrival.sentence("sent", "to b"), "sent a to b: 256.0 MiB");

        // The total's time ends with its last file.
        let mut total = Total::start();
        total.add(&arrival);
        let shown = total.to_string();
        total.watch.0 -= Duration::from_secs(5);
        assert_eq!(total.to_string(), shown);
    }
}
