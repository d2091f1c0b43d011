//! Prints the scores of a congestion controller for each kind of path.

use std::error::Error;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Mutex;
use std::{fs, thread};

use aqueduct_judge::{Baseline, Change, Kind, Scenario, Score, Summary, linux_bbr};
use aqueduct_proto::congestion::Congestion;
use clap::{Parser, ValueEnum};

/// Score a congestion controller on randomly drawn paths in the simulator
#[derive(Parser)]
struct Arguments {
    /// The kinds of path [default: all]
    kinds: Vec<Kind>,
    /// The controller to score
    #[arg(long, default_value = "auto")]
    controller: Controller,
    /// The number of paths of each kind
    #[arg(long, default_value = "80")]
    paths: NonZeroU32,
    /// The first seed; tune on seeds below the default, and report on the default
    #[arg(long, default_value_t = 1_000_000)]
    seed: u32,
    /// The number of parallel streams in a bulk transfer [default: as drawn]
    #[arg(long)]
    streams: Option<NonZeroU32>,
    /// Print each path too
    #[arg(long)]
    each: bool,
    /// Write the scores of each path to this file
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// List the tenth of each kind's paths that has lost most since this file was saved
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Controller {
    Auto,
    Bbr,
    Cubic,
    NewReno,
    /// The model of Linux's BBR
    LinuxBbr,
}

fn main() -> ExitCode {
    if let Err(error) = judge(&Arguments::parse()) {
        eprintln!("error: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn judge(arguments: &Arguments) -> Result<(), Box<dyn Error>> {
    let kinds = match arguments.kinds.as_slice() {
        [] => Kind::value_variants(),
        kinds => kinds,
    };
    let text = arguments.baseline.as_ref().map(fs::read_to_string);
    let earlier: Option<Baseline> = text.transpose()?.map(|it| it.parse()).transpose()?;
    println!("Each measure has the mean, the value that nine paths in ten reach, and the worst.");
    println!(
        "| Kind | Goodput | Fairness | Neighbors | p95 queue, ms | Waste, % | ACKs, % | Time over floor | Failed connects |"
    );
    println!("|---|--:|--:|--:|--:|--:|--:|--:|--:|");
    let (mut all, mut worst) = (Baseline::default(), Vec::new());
    for kind in kinds {
        let (mut paths, mut scores) = (Baseline::default(), Vec::new());
        for (scenario, score) in score_all(*kind, arguments) {
            paths.insert(&scenario, &score);
            scores.push(score);
        }
        print_summary(*kind, &scores);
        if let Some(earlier) = &earlier {
            let changes = paths.worst_tenth(earlier);
            let changes = changes.map_err(|path| format!("the baseline lacks {path}"))?;
            worst.extend(changes.into_iter().map(|it| (*kind, it)));
        }
        all.merge(paths);
    }
    if earlier.is_some() {
        print_changes(&worst);
    }
    if let Some(file) = &arguments.save {
        fs::write(file, all.to_string())?;
    }
    Ok(())
}

fn print_summary(kind: Kind, scores: &[Score]) {
    let values = |measure: fn(&Score) -> f64| scores.iter().map(measure);
    let cells = [
        (3, Summary::of_gain(values(|it| it.goodput))),
        (2, Summary::of_gain(values(|it| it.fairness))),
        (2, Summary::of_gain(values(|it| it.neighbors))),
        (
            0,
            Summary::of_cost(values(|it| it.delay.as_secs_f64() * 1e3)),
        ),
        (1, Summary::of_cost(values(|it| it.waste * 100.0))),
        (1, Summary::of_cost(values(|it| it.acks * 100.0))),
    ];
    let show = |(digits, Summary { mean, tenth, worst }): (usize, _)| {
        format!("{mean:.digits$}, {tenth:.digits$}, {worst:.digits$}")
    };
    let times: Option<Vec<_>> = scores.iter().map(|it| it.time).collect();
    let time = times.map(|it| show((2, Summary::of_cost(it.into_iter()))));
    let (cells, time) = (cells.map(show).join(" | "), time.unwrap_or_default());
    let failed: usize = scores.iter().map(|it| it.failed_connects).sum();
    println!("| {kind:?} | {cells} | {time} | {failed} |");
}

fn print_changes(changes: &[(Kind, Change)]) {
    println!("\nThese paths have lost most since the baseline. More of each measure is better.");
    println!("| Kind | Measure | Before | After | Path |");
    println!("|---|---|--:|--:|---|");
    for (kind, it) in changes {
        println!(
            "| {kind:?} | {} | {:.3} | {:.3} | {} |",
            it.measure, it.before, it.after, it.path
        );
    }
}

/// Runs the paths of one kind on all cores.
fn score_all(kind: Kind, arguments: &Arguments) -> Vec<(Scenario, Score)> {
    let controller = match arguments.controller {
        Controller::Auto => Congestion::Auto,
        Controller::Bbr => Congestion::Bbr,
        Controller::Cubic => Congestion::Cubic,
        Controller::NewReno => Congestion::NewReno,
        Controller::LinuxBbr => linux_bbr(),
    };
    let first = u64::from(arguments.seed);
    let seeds = Mutex::new(first..first + u64::from(arguments.paths.get()));
    let next = || seeds.lock().expect("no panic under the lock").next();
    let score = |seed| {
        let scenario = match arguments.streams {
            Some(streams) => kind.draw(seed).with_streams(streams.get().into()),
            None => kind.draw(seed),
        };
        let score = scenario.run(&controller);
        if arguments.each {
            println!("{kind:?} {seed}: {score:.3?} on {}", scenario.label);
        }
        (scenario, score)
    };
    let work = || std::iter::from_fn(next).map(score).collect::<Vec<_>>();
    let cores = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        let workers: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        let results = workers.into_iter().map(|it| it.join());
        results.flat_map(|it| it.expect("a valid run")).collect()
    })
}
