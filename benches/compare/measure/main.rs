//! Measures every figure of the README, docs/reference/RESULTS.md and benches/README.md, and writes it there.
//!
//! For each table, it builds and runs the benchmark, and stores its records in
//! `target/measure/COMMIT/TABLE`. An interrupted run of the same commit resumes from there. It then
//! replaces the table, its plot, and what the README repeats of it. A figure that is missing is an
//! error, and leaves its table as it is.

mod better;
mod page;
mod plot;
mod programs;
mod results;
mod run;
mod table;
mod tables;

use std::path::{self, PathBuf};
use std::process::ExitCode;

use clap::Parser;

use programs::Programs;
use run::Run;
use table::Table;

type Outcome<T> = Result<T, Box<dyn std::error::Error>>;

/// Measures the published figures on the current commit, and rewrites their tables and plots.
///
/// Needs root and an idle machine. It names any Debian package that is missing.
#[derive(Parser)]
struct Arguments {
    /// The tables to measure; all by default, but `recorded` only with --recordings
    #[arg(value_parser = tables::parser())]
    tables: Vec<Table>,
    /// Measure nothing, and write the tables from an earlier run, such as target/measure/COMMIT
    #[arg(long, value_name = "DIR")]
    report: Option<PathBuf>,
    /// The directory of the recorded links; docs/reference/RESULTS.md names their sources
    #[arg(long, value_name = "DIR", conflicts_with = "report")]
    recordings: Option<PathBuf>,
}

fn main() -> ExitCode {
    if let Err(error) = execute(Arguments::parse()) {
        eprintln!("error: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn execute(arguments: Arguments) -> Outcome<()> {
    let report = arguments.report.map(path::absolute).transpose()?;
    let recordings = arguments.recordings.map(path::absolute).transpose()?;
    std::env::set_current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))?;
    let mut tables = arguments.tables;
    if tables.is_empty() {
        tables.extend(tables::ALL);
        tables.retain(|table| match &report {
            Some(results) => results.join(table.name).exists(),
            None => table.name != tables::RECORDED || recordings.is_some(),
        });
    }
    match report {
        Some(results) if tables.is_empty() => {
            Err(format!("{} has no results", results.display()).into())
        }
        Some(results) => tables
            .iter()
            .try_for_each(|table| table.publish(&results.join(table.name))),
        None => measure(&tables, recordings),
    }
}

fn measure(tables: &[Table], recordings: Option<PathBuf>) -> Outcome<()> {
    if tables.iter().any(|it| it.name == tables::RECORDED) && recordings.is_none() {
        return Err("the table `recorded` needs --recordings".into());
    }
    let commit = run::clean_commit()?;
    let results = path::absolute("target/measure")?.join(&commit);
    let needed: Vec<_> = tables
        .iter()
        .flat_map(|table| table.programs)
        .copied()
        .collect();
    let (programs, recordings) = (Programs::build(&needed)?, recordings.unwrap_or_default());
    for table in tables {
        let results = results.join(table.name);
        let run = Run {
            programs: &programs,
            recordings: &recordings,
            results: &results,
        };
        run.begin(&commit)?;
        (table.measure)(&run)?;
        table.publish(&results)?;
    }
    Ok(())
}
