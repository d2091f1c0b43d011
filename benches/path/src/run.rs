//! Runs the measurements of a plan that have no stored result yet.

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::{io, slice, thread};

use clap::ValueEnum;

use crate::path::Ends;
use crate::plan::{Task, Work};
use crate::published;
use crate::results::{Result, Results};
use crate::serve::Progress;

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
    /// Echoes on encrypted transports under loss
    Messages,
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
            Plan::Messages => published::messages(seconds),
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
        let text = format!("{} on {}", task.name(), task.path);
        let has = |part: &String| text.contains(part.as_str());
        self.only.iter().all(has) && !self.except.iter().any(has)
    }
}

pub(crate) fn run(wanted: &Wanted, out: PathBuf, jobs: usize) -> io::Result<()> {
    let results = Results::open(out)?;
    let tasks: Vec<_> = wanted
        .tasks()
        .into_iter()
        .filter(|task| results.find(task.kind, &task.path, &task.name()).is_none())
        .collect();
    println!("{} measurements to make", tasks.len());
    let (light, heavy): (Vec<_>, Vec<_>) = tasks.into_iter().partition(|it| it.load() <= LIGHT);
    let (very_light, light): (Vec<_>, Vec<_>) =
        light.into_iter().partition(|it| it.load() <= VERY_LIGHT);
    let (results, certificate) = (Mutex::new(results), tempfile::tempdir()?);
    aqueduct_bench_tls::make_certificate(certificate.path())?;
    let failures = AtomicUsize::new(0);
    let work = |task: &Task| match measure(task, certificate.path()) {
        Ok(result) => {
            print_result(&result);
            let poisoned = |_| io::Error::other("another measurement panicked");
            results.lock().map_err(poisoned)?.add(result)
        }
        Err(error) => {
            println!("{} on {}: FAILED: {error}", task.name(), task.path);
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

fn measure(task: &Task, certificate: &Path) -> io::Result<Result> {
    let (client, limit) = client_arguments(&task.work);
    let ends = Ends {
        server: server_arguments(&task.work),
        client,
        certificate,
        limit,
    };
    let (lines, link) = ends.run(&task.path.options())?;
    let mut result = Result {
        kind: task.kind.to_owned(),
        path: task.path,
        name: task.name(),
        flows: Vec::new(),
        goodput: None,
        times: Vec::new(),
        link,
    };
    let late = || io::Error::other(format!("no result within {limit} s"));
    let first = lines.first().ok_or_else(late)?;
    match task.work {
        Work::Flows { .. } => result.flows = serde_json::from_str(first)?,
        Work::Goodput { from, until, .. } => result.goodput = Some(goodput(&lines, from, until)?),
        Work::Latency { .. } => result.times = serde_json::from_str(first)?,
    }
    Ok(result)
}

/// Returns the goodput in Mbit/s between two seconds, from the server's lines of [`Progress`].
pub(crate) fn goodput(lines: &[String], from: u64, until: u64) -> io::Result<f64> {
    let received = |second| {
        let mut all = lines
            .iter()
            .flat_map(|line| serde_json::from_str::<Progress>(line));
        match all.find(|progress| progress.second == second) {
            Some(progress) if !progress.altered => Ok(progress.received),
            Some(_) => Err(io::Error::other("the content arrived altered")),
            None if second == 0 => Ok(0),
            None => Err(io::Error::other(format!("no count for second {second}"))),
        }
    };
    Ok((received(until)? - received(from)?) as f64 * 8e-6 / (until - from) as f64)
}

pub(crate) fn server_arguments(work: &Work) -> Vec<String> {
    let (stacks, mut arguments) = match work {
        Work::Flows { stacks, .. } => (&stacks[..], Vec::new()),
        Work::Goodput { stack, .. } => (slice::from_ref(stack), vec!["--progress".to_owned()]),
        Work::Latency { stack, .. } => (slice::from_ref(stack), Vec::new()),
    };
    if let [stack] = stacks {
        arguments.push(format!("--stack={stack}"));
    }
    arguments
}

/// Returns the client's arguments, and its time limit in seconds.
pub(crate) fn client_arguments(work: &Work) -> (Vec<String>, u64) {
    match work {
        Work::Flows {
            stacks,
            apart,
            skip,
            until,
        } => {
            let mut arguments = vec!["flows".to_owned()];
            arguments.extend(stacks.iter().map(ToString::to_string));
            arguments.extend(["--apart".to_owned(), apart.to_string()]);
            arguments.extend(["--skip".to_owned(), skip.to_string()]);
            arguments.extend(["--until".to_owned(), until.to_string()]);
            (arguments, until + 60)
        }
        // The time limit ends this flow.
        Work::Goodput { stack, until, .. } => {
            let duration = format!("--until={}", until + 10);
            (
                vec!["flows".to_owned(), stack.to_string(), duration],
                until + 1,
            )
        }
        Work::Latency {
            stack,
            bytes,
            interval,
            times,
        } => {
            let mut arguments = vec!["latency".to_owned(), stack.to_string()];
            arguments.extend([format!("--bytes={bytes}"), format!("--times={times}")]);
            arguments.push(format!("--interval={interval}"));
            (arguments, 1_200)
        }
    }
}

fn print_result(result: &Result) {
    let link = &result.link;
    let goodput: Vec<_> = result
        .flows
        .iter()
        .map(|flow| flow.goodput)
        .chain(result.goodput)
        .map(|goodput| format!("{goodput:.2}"))
        .collect();
    let times: Vec<_> = result
        .times
        .iter()
        .take(20)
        .map(|time| format!("{time:.3}"))
        .collect();
    println!(
        "{} on {}: {} Mbit/s {} queue p50 {} us p95 {} us, dropped {} + {}, late p99 {} us{}",
        result.name,
        result.path,
        goodput.join(" "),
        times.join(" "),
        link.queue_p50_us,
        link.queue_p95_us,
        link.drop_queue,
        link.drop_loss,
        link.late_p99_us,
        if link.overruns > 0 { ", OVERRUN" } else { "" }
    );
}
