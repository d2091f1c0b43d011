//! Prints the figures of a replay, and their ratios to those of the first transport.

use aqueduct_benchkit::statistics::print_table;

use crate::stack::Stack;

/// Added to both delays of a ratio, so that delays too short to notice do not dominate a mean.
const DELAY_OFFSET_MS: f64 = 10.0;

/// The result of one measurement, with one value per column.
pub(super) type Figures = [f64; 4];
/// For each starting point, the figures of each transport.
pub(super) type Rounds<'a> = &'a [&'a [Figures]];
pub(super) type Columns = [(&'static str, Kind); 4];

pub(super) const BULK: Columns = [
    ("Mbit/s", Kind::Amount),
    ("Median queuing, ms", Kind::Delay),
    ("p95 queuing, ms", Kind::Delay),
    ("Overflowed packets", Kind::Count),
];
pub(super) const MESSAGES: Columns = [
    ("Bytes per message", Kind::Amount),
    ("Median echo, ms", Kind::Delay),
    ("p99 echo, ms", Kind::Delay),
    ("Overflowed packets", Kind::Count),
];

/// How the values of a column are compared.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    /// By the geometric mean of the ratios.
    Amount,
    /// Likewise, after adding [`DELAY_OFFSET_MS`].
    Delay,
    /// By the ratio of the sums, because a count is often zero.
    Count,
}

impl Kind {
    /// Compares a transport with the first. Returns `None` if that takes a division by zero.
    fn ratio(self, rounds: Rounds<'_>, stack: usize, column: usize) -> Option<f64> {
        let level = |stack: usize| match self {
            Kind::Amount => mean(rounds, |round| round[stack][column].ln()).exp(),
            Kind::Delay => mean(rounds, |round| {
                (round[stack][column] + DELAY_OFFSET_MS).ln()
            })
            .exp(),
            Kind::Count => mean(rounds, |round| round[stack][column]),
        };
        Some(level(stack) / level(0)).filter(|ratio| ratio.is_finite())
    }

    fn show(self, value: f64) -> String {
        match self {
            Kind::Amount if value < 100.0 => format!("{value:.3}"),
            _ => format!("{value:.0}"),
        }
    }
}

fn mean(rounds: Rounds<'_>, value: impl Fn(&[Figures]) -> f64) -> f64 {
    rounds.iter().map(|round| value(round)).sum::<f64>() / rounds.len() as f64
}

/// Prints a table of figures, and one of ratios for each transport but the first.
pub(super) fn print(columns: &Columns, stacks: &[Stack], paths: &[(&str, Rounds<'_>)]) {
    let row = |label: &str, cell: &dyn Fn(Kind, usize) -> String| -> Vec<String> {
        let cells = columns
            .iter()
            .zip(0..)
            .map(|(it, column)| cell(it.1, column));
        [label.to_owned()].into_iter().chain(cells).collect()
    };
    let table = |title: &str, rows: &[Vec<String>]| {
        print_table(&[&[title], &columns.map(|it| it.0)[..]].concat(), rows);
    };
    let mut rows = Vec::new();
    for (name, rounds) in paths {
        for (index, stack) in stacks.iter().enumerate() {
            rows.push(row(&format!("{name}, {stack}"), &|kind, column| {
                kind.show(mean(rounds, |round| round[index][column]))
            }));
        }
    }
    table("Mean over the starting points", &rows);
    let all: Vec<_> = paths.iter().flat_map(|path| path.1).copied().collect();
    for (index, stack) in stacks.iter().enumerate().skip(1) {
        let groups = paths.iter().copied().chain([("All paths", &all[..])]);
        let rows = groups.map(|(name, rounds)| {
            row(
                name,
                &|kind, column| match kind.ratio(rounds, index, column) {
                    Some(ratio) => format!("{ratio:.2}"),
                    None => "undefined".to_owned(),
                },
            )
        });
        table(
            &format!("{stack} / {}", stacks[0]),
            &rows.collect::<Vec<_>>(),
        );
    }
    println!("Ratios are geometric means, with {DELAY_OFFSET_MS} ms added to both delays.");
    println!("For overflowed packets, they are ratios of the sums.");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_column_has_its_own_ratio() {
        let rounds: Rounds<'_> = &[
            &[[1.0, 0.0, 0.0, 0.0], [2.0, 80.0, 3.0, 1.0]],
            &[[3.0, 50.0, 8.0, 0.0], [24.0, 50.0, 1.0, 0.0]],
        ];
        for (kind, column, expected) in [
            (Kind::Amount, 0, 4.0),
            (Kind::Delay, 1, 3.0),
            (Kind::Count, 2, 0.5),
        ] {
            let ratio = kind.ratio(rounds, 1, column).unwrap();
            assert!((ratio - expected).abs() < 1e-9, "column {column}: {ratio}");
        }
        assert_eq!(Kind::Count.ratio(rounds, 1, 3), None);
        assert_eq!(Kind::Amount.ratio(rounds, 1, 2), None);
    }
}
