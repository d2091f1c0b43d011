//! `tests/COVERAGE.md` must name a test for each documented limit, internal bound and situation.

use std::collections::BTreeSet;

use crate::assert_none;
use crate::docs::code_spans;
use crate::source::{Source, files};

const COVERAGE: &str = "tests/COVERAGE.md";

/// Each page, and the first heading of its tables whose rows need a test.
const PAGES: [(&str, &str); 2] = [
    ("docs/LIMITS.md", "Resource"),
    ("docs/spec/BEHAVIOR.md", "Situation"),
];

/// The first heading of the tables of internal bounds. Their counterparts are in the source.
const INTERNAL: &str = "Bound";

fn page(name: &str) -> Source {
    files(name, "").remove(0)
}

/// Returns the cells of each row of the tables whose first heading is `heading`.
fn rows<'a>(page: &'a Source, heading: &str) -> Vec<Vec<&'a str>> {
    let cells = |line: &'a str| Vec::from_iter(line.split('|').skip(1).map(str::trim));
    let tables = page.text.split("\n\n");
    let tables = tables.filter(|table| table.starts_with(&format!("| {heading} |")));
    let rows = Vec::from_iter(tables.flat_map(|table| table.lines().skip(2).map(cells)));
    assert!(!rows.is_empty(), "{} has no {heading} table", page.name);
    rows
}

/// Returns the name of each function that has a test attribute.
fn test_names() -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for source in files("", ".rs") {
        let mut is_test = false;
        for line in source.text.lines().map(str::trim) {
            is_test |= line == "#[test]" || line.starts_with("#[tokio::test");
            let function = line.trim_start_matches("async ").strip_prefix("fn ");
            if let Some((name, _)) = function.and_then(|rest| rest.split_once('(')) {
                names.extend(std::mem::take(&mut is_test).then(|| name.to_owned()));
            }
        }
    }
    names
}

#[test]
fn documented_rows_match_the_coverage_table() {
    let coverage = page(COVERAGE);
    let mut wrong = Vec::new();
    for (name, heading) in PAGES {
        let manual = page(name);
        for (one, other) in [(&manual, &coverage), (&coverage, &manual)] {
            let others = rows(other, heading);
            for key in rows(one, heading).iter().map(|row| row[0]) {
                let count = others.iter().filter(|row| row[0] == key).count();
                if count != 1 {
                    wrong.push(format!("{} has {count} rows for {key:?}", other.name));
                }
            }
        }
    }
    assert_none(wrong, "Give each row one counterpart with its first cell.");
}

#[test]
fn every_coverage_row_names_existing_tests() {
    let (coverage, tests) = (page(COVERAGE), test_names());
    let mut wrong = Vec::new();
    let headings = PAGES.iter().map(|page| page.1).chain([INTERNAL]);
    for row in headings.flat_map(|heading| rows(&coverage, heading)) {
        // An empty cell yields an empty name, which is no test either.
        let names = row[1].split(", ").map(|name| name.trim_matches('`'));
        let missing = names.filter(|name| !tests.contains(*name));
        wrong.extend(missing.map(|name| format!("{}: {name:?}", row[0])));
    }
    assert_none(wrong, "These tests do not exist.");
}

#[test]
fn every_internal_bound_names_its_definition() {
    let (coverage, sources) = (page(COVERAGE), files("src", ".rs"));
    let mut wrong = Vec::new();
    for row in rows(&coverage, INTERNAL) {
        // The cell names any constants, and then their file.
        let mut names = Vec::from_iter(row[2].split('`').skip(1).step_by(2));
        let file = names.pop().unwrap_or_default();
        let Some(source) = sources.iter().find(|source| source.name == file) else {
            wrong.push(format!("{}: {file:?}", row[0]));
            continue;
        };
        names.retain(|name| !source.text.contains(&format!("const {name}:")));
        wrong.extend(names.iter().map(|name| format!("{file}: {name}")));
    }
    assert_none(wrong, "These files or constants do not exist.");
}

#[test]
fn pages_for_users_name_no_test() {
    let tests = test_names();
    let mut found = Vec::new();
    for (name, _) in PAGES {
        let manual = page(name);
        let names = code_spans(&manual).filter(|span| tests.contains(*span));
        found.extend(names.map(|test| format!("{name}: {test}")));
    }
    assert_none(found, &format!("Move these names to {COVERAGE}."));
}
