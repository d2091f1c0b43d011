//! Runs the measurements of a plan that have no stored result yet.

use std::io;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use clap::ValueEnum;

use crate::path::Link;
use crate::plan::{self, Task, Work};
use crate::results::{Result, Results};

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
    /// Every algorithm on every path
    Matrix,
    /// Flows that share a path
    Shares,
    /// Completion times of fixed-size transfers
    Sizes,
    /// Single flows under random loss
    Figures,
    /// Heavy or bursty loss
    Lossy,
    /// Echoes and Raft commits under loss
    Latency,
}

impl Plan {
    fn tasks(self, seconds: u64) -> Vec<Task> {
        match self {
            Plan::Matrix => plan::matrix(seconds),
            Plan::Shares => plan::shares(),
            Plan::Sizes => plan::sizes(),
            Plan::Figures => plan::figures(seconds),
            Plan::Lossy => plan::lossy(seconds),
            Plan::Latency => plan::latency(seconds),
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
            let tasks = self.plans.iter().flat_map(|plan| plan.tasks(self.seconds));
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
    let results = Mutex::new(results);
    measure_all(&very_light, VERY_LIGHT_PER_JOB * jobs.max(1), &results)?;
    measure_all(&light, jobs.max(1), &results)?;
    measure_all(&heavy, 1, &results)
}

fn measure_all(tasks: &[Task], jobs: usize, results: &Mutex<Results>) -> io::Result<()> {
    let next = AtomicUsize::new(0);
    thread::scope(|scope| {
        let workers: Vec<_> = (0..jobs.min(tasks.len()))
            .map(|_| {
                thread::sleep(STAGGER);
                scope.spawn(|| {
                    while let Some(task) = tasks.get(next.fetch_add(1, Ordering::Relaxed)) {
                        measure(task, results)?;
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

fn measure(task: &Task, results: &Mutex<Results>) -> io::Result<()> {
    let (arguments, limit) = arguments(&task.work);
    let serve: &[&str] = match task.work {
        Work::Latency { interval: None, .. } => &["--raft"],
        _ if task.name().contains("kcptun") => &["--kcptun"],
        _ => &[],
    };
    let is_real_time = !["lossy", "latency"].contains(&task.kind);
    let (answer, link) = match task.path.run(&arguments, serve, is_real_time, limit) {
        Ok(found) => found,
        // Continue with the other measurements. The next run retries this one.
        Err(error) => {
            println!("{} on {}: FAILED: {error}", task.name(), task.path);
            return Ok(());
        }
    };
    let mut result = Result {
        kind: task.kind.to_owned(),
        path: task.path,
        name: task.name(),
        flows: Vec::new(),
        times: Vec::new(),
        link,
    };
    match &task.work {
        Work::Flows { .. } => result.flows = serde_json::from_str(&answer)?,
        Work::Sized { .. } | Work::Latency { .. } => result.times = serde_json::from_str(&answer)?,
    }
    print_result(&result, &link);
    results
        .lock()
        .map_err(|_| io::Error::other("another measurement panicked"))?
        .add(result)
}

fn arguments(work: &Work) -> (Vec<String>, u64) {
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
        Work::Sized {
            stack,
            bytes,
            times,
        } => {
            let mut arguments = vec!["sized".to_owned(), stack.to_string()];
            arguments.extend(["--bytes".to_owned(), bytes.to_string()]);
            arguments.extend(["--times".to_owned(), times.to_string()]);
            (arguments, 1_200)
        }
        Work::Latency {
            stack,
            bytes,
            interval,
            times,
        } => {
            let mut arguments = vec!["latency".to_owned(), stack.to_string()];
            arguments.extend([format!("--bytes={bytes}"), format!("--times={times}")]);
            arguments.extend(interval.map(|it| format!("--interval={it}")));
            (arguments, 1_200)
        }
    }
}

fn print_result(result: &Result, link: &Link) {
    let goodput: Vec<_> = result
        .flows
        .iter()
        .map(|flow| format!("{:.2}", flow.goodput))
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
