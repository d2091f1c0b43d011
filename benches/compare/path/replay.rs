//! Compares aqueduct with kernel BBR on a list of paths, which may replay recordings of real links.

mod summary;

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::{fs, io};

use aqueduct_benchkit::records::Output;
use linkem::list::{self, Entry};

use crate::latency::Reply;
use crate::measurement::{Metrics, OVERRUNS, measure};
use crate::path;
use crate::plan::{Work, stack};
use crate::run::in_parallel;
use crate::stack::Stack;
use summary::Rounds;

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
    #[command(flatten)]
    output: Output,
}

/// One transport on one path from one starting point.
struct Measurement<'a> {
    entry: &'a Entry,
    start: u32,
    round: u64,
    stack: &'a Stack,
    metrics: OnceLock<Metrics>,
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
            for (round, &start) in (1..).zip(&self.starts) {
                all.extend(stacks.iter().map(|stack| Measurement {
                    entry,
                    start,
                    round,
                    stack,
                    metrics: OnceLock::new(),
                }));
            }
        }
        let columns = if self.messages {
            &summary::MESSAGES
        } else {
            &summary::BULK
        };
        let mut records = self.output.create()?;
        let certificate = tempfile::tempdir()?;
        aqueduct_transports::settings::make_certificate(certificate.path())?;
        eprintln!("{} measurements to make", all.len());
        in_parallel(&all, self.jobs.get(), |one| {
            let text = match self.measure(one, certificate.path()) {
                Ok(metrics) => format!("{:.2?}", one.metrics.get_or_init(|| metrics)),
                Err(error) => format!("FAILED: {error}"),
            };
            eprintln!(
                "{} on {} from {} s: {text}",
                one.stack, one.entry.name, one.start
            );
            Ok(())
        })?;
        let mut figures = Vec::new();
        for one in &all {
            if let Some(metrics) = one.metrics.get() {
                figures.push(columns.map(|(metric, _)| metrics[metric]));
                let subject = one.stack.to_string();
                records.add(&one.entry.name, &subject, one.round, metrics.clone())?;
            }
        }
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

    fn measure(&self, one: &Measurement<'_>, certificate: &Path) -> io::Result<Metrics> {
        let options = one.entry.options_from(one.start);
        let metrics = measure(&self.work(one.stack.clone()), &options, certificate)?;
        if metrics[OVERRUNS] > 0.0 {
            return Err(io::Error::other("the emulator fell behind; lower --jobs"));
        }
        Ok(metrics)
    }

    fn work(&self, stack: Stack) -> Work {
        match self.messages {
            true => Work::Latency {
                stack,
                reply: Reply::Echo,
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
