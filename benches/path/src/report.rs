//! Writes the results as Markdown tables and plots.

use std::fmt::Write;
use std::fs;
use std::io;
use std::path::{Path as File, PathBuf};

use crate::path::Path;
use crate::plan::{PAIRS, START, cells};
use crate::plot;
use crate::results::{Result, Results, jain, percentile};

/// Writes `path.md` and the plots into `directory`.
pub(crate) fn write(results: PathBuf, directory: &File) -> io::Result<()> {
    let results = Results::open(results)?;
    fs::create_dir_all(directory)?;
    let mut text = String::new();
    matrix(&results, &mut text);
    single(&results, &mut text);
    goodputs(&results, &mut text);
    shares(&results, &mut text);
    sizes(&results, &mut text);
    latency(&results, &mut text);
    fs::write(directory.join("path.md"), text)?;
    for figure in [plot::GOODPUT, plot::DELAY, plot::RETRANSMITTED] {
        plot::draw(&figure, &results, directory)?;
    }
    Ok(())
}

/// Returns the 95th percentile of the RTT in ms, as the base RTT plus the queuing delay.
pub(crate) fn delay(result: &Result) -> f64 {
    result.path.rtt + result.link.queue_p95_us as f64 / 1e3
}

fn line(text: &mut String, row: std::fmt::Arguments<'_>) {
    // Writing to a string does not fail.
    let _ = writeln!(text, "{row}");
}

/// Writes the goodput, delay and retransmissions of each pair of stacks on each path.
fn matrix(results: &Results, text: &mut String) {
    line(
        text,
        format_args!(
            "| path | algorithm | goodput, Mbit/s: ours, kernel | ratio | after {START} s, share of the link: ours, kernel | p95 of the round trip, ms: ours, kernel | sent again, %: ours, kernel |\n|---|---|---|---|---|---|---|"
        ),
    );
    let mut ratios = Vec::new();
    for path in cells() {
        for (ours, kernel) in PAIRS {
            let runs = results.pairs(path, (ours, kernel));
            if runs.is_empty() {
                continue;
            }
            ratios.push((ours, percentile(&goodput_ratios(&runs), 50)));
            let algorithm = ours.trim_start_matches("aqueduct:");
            line(
                text,
                format_args!("| {path} | {algorithm} | {} |", cell(&runs)),
            );
        }
    }
    line(text, format_args!(""));
    for (ours, _) in PAIRS {
        let found: Vec<_> = ratios
            .iter()
            .filter(|(name, _)| *name == ours)
            .map(|(_, ratio)| *ratio)
            .collect();
        let below = found.iter().filter(|ratio| **ratio < 0.97).count();
        line(
            text,
            format_args!(
                "{ours}: {} paths, ratio of goodput median {:.2}, least {:.2}, below 0.97 on {below}.\n",
                found.len(),
                percentile(&found, 50),
                percentile(&found, 0),
            ),
        );
    }
}

/// Returns the ratio of aqueduct's goodput to kernel TCP's for each pair of runs. The two runs of a
/// pair use the same random seed for packet loss.
fn goodput_ratios(runs: &[[&Result; 2]]) -> Vec<f64> {
    let ratio = |[ours, kernel]: &[&Result; 2]| ours.flows[0].overall / kernel.flows[0].overall;
    runs.iter().map(ratio).collect()
}

/// Formats the median results of one path and algorithm as table columns.
fn cell(runs: &[[&Result; 2]]) -> String {
    let both = |digits: usize, figure: fn(&Result) -> f64| {
        let [ours, kernel] = [0, 1].map(|side| {
            let figures: Vec<_> = runs.iter().map(|run| figure(run[side])).collect();
            percentile(&figures, 50)
        });
        format!("{ours:.digits$}, {kernel:.digits$}")
    };
    let [least, median, most] = [0, 50, 100].map(|at| percentile(&goodput_ratios(runs), at));
    let ratio = match runs.len() {
        1 => format!("{median:.2}"),
        count => format!("{median:.2} ({count} runs, {least:.2} to {most:.2})"),
    };
    let columns = [
        both(2, |run| run.flows[0].overall),
        ratio,
        both(3, |run| run.flows[0].goodput / run.path.rate),
        both(0, delay),
        both(2, |run| run.flows[0].retransmitted * 100.0),
    ];
    columns.join(" | ")
}

/// Writes the table of single-flow results, which come from the `figures` and `lossy` plans.
fn single(results: &Results, text: &mut String) {
    let rows = results
        .all
        .iter()
        .filter(|one| ["figures", "lossy"].contains(&&*one.kind));
    line(
        text,
        format_args!(
            "| path | flow | Mbit/s after 3 s | round trip p50, p95, ms | sent again, % |\n|---|---|---:|---:|---:|"
        ),
    );
    for one in rows {
        let Some(flow) = one.flows.first() else {
            continue;
        };
        line(
            text,
            format_args!(
                "| {} | {} | {:.1} | {:.0}, {:.0} | {:.2} |",
                one.path,
                one.name,
                flow.goodput,
                one.path.rtt + one.link.queue_p50_us as f64 / 1e3,
                delay(one),
                flow.retransmitted * 100.0
            ),
        );
    }
    line(text, format_args!(""));
}

fn goodputs(results: &Results, text: &mut String) {
    text.push_str("| path | seed | flow | Mbit/s |\n|---|---:|---|---:|\n");
    for one in &results.all {
        if let Some(goodput) = one.goodput {
            let (path, seed, name) = (one.path, one.path.seed, &one.name);
            line(
                text,
                format_args!("| {path} | {seed} | {name} | {goodput:.2} |"),
            );
        }
    }
    text.push('\n');
}

fn shares(results: &Results, text: &mut String) {
    line(
        text,
        format_args!(
            "| path | flows | Mbit/s | share of the first, or Jain's index |\n|---|---|---|---:|"
        ),
    );
    let kinds = ["share", "competition", "jain"];
    for one in results.all.iter().filter(|one| kinds.contains(&&*one.kind)) {
        let goodput: Vec<_> = one.flows.iter().map(|flow| flow.goodput).collect();
        let figure = if one.kind == "jain" {
            jain(&goodput)
        } else {
            goodput[0] / goodput.iter().sum::<f64>()
        };
        let each: Vec<_> = goodput.iter().map(|rate| format!("{rate:.1}")).collect();
        line(
            text,
            format_args!(
                "| {} | {} | {} | {figure:.2} |",
                one.path,
                described(&one.name),
                each.join(" ")
            ),
        );
    }
    line(text, format_args!(""));
}

/// Formats a list of stacks, abbreviating ten identical ones as `10 x NAME`.
fn described(name: &str) -> String {
    let names: Vec<_> = name.split(' ').collect();
    if names.len() > 2 && names.iter().all(|one| *one == names[0]) {
        return format!("{} x {}", names.len(), names[0]);
    }
    names.join(" beside ")
}

fn sizes(results: &Results, text: &mut String) {
    line(
        text,
        format_args!("| path | stack, bytes | median, s | p95, s |\n|---|---|---:|---:|"),
    );
    for one in results.all.iter().filter(|one| one.kind == "sized") {
        line(
            text,
            format_args!(
                "| {} | {} | {:.3} | {:.3} |",
                one.path,
                one.name,
                percentile(&one.times, 50),
                percentile(&one.times, 95)
            ),
        );
    }
}

fn latency(results: &Results, text: &mut String) {
    text.push_str("\n| work | seed | median, ms | p99, ms | IP bytes sent per message |\n|---|---|---:|---:|---:|\n");
    for one in results
        .all
        .iter()
        .filter(|one| ["latency", "messages"].contains(&&*one.kind))
    {
        let [median, p99] = [50, 99].map(|at| percentile(&one.times, at) * 1e3);
        let bytes = one.link.in_bytes as f64 / one.times.len() as f64;
        line(
            text,
            format_args!(
                "| {} | {} | {median:.0} | {p99:.0} | {bytes:.0} |",
                one.name, one.path.seed
            ),
        );
    }
}

/// Returns the points to plot for `stack`: the index of each path in the `matrix` plan, and the
/// value of `figure` on that path. Paths without a result are skipped.
pub(crate) fn series(
    results: &Results,
    stack: &str,
    figure: impl Fn(&Result) -> Option<f64>,
) -> Vec<(usize, f64)> {
    cells()
        .iter()
        .enumerate()
        .filter_map(|(index, path): (usize, &Path)| {
            let one = results.find("matrix", path, stack)?;
            Some((index, figure(one)?))
        })
        .collect()
}
