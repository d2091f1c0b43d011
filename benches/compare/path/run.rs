//! Runs the measurements of a plan that have no stored result yet.

use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::{io, thread};

use aqueduct_benchkit::records::Records;
use clap::ValueEnum;

use crate::measurement::measure;
use crate::plan::Task;
use crate::published;

/// Measurements up to this rate in Mbit/s leave the CPUs mostly idle, so several can run at once.
const LIGHT: f64 = 100.0;
/// Measurements up to this rate in Mbit/s need so little CPU time that [`VERY_LIGHT_PER_JOB`] of
/// them run at once for each job that `--jobs` allows.
const VERY_LIGHT: f64 = 15.0;
const VERY_LIGHT_PER_JOB: usize = 4;
/// The delay between starting concurrent measurements, because each is busiest in slow start.
const STAGGER: Duration = Duration::from_millis(1_700);

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Plan {
    /// Encrypted transports under increasing random loss
    Loss,
    /// Whole encrypted transfers on long paths, with and without loss
    Transfers,
    /// Echoes on encrypted transports under loss
    Messages,
    /// Goodput and latency when only the data is lost; messages run for twice the duration
    DataLoss,
    /// An upload that passes five seconds of heavy loss; it always runs for 23 s
    Fade,
    /// Jitter, short queues, heavy loss and fast paths
    Difficult,
    /// One flow beside kernel CUBIC
    Competition,
    /// One random path per seed: 64 kbit/s to 300 Mbit/s, 2 to 600 ms, jitter up to the RTT, up to
    /// 25% loss in bursts of up to 15, and 0.1 to 10 BDP
    Drawn,
}

impl Plan {
    fn tasks(self, seed: u64, seconds: u64) -> Vec<Task> {
        match self {
            Plan::Loss => published::loss(seconds),
            Plan::Transfers => published::transfers(seconds),
            Plan::Messages => published::messages(seconds),
            Plan::DataLoss => published::data_loss(seconds),
            Plan::Fade => published::fade(),
            Plan::Difficult => published::difficult(seconds),
            Plan::Competition => published::competition(seconds),
            Plan::Drawn => published::drawn(seed, seconds),
        }
    }
}

/// The selection of measurements to run.
pub(crate) struct Wanted {
    pub(crate) plans: Vec<Plan>,
    /// The duration of single-flow measurements in seconds.
    pub(crate) seconds: u64,
    /// The number of repetitions of each measurement, each with a different seed.
    pub(crate) seeds: u64,
    /// Strings that a measurement's name or path must all contain.
    pub(crate) only: Vec<String>,
    /// Strings that a measurement's name and path must not contain.
    pub(crate) except: Vec<String>,
}

impl Wanted {
    /// Returns the tasks ordered by seed, so that all measurements run once before any is repeated.
    /// If the benchmark is interrupted, they all have about the same number of repetitions.
    fn tasks(&self) -> Vec<Task> {
        let planned = (1..=self.seeds).flat_map(|seed| {
            let tasks = self
                .plans
                .iter()
                .flat_map(move |plan| plan.tasks(seed, self.seconds));
            tasks.map(move |task| task.with_seed(seed))
        });
        planned.filter(|task| self.includes(task)).collect()
    }

    fn includes(&self, task: &Task) -> bool {
        let text = format!("{} on {}", task.subject(), task.case());
        let has = |part: &String| text.contains(part.as_str());
        self.only.iter().all(has) && !self.except.iter().any(has)
    }
}

pub(crate) fn run(wanted: &Wanted, out: &Path, jobs: usize) -> io::Result<()> {
    let records = Records::resume(out)?;
    let tasks: Vec<_> = wanted
        .tasks()
        .into_iter()
        .filter(|task| !records.has(&task.case(), &task.subject(), task.path.seed))
        .collect();
    println!("{} measurements to make", tasks.len());
    let (light, heavy): (Vec<_>, Vec<_>) = tasks.into_iter().partition(|it| it.load() <= LIGHT);
    let (very_light, light): (Vec<_>, Vec<_>) =
        light.into_iter().partition(|it| it.load() <= VERY_LIGHT);
    let (records, certificate) = (Mutex::new(records), tempfile::tempdir()?);
    aqueduct_transports::settings::make_certificate(certificate.path())?;
    let failures = AtomicUsize::new(0);
    let work = |task: &Task| match measure(&task.work, &task.path.options(), certificate.path()) {
        Ok(metrics) => {
            let (case, subject) = (task.case(), task.subject());
            println!("{subject} on {case}: {metrics:.2?}");
            let poisoned = |_| io::Error::other("another measurement panicked");
            let mut records = records.lock().map_err(poisoned)?;
            records.add(&case, &subject, task.path.seed, metrics)
        }
        Err(error) => {
            println!("{} on {}: FAILED: {error}", task.subject(), task.case());
            failures.fetch_add(1, Ordering::Relaxed);
            Ok(())
        }
    };
    in_parallel(&very_light, VERY_LIGHT_PER_JOB * jobs.max(1), work)?;
    in_parallel(&light, jobs.max(1), work)?;
    in_parallel(&heavy, 1, work)?;
    match failures.into_inner() {
        0 => Ok(()),
        count => Err(io::Error::other(format!(
            "{count} measurements failed; the same command retries them"
        ))),
    }
}

pub(crate) fn in_parallel<T: Sync>(
    tasks: &[T],
    jobs: usize,
    work: impl Fn(&T) -> io::Result<()> + Sync,
) -> io::Result<()> {
    let next = AtomicUsize::new(0);
    thread::scope(|scope| {
        let workers: Vec<_> = (0..jobs.min(tasks.len()))
            .map(|_| {
                thread::sleep(STAGGER);
                scope.spawn(|| {
                    while let Some(task) = tasks.get(next.fetch_add(1, Ordering::Relaxed)) {
                        work(task)?;
                    }
                    Ok(())
                })
            })
            .collect();
        workers
            .into_iter()
            .try_for_each(|worker| worker.join().map_err(|_| io::Error::other("panicked"))?)
    })
}
