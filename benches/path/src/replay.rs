//! Compares aqueduct with kernel BBR on a list of paths, which may replay recordings of real links.

mod summary;

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::{fs, io};

use crate::path::{self, Ends};
use crate::plan::{Work, stack};
use crate::results::percentile;
use crate::run::{client_arguments, goodput, in_parallel, server_arguments};
use crate::stack::Stack;
use linkem::list::{self, Entry};
use summary::{Figures, Rounds};

const MESSAGE_BYTES: u64 = 200;
const MESSAGE_INTERVAL_MS: u64 = 20;

#[derive(clap::Args)]
pub(crate) struct Replay {
    /// File with one path per line: a name, then linkem's options. Data travels "down", and
    /// recordings are named relative to this file
    list: PathBuf,
    /// Run only the paths with these names, separated by commas
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Starting points in the recordings, in seconds, separated by commas
    #[arg(long, value_delimiter = ',', default_value = "0")]
    starts: Vec<u32>,
    /// Duration of each measurement in seconds
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=1_000))]
    seconds: u64,
    /// Number of measurements to run at once, each on its own link
    #[arg(long, default_value = "1")]
    jobs: NonZeroUsize,
    /// Further transports to compare with kernel BBR, such as tcp:cubic
    #[arg(long, value_delimiter = ',')]
    also: Vec<Stack>,
    /// Echo 200 bytes every 20 ms, instead of sending as much as possible
    #[arg(long)]
    messages: bool,
}

/// One transport on one path from one starting point.
struct Measurement<'a> {
    entry: &'a Entry,
    start: u32,
    stack: &'a Stack,
    figures: OnceLock<Figures>,
}

impl Replay {
    /// Prints each result to stderr. If all measurements succeed, prints the summary to stdout.
    pub(crate) fn run(&self) -> io::Result<()> {
        let entries = self
            .entries()
            .map_err(|error| io::Error::other(format!("{}: {error}", self.list.display())))?;
        let stacks = [
            &[stack("tcp:bbr"), stack("aqueduct:default")][..],
            &self.also[..],
        ]
        .concat();
        let mut all = Vec::new();
        for entry in &entries {
            for &start in &self.starts {
                all.extend(stacks.iter().map(|stack| Measurement {
                    entry,
                    start,
                    stack,
                    figures: OnceLock::new(),
                }));
            }
        }
        let columns = if self.messages {
            &summary::MESSAGES
        } else {
            &summary::BULK
        };
        let certificate = tempfile::tempdir()?;
        aqueduct_bench_tls::make_certificate(certificate.path())?;
        eprintln!("{} measurements to make", all.len());
        in_parallel(&all, self.jobs.get(), |one| {
            let text = match self.measure(one, certificate.path()) {
                Ok((figures, late)) => {
                    let text = summary::line(columns, one.figures.get_or_init(|| figures));
                    format!("{text}; late p99 {late} us")
                }
                Err(error) => format!("FAILED: {error}"),
            };
            eprintln!(
                "{} on {} from {} s: {text}",
                one.stack, one.entry.name, one.start
            );
            Ok(())
        })?;
        let figures: Vec<_> = all
            .iter()
            .filter_map(|one| one.figures.get().copied())
            .collect();
        if figures.len() < all.len() {
            let count = all.len() - figures.len();
            return Err(io::Error::other(format!("{count} measurements failed")));
        }
        let rounds: Vec<_> = figures.chunks(stacks.len()).collect();
        let names = entries.iter().map(|entry| entry.name.as_str());
        let paths: Vec<(_, Rounds<'_>)> = names.zip(rounds.chunks(self.starts.len())).collect();
        summary::print(columns, &stacks, &paths);
        Ok(())
    }

    /// Returns the selected paths, once the emulator has accepted each of them.
    fn entries(&self) -> io::Result<Vec<Entry>> {
        let text = fs::read_to_string(&self.list)?;
        let directory = self.list.parent().unwrap_or(Path::new(""));
        let entries = list::parse(&text, directory, &self.only).map_err(io::Error::other)?;
        for entry in &entries {
            path::check(&entry.options)
                .map_err(|error| io::Error::other(format!("{}: {error}", entry.name)))?;
        }
        Ok(entries)
    }

    /// Returns the figures, and the p99 of the emulator's lateness in microseconds.
    fn measure(&self, one: &Measurement<'_>, certificate: &Path) -> io::Result<(Figures, u64)> {
        let work = self.work(one.stack.clone());
        let (client, limit) = client_arguments(&work);
        let ends = Ends {
            server: server_arguments(&work),
            client,
            certificate,
            limit,
        };
        let (lines, link) = ends.run(&one.entry.options_from(one.start))?;
        if link.overruns > 0 {
            return Err(io::Error::other("the emulator fell behind; lower --jobs"));
        }
        let [amount, median, tail] = if self.messages {
            let late = || io::Error::other(format!("no result within {limit} s"));
            let times: Vec<f64> = serde_json::from_str(lines.first().ok_or_else(late)?)?;
            let bytes = link.in_bytes as f64 / times.len() as f64;
            [
                bytes,
                percentile(&times, 50) * 1e3,
                percentile(&times, 99) * 1e3,
            ]
        } else {
            let rate = goodput(&lines, 0, self.seconds)?;
            [
                rate,
                link.queue_p50_us as f64 / 1e3,
                link.queue_p95_us as f64 / 1e3,
            ]
        };
        Ok((
            [amount, median, tail, link.drop_queue as f64],
            link.late_p99_us,
        ))
    }

    fn work(&self, stack: Stack) -> Work {
        match self.messages {
            true => Work::Latency {
                stack,
                bytes: MESSAGE_BYTES,
                interval: MESSAGE_INTERVAL_MS,
                times: self.seconds * 1_000 / MESSAGE_INTERVAL_MS,
            },
            false => Work::Goodput {
                stack,
                from: 0,
                until: self.seconds,
            },
        }
    }
}
