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
    /// The kind of task: `share`, `jain`, `sized`, or else the name of its plan.
    pub(crate) kind: String,
    pub(crate) path: Path,
    /// The task's name, which lists its stacks and any transfer or message size.
    pub(crate) name: String,
    #[serde(default)]
    pub(crate) flows: Vec<Flow>,
    /// The goodput in Mbit/s that the server counted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) goodput: Option<f64>,
    /// The duration in seconds of each transfer, echo or commit.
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

    /// Returns the results of two stacks on one path of the matrix, for each seed that both have.
    pub(crate) fn pairs(&self, path: Path, (one, other): (&str, &str)) -> Vec<[&Result; 2]> {
        let find = |seed, name| self.find("matrix", &Path { seed, ..path }, name);
        let pair = |seed| Some([find(seed, one)?, find(seed, other)?]);
        (1..).map_while(pair).collect()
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

/// Returns Jain's fairness index, which is 1 for equal shares and 1/n if one flow takes everything.
pub(crate) fn jain(values: &[f64]) -> f64 {
    let sum: f64 = values.iter().sum();
    let squares: f64 = values.iter().map(|value| value * value).sum();
    sum * sum / (values.len() as f64 * squares)
}
