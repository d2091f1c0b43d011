//! Prints the scores of a congestion controller for each kind of path.

use std::num::NonZeroU32;
use std::sync::Mutex;
use std::thread;

use aqueduct_judge::{Kind, Score, Summary};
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
}

#[derive(Clone, Copy, ValueEnum)]
enum Controller {
    Auto,
    Bbr,
    Cubic,
    NewReno,
}

fn main() {
    let arguments = Arguments::parse();
    let kinds = match arguments.kinds.as_slice() {
        [] => Kind::value_variants(),
        kinds => kinds,
    };
    println!("Each measure has the mean, the value that nine paths in ten reach, and the worst.");
    println!(
        "| Kind | Goodput | Fairness | Neighbors | p95 queue, ms | Waste, % | ACKs, % | Time over floor | Failed connects |"
    );
    println!("|---|--:|--:|--:|--:|--:|--:|--:|--:|");
    for kind in kinds {
        let scores = score_all(*kind, &arguments);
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
}

/// Runs the paths of one kind on all cores.
fn score_all(kind: Kind, arguments: &Arguments) -> Vec<Score> {
    let controller = match arguments.controller {
        Controller::Auto => Congestion::Auto,
        Controller::Bbr => Congestion::Bbr,
        Controller::Cubic => Congestion::Cubic,
        Controller::NewReno => Congestion::NewReno,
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
        score
    };
    let work = || std::iter::from_fn(next).map(score).collect::<Vec<_>>();
    let cores = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        let workers: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        let results = workers.into_iter().map(|it| it.join());
        results.flat_map(|it| it.expect("a valid run")).collect()
    })
}
