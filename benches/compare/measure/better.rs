//! Marks the figures in which aqueduct loses.

use std::fmt::Display;

use aqueduct_benchkit::figure::Figure;

/// A ratio is marked as a loss if it is worse than 1 by more than this.
const TIE: f64 = 0.05;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Better {
    Higher,
    Lower,
}

impl Better {
    /// Formats a cell, with a mark if this `ratio` of aqueduct's figure to another's is a loss.
    pub(crate) fn mark(self, cell: impl Display, ratio: f64) -> String {
        let is_loss = match self {
            Better::Higher => ratio < 1.0 - TIE,
            Better::Lower => ratio > 1.0 + TIE,
        };
        let mark = if is_loss { ", worse" } else { "" };
        format!("{cell}{mark}")
    }

    /// Formats the ratios of the same rounds, with a mark if their median is a loss.
    pub(crate) fn ratio(self, ours: &Figure, other: &Figure) -> String {
        let ratios = ours.over(other);
        self.mark(&ratios, ratios.median())
    }

    /// Returns the figure with the better median.
    pub(crate) fn of<'f>(self, a: &'f Figure, b: &'f Figure) -> &'f Figure {
        match (b.median() > a.median()) == (self == Better::Higher) {
            true => b,
            false => a,
        }
    }

    /// Formats three figures, and marks the first if it loses to one of the others.
    pub(crate) fn rank(
        self,
        [ours, a, b]: &[Figure; 3],
        show: fn(&Figure) -> String,
    ) -> [String; 3] {
        let ratio = ours.median() / self.of(a, b).median();
        [self.mark(show(ours), ratio), show(a), show(b)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn figure(values: &[f64]) -> Figure {
        Figure((1..).zip(values.iter().copied()).collect())
    }

    #[test]
    fn figure_shows_median_and_range() {
        let wide = figure(&[1_234_567.0, 999.0, 76_850.4]);
        assert_eq!(wide.to_string(), "76,850 (999–1,234,567)");
        assert_eq!(format!("{wide:#.1}"), "76850.4");
        assert_eq!(figure(&[4.24, 4.21, 4.22]).to_string(), "4.2");
    }

    #[test]
    fn ratio_pairs_the_rounds_and_marks_a_loss() {
        let (ours, theirs) = (figure(&[1.0, 8.0, 3.0]), figure(&[2.0, 4.0, 4.0]));
        assert_eq!(
            Better::Higher.ratio(&ours, &theirs),
            "0.75 (0.50–2.00), worse"
        );
        assert_eq!(Better::Lower.ratio(&ours, &theirs), "0.75 (0.50–2.00)");
    }

    #[test]
    fn loss_to_either_competitor_is_marked() {
        let rank = |better: Better, values: [f64; 3]| {
            better
                .rank(&values.map(|it| figure(&[it])), Figure::short)
                .join(" ")
        };
        assert_eq!(rank(Better::Higher, [3.0, 3.0, 4.0]), "3.0, worse 3.0 4.0");
        assert_eq!(rank(Better::Lower, [3.0, 3.0, 4.0]), "3.0 3.0 4.0");
        assert_eq!(rank(Better::Lower, [5.0, 3.0, 6.0]), "5.0, worse 3.0 6.0");
    }
}
