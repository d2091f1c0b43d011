//! The values of one metric in all rounds, and how a table shows them.

use std::collections::BTreeMap;
use std::fmt;

use crate::statistics::percentile;

/// The value of each round.
///
/// It displays as the median and the range, or with `{:#}` as the median alone. Without a
/// precision, the decimal places suit the median.
#[derive(Clone, Debug)]
pub struct Figure(pub BTreeMap<u64, f64>);

impl Figure {
    /// Returns the median, which is the lower middle value for an even count.
    pub fn median(&self) -> f64 {
        self.percentile(50)
    }

    /// Formats the median alone.
    pub fn short(&self) -> String {
        format!("{self:#}")
    }

    /// Returns the ratio to `other` in each round that both have.
    pub fn over(&self, other: &Figure) -> Figure {
        let ratio = |(round, value): (&u64, &f64)| Some((*round, value / other.0.get(round)?));
        Figure(self.0.iter().filter_map(ratio).collect())
    }

    fn percentile(&self, percent: usize) -> f64 {
        let mut sorted = Vec::from_iter(self.0.values().copied());
        sorted.sort_by(f64::total_cmp);
        percentile(&sorted, percent)
    }
}

impl fmt::Display for Figure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [low, median, high] = [0, 50, 100].map(|percent| match f.precision() {
            Some(places) => format!("{:.places$}", self.percentile(percent)),
            None => number(self.percentile(percent), self.median()),
        });
        match low == high || f.alternate() {
            true => f.write_str(&median),
            false => write!(f, "{median} ({low}–{high})"),
        }
    }
}

/// Formats `value` with the decimal places that suit `scale`, and with separated thousands.
pub fn number(value: f64, scale: f64) -> String {
    match scale {
        ..2.0 => format!("{value:.2}"),
        ..10.0 => format!("{value:.1}"),
        _ => {
            let mut digits = format!("{value:.0}");
            let first = 1 + usize::from(value < 0.0);
            for position in (first..digits.len()).rev().skip(2).step_by(3) {
                digits.insert(position, ',');
            }
            digits
        }
    }
}
