//! Stores measurements as JSON lines, so that an interrupted run can resume.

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
    /// The measured values, which are empty if the measurement failed.
    pub(crate) figures: Figures,
    /// The reason why the measurement failed or was skipped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) failure: Option<String>,
}

/// The results file and its contents.
pub(crate) struct Results {
    file: PathBuf,
    pub(crate) all: Vec<Outcome>,
}

impl Results {
    /// Loads the results that are stored in `file`.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read or parsed.
    pub(crate) fn open(file: PathBuf) -> io::Result<Results> {
        let all = records::load(&file)?;
        Ok(Results { file, all })
    }

    /// Returns whether this measurement has a stored result.
    pub(crate) fn has(&self, scenario: Scenario, variant: &str, round: u64) -> bool {
        self.all
            .iter()
            .any(|one| one.scenario == scenario && one.variant == variant && one.round == round)
    }

    /// Adds a measurement, and appends it to the results file.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be written.
    pub(crate) fn add(&mut self, outcome: Outcome) -> io::Result<()> {
        records::append(&self.file, &outcome)?;
        self.all.push(outcome);
        Ok(())
    }

    /// Returns the sorted values of one metric from all rounds.
    pub(crate) fn values(&self, scenario: Scenario, variant: &str, figure: &str) -> Vec<f64> {
        let outcomes = self.all.iter();
        let mut values: Vec<f64> = outcomes
            .filter(|one| one.scenario == scenario && one.variant == variant)
            .filter_map(|one| one.figures.get(figure).copied())
            .collect();
        values.sort_by(f64::total_cmp);
        values
    }

    /// Returns the variant's first failure in this scenario, if any.
    pub(crate) fn failure(&self, scenario: Scenario, variant: &str) -> Option<&str> {
        let outcomes = self.all.iter();
        let mut failures = outcomes
            .filter(|one| one.scenario == scenario && one.variant == variant)
            .filter_map(|one| one.failure.as_deref());
        failures.next()
    }
}

/// Returns the median, which is the lower middle value for an even count, or NaN for no values.
pub(crate) fn median(sorted: &[f64]) -> f64 {
    let middle = sorted.len().saturating_sub(1) / 2;
    sorted.get(middle).copied().unwrap_or(f64::NAN)
}
