//! Stores measurements as JSON lines, so that an interrupted run can resume.

use std::io;
use std::path::PathBuf;

use aqueduct_benchkit::records;
use serde::{Deserialize, Serialize};

use crate::client::Flow;
use crate::path::{Link, Path};

/// One measurement.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Result {
    /// The name of its plan.
    pub(crate) kind: String,
    pub(crate) path: Path,
    /// The task's name, which lists its stacks and any message size.
    pub(crate) name: String,
    #[serde(default)]
    pub(crate) flows: Vec<Flow>,
    /// The goodput in Mbit/s that the server counted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) goodput: Option<f64>,
    /// The duration in seconds of each echo.
    #[serde(default)]
    pub(crate) times: Vec<f64>,
    pub(crate) link: Link,
}

/// The results file and its contents.
pub(crate) struct Results {
    file: PathBuf,
    pub(crate) all: Vec<Result>,
}

impl Results {
    pub(crate) fn open(file: PathBuf) -> io::Result<Self> {
        let all = records::load(&file)?;
        Ok(Results { file, all })
    }

    pub(crate) fn find(&self, kind: &str, path: &Path, name: &str) -> Option<&Result> {
        self.all
            .iter()
            .find(|one| one.kind == kind && one.path == *path && one.name == name)
    }

    pub(crate) fn add(&mut self, result: Result) -> io::Result<()> {
        records::append(&self.file, &result)?;
        self.all.push(result);
        Ok(())
    }
}

/// Returns the given percentile of `values`, or NaN if there are none.
pub(crate) fn percentile(values: &[f64], percent: usize) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let index = (sorted.len().saturating_sub(1) * percent).div_ceil(100);
    sorted.get(index).copied().unwrap_or(f64::NAN)
}
