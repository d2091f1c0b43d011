//! The values of one figure in all rounds, and how a table shows them.

use std::fmt;

use crate::Outcome;

/// A ratio is marked as a loss if it is worse than 1 by more than this.
pub(crate) const TIE: f64 = 0.05;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Better {
    Higher,
    Lower,
}

impl Better {
    /// Returns whether this ratio of aqueduct's figure to another's is a loss.
    pub(crate) fn is_loss(self, ratio: f64) -> bool {
        match self {
            Better::Higher => ratio < 1.0 - TIE,
            Better::Lower => ratio > 1.0 + TIE,
        }
    }
}

/// One value per round, in the order of the rounds. Displays as the median and the range.
#[derive(Clone)]
pub(crate) struct Figure(Vec<f64>);

impl Figure {
    /// Fails unless each of the `rounds` has a value.
    pub(crate) fn new(name: &str, rounds: usize, values: Vec<f64>) -> Outcome<Figure> {
        match values.iter().filter(|value| value.is_finite()).count() {
            count if count == rounds && count == values.len() => Ok(Figure(values)),
            count => Err(format!("{name}: {count} results for {rounds} rounds").into()),
        }
    }

    pub(crate) fn median(&self) -> f64 {
        percentile(&self.0, 50)
    }

    /// Formats the median alone.
    pub(crate) fn short(&self) -> String {
        number(self.median(), self.median())
    }

    /// Formats the ratios to `other` in the same rounds, in bold if their median is a loss.
    pub(crate) fn ratio_to(&self, other: &Figure, better: Better) -> String {
        let ratios = Figure(self.0.iter().zip(&other.0).map(|(a, b)| a / b).collect());
        let is_loss = better.is_loss(ratios.median());
        let mark = if is_loss { "**" } else { "" };
        format!("{mark}{ratios}{mark}")
    }
}

impl fmt::Display for Figure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let show = |percent| number(percentile(&self.0, percent), self.median());
        let [low, median, high] = [0, 50, 100].map(show);
        match low == high {
            true => f.write_str(&median),
            false => write!(f, "{median} ({low}–{high})"),
        }
    }
}

/// Returns a percentile by the nearest rank, or NaN if there are no values.
pub(crate) fn percentile(values: &[f64], percent: usize) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let rank = (sorted.len() * percent).div_ceil(100).max(1);
    sorted.get(rank - 1).copied().unwrap_or(f64::NAN)
}

/// Formats `value` with the decimal places that suit `scale`, and with separated thousands.
pub(crate) fn number(value: f64, scale: f64) -> String {
    match scale {
        ..2.0 => format!("{value:.2}"),
        ..10.0 => format!("{value:.1}"),
        _ => {
            let mut digits = format!("{value:.0}");
            for position in (1..digits.len()).rev().skip(2).step_by(3) {
                digits.insert(position, ',');
            }
            digits
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shows_median_and_range() {
        let figure = Figure(vec![1_234_567.0, 999.0, 76_850.4]);
        assert_eq!(figure.to_string(), "76,850 (999–1,234,567)");
        assert_eq!(Figure(vec![4.24, 4.21, 4.22]).to_string(), "4.2");
    }

    #[test]
    fn ratio_pairs_the_rounds_and_marks_a_loss() {
        let (ours, theirs) = (Figure(vec![1.0, 8.0, 3.0]), Figure(vec![2.0, 4.0, 4.0]));
        assert_eq!(
            ours.ratio_to(&theirs, Better::Higher),
            "**0.75 (0.50–2.00)**"
        );
        assert_eq!(ours.ratio_to(&theirs, Better::Lower), "0.75 (0.50–2.00)");
    }

    #[test]
    fn missing_round_is_an_error() {
        assert!(Figure::new("rate", 3, vec![1.0, 2.0]).is_err());
        assert!(Figure::new("rate", 2, vec![1.0, f64::NAN]).is_err());
    }
}
