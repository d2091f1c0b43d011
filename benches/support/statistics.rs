//! Medians, percentiles, number formatting and Markdown tables.

use std::time::Duration;

pub use aqueduct_testkit::statistics::percentile;

/// Repeated measurements of one metric, in ascending order.
#[derive(Clone, Debug, Default)]
pub struct Samples(Vec<u64>);

impl Samples {
    /// Adds a sample.
    pub fn add(&mut self, value: u64) {
        let index = self.0.partition_point(|sample| *sample <= value);
        self.0.insert(index, value);
    }

    /// Returns the median, which is the lower middle value for an even count.
    pub fn median(&self) -> u64 {
        percentile(&self.0, 50)
    }

    /// Formats the median, with the range if there are several samples: `12.3 (11.9-12.8)`.
    pub fn show(&self, print: impl Fn(u64) -> String) -> String {
        let median = print(self.median());
        match &self.0[..] {
            [first, .., last] => format!("{median} ({}-{})", print(*first), print(*last)),
            _ => median,
        }
    }
}

/// Returns `count` divided by `time` in seconds.
pub fn per_second(count: u64, time: Duration) -> u64 {
    let rate = u128::from(count) * 1_000_000_000 / time.as_nanos().max(1);
    u64::try_from(rate).unwrap_or(u64::MAX)
}

/// Converts a duration to nanoseconds, saturating at `u64::MAX`.
pub fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// Formats bytes per second as whole megabytes (10^6 bytes) per second.
pub fn megabytes(rate: u64) -> String {
    (rate / 1_000_000).to_string()
}

/// Formats nanoseconds as microseconds with one decimal place, such as `117.3`.
pub fn micros(nanos: u64) -> String {
    format!("{}.{}", nanos / 1_000, nanos / 100 % 10)
}

/// Formats `part / whole` with two decimal places.
pub fn ratio(part: u64, whole: u64) -> String {
    let hundredths = u128::from(part) * 100 / u128::from(whole.max(1));
    format!("{}.{:02}", hundredths / 100, hundredths % 100)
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
