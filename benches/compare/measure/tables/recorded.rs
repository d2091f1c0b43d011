//! The recorded links that `benches/compare/path` replays.

use std::fs;

use aqueduct_benchkit::statistics::row;

use crate::Outcome;
use crate::better::Better::{Higher, Lower};
use crate::plot::{self, Panel, Ratios};
use crate::results::Results;
use crate::run::Run;
use crate::table::{Part, Table};

pub(super) const TABLE: Table = Table {
    name: "recorded",
    help: "Recorded links",
    programs: &["path", "linkem"],
    measure: replay,
    render: recorded,
};

/// The list of paths expects the recordings in this directory beside it.
const DIRECTORY: &str = "recordings";
/// Added to both delays of a ratio, so that delays too short to notice do not dominate a mean.
const DELAY_OFFSET_MS: f64 = 10.0;
/// Added loss slows CUBIC so much that one mean would hide its lead on the other paths.
const GROUPS: [&str; 2] = ["As recorded", "With added loss"];

/// Each path's label, and linkem's options for it. `@` stands for the directory.
#[rustfmt::skip]
const PATHS: &[(&str, &str)] = &[
    ("AT&T LTE, driving; 40 ms, 750 kB", "--down-capacity @/ATT-LTE-driving-2016.down --up-capacity @/ATT-LTE-driving-2016.up --delay 20ms --queue 750kb"),
    ("AT&T LTE uplink; 40 ms, 150 kB", "--down-capacity @/ATT-LTE-driving-2016.up --up-capacity @/ATT-LTE-driving-2016.down --delay 20ms --queue 150kb"),
    ("T-Mobile LTE; 40 ms, 750 kB", "--down-capacity @/TMobile-LTE-short.down --up-capacity @/TMobile-LTE-short.up --delay 20ms --queue 750kb"),
    ("Verizon LTE; 40 ms, 150 kB", "--down-capacity @/Verizon-LTE-short.down --up-capacity @/Verizon-LTE-short.up --delay 20ms --queue 150kb"),
    ("Verizon LTE with 1% loss; 80 ms, 750 kB", "--down-capacity @/Verizon-LTE-short.down --up-capacity @/Verizon-LTE-short.up --delay 40ms --queue 750kb --loss 1%"),
    ("T-Mobile UMTS, driving; 80 ms, 300 kB", "--down-capacity @/TMobile-UMTS-driving.down --up-capacity @/TMobile-UMTS-driving.up --delay 40ms --queue 300kb"),
    ("Verizon EV-DO, driving; 80 ms, 150 kB", "--down-capacity @/Verizon-EVDO-driving.down --up-capacity @/Verizon-EVDO-driving.up --delay 40ms --queue 150kb"),
    ("Starlink with 0.5% loss; recorded RTT, 750 kB", "--capacity @/starlink.capacity --delays @/starlink.delays --queue 750kb --down-loss 0.5%"),
];

/// Replays the paths under their numbers, with one starting point per round.
fn replay(run: &Run<'_>) -> Outcome<()> {
    let scratch = tempfile::tempdir()?;
    let list = scratch.path().join("paths.txt");
    let lines = PATHS
        .iter()
        .enumerate()
        .map(|(number, (_, options))| format!("{number} {options}\n"));
    fs::write(&list, String::from_iter(lines).replace('@', DIRECTORY))?;
    std::os::unix::fs::symlink(run.recordings, scratch.path().join(DIRECTORY))?;
    let mut command = run.programs.command("path")?;
    command.env("LINKEM", run.programs.path("linkem")?);
    command.arg("replay").arg(list);
    run.record(command.args(["--starts=0,40,80", "--jobs=9", "--also=tcp:cubic"]))
}

fn recorded(results: &Results) -> Outcome<Vec<Part>> {
    let (mut rows, mut groups) = (Vec::new(), [Vec::new(), Vec::new()]);
    for (number, &(label, options)) in PATHS.iter().enumerate() {
        let ratios = |stack| ratios(results, &number.to_string(), stack);
        let both = [ratios("aqueduct:default")?, ratios("tcp:cubic")?];
        rows.push(row(label, cells(both)));
        groups[usize::from(options.contains("loss"))].push(both);
    }
    let mut panels = Vec::new();
    for (heading, paths) in GROUPS.into_iter().zip(groups) {
        let mean = [0, 1].map(|stack| Ratios {
            goodput: geometric_mean(paths.iter().map(|it| it[stack].goodput)),
            delay: geometric_mean(paths.iter().map(|it| it[stack].delay)),
        });
        rows.push(row(format!("*{heading}, mean*"), cells(mean)));
        panels.push(Panel {
            heading,
            paths,
            mean,
        });
    }
    let head = [
        "Recording; RTT and queue",
        "Goodput",
        "p95 queuing delay",
        "CUBIC's goodput",
        "CUBIC's delay",
    ];
    let (name, svg) = (TABLE.name, plot::recorded(&panels)?);
    Ok(vec![Part::table(&head, &rows), Part::Plot { name, svg }])
}

fn ratios(results: &Results, path: &str, stack: &str) -> Outcome<Ratios> {
    let ratio = |metric, offset: f64| {
        let level = |stack| {
            let figure = results.figure(path, stack, metric)?;
            Outcome::Ok(geometric_mean(figure.0.values().map(|it| it + offset)))
        };
        let ratio = Some(level(stack)? / level("tcp:bbr")?).filter(|it| it.is_finite());
        Outcome::Ok(ratio.ok_or(format!("kernel BBR delivered nothing on path {path}"))?)
    };
    Ok(Ratios {
        goodput: ratio("Mbit/s", 0.0)?,
        delay: ratio("p95 queuing, ms", DELAY_OFFSET_MS)?,
    })
}

fn geometric_mean(values: impl ExactSizeIterator<Item = f64>) -> f64 {
    let count = values.len() as f64;
    values.product::<f64>().powf(1.0 / count)
}

fn cells([ours, cubic]: [Ratios; 2]) -> [String; 4] {
    let show = |ratio: f64| format!("{ratio:.2}");
    [
        Higher.mark(show(ours.goodput), ours.goodput),
        Lower.mark(show(ours.delay), ours.delay),
        show(cubic.goodput),
        show(cubic.delay),
    ]
}

#[cfg(test)]
mod tests {
    use aqueduct_benchkit::records::Records;

    use super::*;

    #[test]
    fn table_marks_a_loss_and_needs_every_path() -> Outcome<()> {
        let directory = tempfile::tempdir()?;
        let mut records = Records::resume(&directory.path().join("records.jsonl"))?;
        let render = || recorded(&Results::load(directory.path())?);
        for path in 0..PATHS.len() {
            assert!(render().is_err());
            let cubic = if path == 7 { 2.5 } else { 10.0 };
            for (stack, rate, delay) in [
                ("tcp:bbr", 10.0, 30.0),
                ("aqueduct:default", 9.0, 10.0),
                ("tcp:cubic", cubic, 110.0),
            ] {
                let metrics = [("Mbit/s", rate), ("p95 queuing, ms", delay)];
                (1..=3).try_for_each(|it| records.add(&path.to_string(), stack, it, metrics))?;
            }
        }
        let means = "| *As recorded, mean* | 0.90, worse | 0.50 | 1.00 | 3.00 |\n\
                     | *With added loss, mean* | 0.90, worse | 0.50 | 0.50 | 3.00 |\n";
        assert!(matches!(&render()?[0], Part::Table(table) if table.ends_with(means)));
        Ok(())
    }
}
