//! Reads the directory that holds the records of one table.

use std::fs;
use std::path::{Path, PathBuf};

use aqueduct_benchkit::figure::Figure;
use aqueduct_benchkit::records::Records;

use crate::Outcome;

/// The file that names the commit and the machine.
pub(crate) const MACHINE: &str = "machine.txt";
/// The extension of the files of records.
pub(crate) const RECORDS: &str = "jsonl";
/// The rounds or seeds behind a figure, unless its table has another number.
pub(crate) const ROUNDS: u64 = 3;

pub(crate) struct Results {
    directory: PathBuf,
    records: Records,
}

impl Results {
    pub(crate) fn load(directory: &Path) -> Outcome<Results> {
        let mut records = Records::default();
        let entries = fs::read_dir(directory);
        for entry in entries.map_err(|error| format!("{}: {error}", directory.display()))? {
            let file = entry?.path();
            if file.extension().is_some_and(|it| it == RECORDS) {
                records.load(&file)?;
            }
        }
        let directory = directory.to_owned();
        Ok(Results { directory, records })
    }

    /// Returns a figure of [`ROUNDS`] rounds.
    pub(crate) fn figure(&self, case: &str, subject: &str, metric: &str) -> Outcome<Figure> {
        self.figure_of(ROUNDS, case, subject, metric)
    }

    /// Fails unless the figure has exactly the rounds from 1 to `rounds`.
    pub(crate) fn figure_of(
        &self,
        rounds: u64,
        case: &str,
        subject: &str,
        metric: &str,
    ) -> Outcome<Figure> {
        let figure = self.records.figure(case, subject, metric);
        if !figure.0.keys().copied().eq(1..=rounds) {
            let (name, found) = ([case, subject, metric], figure.0.keys());
            return Err(format!("{name:?} has the rounds {found:?}, but needs {rounds}").into());
        }
        Ok(figure)
    }

    /// Returns the whole name of the subject that starts with `prefix`.
    pub(crate) fn subject(&self, prefix: &str) -> Outcome<&str> {
        let mut subjects = self.records.all().iter().map(|it| &*it.subject);
        let found = subjects.find(|it| it.starts_with(prefix));
        Ok(found.ok_or(format!("{prefix} has no records"))?)
    }

    /// Reads another file of the directory.
    pub(crate) fn text(&self, name: &str) -> Outcome<String> {
        let file = self.directory.join(name);
        Ok(fs::read_to_string(&file).map_err(|error| format!("{}: {error}", file.display()))?)
    }
}

#[cfg(test)]
mod tests {
    use aqueduct_benchkit::summary::summary;

    use super::*;

    #[test]
    fn figure_needs_every_round_exactly_once() -> Outcome<()> {
        let directory = tempfile::tempdir()?;
        let add = |file, round, value| {
            Records::resume(&directory.path().join(file))?.add(
                "bulk",
                "tcp",
                round,
                [("MB/s", value)],
            )
        };
        let figure = || Results::load(directory.path())?.figure("bulk", "tcp", "MB/s");
        add("a.jsonl", 3, 30.0)?;
        add("a.jsonl", 1, 10.0)?;
        assert!(add("a.jsonl", 2, f64::NAN).is_err());
        assert!(figure().is_err());
        add("b.jsonl", 2, 20.0)?;
        assert_eq!(figure()?.to_string(), "20 (10–30)");
        add("a.jsonl", 2, 20.0)?;
        assert!(figure().is_err());
        Ok(())
    }

    #[test]
    fn summary_compares_only_the_rounds_that_both_subjects_have() -> Outcome<()> {
        let mut records = Records::default();
        records.add("bulk", "a", 1, [("rate", 10.0), ("drops", 0.0)])?;
        records.add("bulk", "a", 2, [("rate", 40.0), ("drops", 0.0)])?;
        records.add("bulk", "b", 2, [("rate", 20.0), ("drops", 5.0)])?;
        let text = summary(&records);
        assert!(
            text.ends_with("| b | 20 | 5.0 |\n| b / a | 0.50 | - |\n"),
            "{text}"
        );
        Ok(())
    }
}
