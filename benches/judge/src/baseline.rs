//! Compares two builds path by path, because a mean hides a collapse on a few paths.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use crate::scenario::{Scenario, Score};

/// The measures that are compared. More of each is better.
const MEASURES: [&str; 4] = [
    "goodput",
    "neighbors",
    "RTT over that with the p95 queue",
    "useful bytes",
];

/// The scores of one build. Its text has a line for each path: the measures, and the path's name.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Baseline(BTreeMap<String, [f64; MEASURES.len()]>);

/// The measure of one path that has become worst.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// The seed and the parameters of the path.
    pub path: String,
    /// The name of the measure.
    pub measure: &'static str,
    /// Its value in the earlier build.
    pub before: f64,
    /// Its value in the later build.
    pub after: f64,
}

impl Change {
    /// Returns the part of the earlier value that is left. More than a fair share counts as a fair
    /// one, so a flow may give up what it took from others.
    fn kept(&self) -> f64 {
        let [before, after] = [self.before, self.after].map(|it| it.clamp(1e-3, 1.0));
        after / before
    }
}

impl Baseline {
    /// Records the score of a path.
    pub fn insert(&mut self, scenario: &Scenario, score: &Score) {
        let promptness = scenario.rtt.div_duration_f64(scenario.rtt + score.delay);
        self.0.insert(
            format!("seed {}, {}", scenario.seed, scenario.label),
            [
                score.goodput,
                score.neighbors,
                promptness,
                1.0 - score.waste,
            ],
        );
    }

    /// Adds the paths of `other`.
    pub fn merge(&mut self, other: Baseline) {
        self.0.extend(other.0);
    }

    /// Returns the tenth of these paths that have lost most since `earlier`, with the worst first.
    /// Paths that have lost nothing are left out.
    ///
    /// # Errors
    /// Returns the name of a path that `earlier` lacks.
    pub fn worst_tenth(&self, earlier: &Baseline) -> Result<Vec<Change>, String> {
        let by_loss = |a: &Change, b: &Change| a.kept().total_cmp(&b.kept());
        let mut changes = Vec::new();
        for (path, after) in &self.0 {
            let before = earlier.0.get(path).ok_or(path)?;
            let all = MEASURES.iter().enumerate().map(|(index, measure)| Change {
                path: path.clone(),
                measure,
                before: before[index],
                after: after[index],
            });
            changes.extend(all.min_by(by_loss).filter(|it| it.kept() < 1.0));
        }
        changes.sort_by(by_loss);
        changes.truncate(self.0.len().div_ceil(10));
        Ok(changes)
    }
}

impl fmt::Display for Baseline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (path, values) in &self.0 {
            values.iter().try_for_each(|it| write!(f, "{it}\t"))?;
            writeln!(f, "{path}")?;
        }
        Ok(())
    }
}

impl FromStr for Baseline {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = |line: &str| {
            let (values, path) = line.rsplit_once('\t')?;
            let values: Option<Vec<f64>> = values.split('\t').map(|it| it.parse().ok()).collect();
            Some((path.to_owned(), values?.try_into().ok()?))
        };
        let entry = |line| parse(line).ok_or_else(|| format!("not a path's scores: {line}"));
        text.lines().map(entry).collect::<Result<_, _>>().map(Self)
    }
}
