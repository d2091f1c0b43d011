//! An upload before, during and after a fade, from `benches/compare/path`.

use std::ops::Range;

use aqueduct_benchkit::figure::Figure;
use aqueduct_benchkit::statistics::row;

use super::lossy::STACKS;
use crate::Outcome;
use crate::better::Better::Higher;
use crate::plot;
use crate::results::Results;
use crate::table::{Part, Table};

pub(super) const TABLE: Table = Table {
    name: "fade",
    help: "A fade",
    programs: &["path", "linkem"],
    measure: |run| run.plan_of(SEEDS, &["fade"]),
    render: fade,
};

/// The outcome of a fade varies widely, so it has more seeds than the other paths.
const SEEDS: u64 = 8;
const CASE: &str = "5 Mbit/s, 90 ms, 1 BDP, 3% loss to the server, 60% fade from 8 to 13 s";
const OVERFLOW: &str = "Overflow, %";
/// The periods of the table, in seconds.
const BEFORE: Range<usize> = 5..8;
const DURING: Range<usize> = 8..13;
const AFTER: Range<usize> = 13..23;

fn fade(results: &Results) -> Outcome<Vec<Part>> {
    let [ours, tcp, quinn, ..] = STACKS;
    let [a, b, c] = [ours, tcp, quinn].map(|(stack, _)| timeline(results, stack));
    let timelines = [a?, b?, c?];
    let ranked = |label, figure: fn(&[Figure]) -> Figure| {
        let figures = timelines.each_ref().map(|it| figure(it));
        row(label, Higher.rank(&figures, |it| format!("{it:.2}")))
    };
    let [a, b, c] = [ours, tcp, quinn].map(|it| results.figure_of(SEEDS, CASE, it.0, OVERFLOW));
    let overflows = [a?, b?, c?].map(|it| format!("{it:.1}"));
    let rows = [
        ranked("Mbit/s in the 3 s before", |it| mean(&it[BEFORE])),
        ranked("Mbit/s during the fade", |it| mean(&it[DURING])),
        ranked("Mbit/s in the 10 s after", |it| mean(&it[AFTER])),
        ranked("Share regained", |it| {
            mean(&it[AFTER]).over(&mean(&it[BEFORE]))
        }),
        row(OVERFLOW, overflows),
    ];
    let medians = timelines.map(|it| it.iter().map(Figure::median).collect());
    let lines = [ours.1, tcp.1, quinn.1].into_iter().zip(medians).collect();
    Ok(vec![
        Part::table(&["Upload", ours.1, tcp.1, quinn.1], &rows),
        Part::Plot {
            name: "fade",
            svg: plot::fade(lines, DURING)?,
        },
    ])
}

/// Returns the Mbit/s of each second.
fn timeline(results: &Results, stack: &str) -> Outcome<Vec<Figure>> {
    let figure = |second| {
        let metric = format!("Mbit/s in second {second}");
        results.figure_of(SEEDS, CASE, stack, &metric)
    };
    (1..=AFTER.end).map(figure).collect()
}

/// Returns each seed's mean over the `seconds`.
fn mean(seconds: &[Figure]) -> Figure {
    let of = |seed| seconds.iter().map(|it| it.0[&seed]).sum::<f64>() / seconds.len() as f64;
    Figure((1..=SEEDS).map(|seed| (seed, of(seed))).collect())
}
