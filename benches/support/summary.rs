//! The tables that a benchmark prints of its own records.

use crate::figure::Figure;
use crate::records::Records;
use crate::statistics::{row, table};

/// Formats a table for each case, with the figures of its subjects and their ratios to the first.
pub fn summary(records: &Records) -> String {
    let cases = distinct(records.all().iter().map(|it| &*it.case));
    Vec::from_iter(cases.iter().map(|case| case_table(records, case))).join("\n")
}

fn case_table(records: &Records, case: &str) -> String {
    let own = || records.all().iter().filter(|it| it.case == case);
    let subjects = distinct(own().map(|it| &*it.subject));
    let metrics = distinct(own().map(|it| &*it.metric));
    let figures = |subject| {
        metrics
            .iter()
            .map(move |it| records.figure(case, subject, it))
    };
    let mut rows = Vec::from_iter(subjects.iter().map(|it| row(*it, figures(*it).map(cell))));
    for subject in &subjects[1..] {
        let pairs = figures(subject).zip(figures(subjects[0]));
        let ratios = pairs.map(|(own, first)| cell(own.over(&first)));
        rows.push(row(format!("{subject} / {}", subjects[0]), ratios));
    }
    table(&[&[case], &metrics[..]].concat(), &rows)
}

/// Shows a dash for a missing figure, and for a ratio to zero.
fn cell(figure: Figure) -> String {
    match figure.0.is_empty() || figure.0.values().any(|it| !it.is_finite()) {
        true => "-".into(),
        false => figure.to_string(),
    }
}

fn distinct<'a>(names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut seen = Vec::new();
    for name in names {
        if !seen.contains(&name) {
            seen.push(name);
        }
    }
    seen
}
