//! The one format in which every published benchmark stores its results: a line of JSON per value.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::figure::Figure;

/// One measured value.
#[derive(Debug, Serialize, Deserialize)]
pub struct Record {
    /// The workload or the path.
    pub case: String,
    /// The transport or the system that ran it.
    pub subject: String,
    /// What the value measures, with its unit.
    pub metric: String,
    /// The repetition, counted from 1. Subjects are compared within a round.
    pub round: u64,
    /// A finite number.
    pub value: f64,
}

/// The flag of a benchmark that cannot resume.
#[derive(clap::Args)]
pub struct Output {
    /// Also write each value to this new file, as a line of JSON
    #[arg(long, value_name = "FILE")]
    records: Option<PathBuf>,
}

impl Output {
    /// Creates the file, if the flag names one. Fails if it exists.
    pub fn create(&self) -> io::Result<Records> {
        let create = |path| File::create_new(path).map_err(naming(path));
        Ok(Records {
            all: Vec::new(),
            file: self.records.as_deref().map(create).transpose()?,
        })
    }
}

/// Records with at most one value per figure and round, and the file that receives new ones.
#[derive(Default)]
pub struct Records {
    all: Vec<Record>,
    file: Option<File>,
}

impl Records {
    /// Continues the file of an interrupted run, or creates it.
    pub fn resume(path: &Path) -> io::Result<Records> {
        let file = File::options().create(true).append(true).open(path);
        let mut records = Records {
            all: Vec::new(),
            file: Some(file.map_err(naming(path))?),
        };
        records.load(path)?;
        Ok(records)
    }

    /// Reads the records of a file, in addition to the present ones.
    pub fn load(&mut self, path: &Path) -> io::Result<()> {
        let text = fs::read_to_string(path).map_err(naming(path))?;
        serde_json::Deserializer::from_str(&text)
            .into_iter()
            .try_for_each(|record| self.insert(record?))
            .map_err(naming(path))
    }

    /// Adds the metrics of one measurement. One write stores them, so that an interrupted run
    /// leaves all or none.
    pub fn add(
        &mut self,
        case: &str,
        subject: &str,
        round: u64,
        metrics: impl IntoIterator<Item = (impl Into<String>, f64)>,
    ) -> io::Result<()> {
        let mut lines = String::new();
        for (metric, value) in metrics {
            let record = Record {
                case: case.into(),
                subject: subject.into(),
                metric: metric.into(),
                round,
                value,
            };
            lines += &(serde_json::to_string(&record)? + "\n");
            self.insert(record)?;
        }
        self.file
            .as_mut()
            .map_or(Ok(()), |file| file.write_all(lines.as_bytes()))
    }

    /// Returns the records in the order in which they were added.
    pub fn all(&self) -> &[Record] {
        &self.all
    }

    /// Returns whether this measurement has been made.
    pub fn has(&self, case: &str, subject: &str, round: u64) -> bool {
        self.of(case, subject).any(|it| it.round == round)
    }

    /// Returns the values of a metric in the rounds that have it.
    pub fn figure(&self, case: &str, subject: &str, metric: &str) -> Figure {
        let records = self.of(case, subject).filter(|it| it.metric == metric);
        Figure(records.map(|it| (it.round, it.value)).collect())
    }

    fn of(&self, case: &str, subject: &str) -> impl Iterator<Item = &Record> {
        self.all
            .iter()
            .filter(move |it| it.case == case && it.subject == subject)
    }

    fn insert(&mut self, record: Record) -> io::Result<()> {
        let known = self.figure(&record.case, &record.subject, &record.metric);
        if known.0.contains_key(&record.round) {
            return Err(io::Error::other(format!("{record:?} repeats a round")));
        }
        if !record.value.is_finite() {
            return Err(io::Error::other(format!("{record:?} is not finite")));
        }
        self.all.push(record);
        Ok(())
    }
}

fn naming(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
