//! Percentiles, rates and Markdown tables.

use std::time::Duration;

pub use aqueduct_testkit::statistics::percentile;

/// Returns `count` divided by `time` in seconds.
pub fn per_second(count: u64, time: Duration) -> u64 {
    let rate = u128::from(count) * 1_000_000_000 / time.as_nanos().max(1);
    u64::try_from(rate).unwrap_or(u64::MAX)
}

/// Converts a duration to nanoseconds, saturating at `u64::MAX`.
pub fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// Formats a Markdown table with the column titles `head`.
pub fn table(head: &[&str], rows: &[Vec<String>]) -> String {
    let alignment = "--:|".repeat(head.len() - 1);
    let mut text = format!("| {} |\n|---|{alignment}\n", head.join(" | "));
    for row in rows {
        text += &format!("| {} |\n", row.join(" | "));
    }
    text
}

/// Returns a row of a [`table`].
pub fn row(label: impl Into<String>, cells: impl IntoIterator<Item: ToString>) -> Vec<String> {
    let cells = cells.into_iter().map(|cell| cell.to_string());
    [label.into()].into_iter().chain(cells).collect()
}

/// Prints a [`table`] between empty lines.
pub fn print_table(head: &[&str], rows: &[Vec<String>]) {
    println!("\n{}", table(head, rows));
}
