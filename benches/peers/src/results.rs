//! Measurements in a file of JSON lines: a run that was interrupted goes on where it stopped.

use std::io;
use std::path::PathBuf;

use aqueduct_benchkit::records;
use serde::{Deserialize, Serialize};

use crate::scenarios::{Figures, Scenario};

/// One measurement.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Outcome {
    pub(crate) scenario: Scenario,
    pub(crate) variant: String,
    pub(crate) round: u64,
    /// Empty if it failed.
    pub(crate) figures: Figures,
    /// Why it failed, or was not tried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) failure: Option<String>,
}

/// The file, and what it holds.
pub(crate) struct Results {
    file: PathBuf,
    pub(crate) all: Vec<Outcome>,
}

impl Results {
    /// # Errors
    ///
    /// That of the file, or that it holds something else.
    pub(crate) fn open(file: PathBuf) -> io::Result<Results> {
        let all = records::load(&file)?;
        Ok(Results { file, all })
    }

    /// Whether this was measured.
    pub(crate) fn has(&self, scenario: Scenario, variant: &str, round: u64) -> bool {
        self.all
            .iter()
            .any(|one| one.scenario == scenario && one.variant == variant && one.round == round)
    }

    /// # Errors
    ///
    /// That of the file.
    pub(crate) fn add(&mut self, outcome: Outcome) -> io::Result<()> {
        records::append(&self.file, &outcome)?;
        self.all.push(outcome);
        Ok(())
    }

    /// The values of one figure, sorted.
    pub(crate) fn values(&self, scenario: Scenario, variant: &str, figure: &str) -> Vec<f64> {
        let outcomes = self.all.iter();
        let mut values: Vec<f64> = outcomes
            .filter(|one| one.scenario == scenario && one.variant == variant)
            .filter_map(|one| one.figures.get(figure).copied())
            .collect();
        values.sort_by(f64::total_cmp);
        values
    }

    /// Why the variant has no figures here.
    pub(crate) fn failure(&self, scenario: Scenario, variant: &str) -> Option<&str> {
        let outcomes = self.all.iter();
        let mut failures = outcomes
            .filter(|one| one.scenario == scenario && one.variant == variant)
            .filter_map(|one| one.failure.as_deref());
        failures.next()
    }
}

/// The one in the middle, of an even number the lower of the two; not a number of nothing.
pub(crate) fn median(sorted: &[f64]) -> f64 {
    let middle = sorted.len().saturating_sub(1) / 2;
    sorted.get(middle).copied().unwrap_or(f64::NAN)
}
