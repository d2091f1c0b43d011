//! The description of a published table, and how it gets into the pages.

use std::fs;
use std::path::Path;

use aqueduct_benchkit::statistics::table;

use crate::Outcome;
use crate::page::{self, Page};
use crate::results::{MACHINE, Results};
use crate::run::Run;

#[derive(Clone, Copy)]
pub(crate) struct Table {
    /// The name of its argument, of its directory of results, and of its region in the page.
    pub(crate) name: &'static str,
    pub(crate) help: &'static str,
    /// The programs that its measurement runs.
    pub(crate) programs: &'static [&'static str],
    /// Makes the measurements that have no records yet.
    pub(crate) measure: fn(&Run<'_>) -> Outcome<()>,
    pub(crate) render: fn(&Results) -> Outcome<Vec<Part>>,
}

/// Something that a table contributes to the pages.
pub(crate) enum Part {
    /// The Markdown of its region in docs/reference/RESULTS.md.
    Table(String),
    /// The Markdown of its region in benches/README.md, for a table that only contributors need.
    Internal(String),
    /// A row of the README: its label, and the figures of aqueduct, TCP, quinn and kcptun.
    Headline(Vec<String>),
    /// The caption of the README's plot.
    Caption(String),
    /// An SVG file in docs/pictures.
    Plot { name: &'static str, svg: String },
}

impl Part {
    pub(crate) fn table(head: &[&str], rows: &[Vec<String>]) -> Part {
        Part::Table(table(head, rows))
    }
}

impl Table {
    /// Rewrites its parts from the records in `directory`. Writes nothing if a figure is missing.
    pub(crate) fn publish(&self, directory: &Path) -> Outcome<()> {
        let results = Results::load(directory)?;
        let mut tables = Page::read(page::RESULTS)?;
        let mut methods = Page::read(page::METHODS)?;
        let (mut readme, mut plots) = (Page::read(page::README)?, Vec::new());
        let signed = |table| Outcome::Ok(format!("{table}\n{}", results.text(MACHINE)?));
        for part in (self.render)(&results)? {
            match part {
                Part::Table(table) => tables.set_region(self.name, &signed(table)?)?,
                Part::Internal(table) => methods.set_region(self.name, &signed(table)?)?,
                Part::Headline(row) => readme.set_row(&row)?,
                Part::Caption(text) => readme.set_region("caption", &text)?,
                Part::Plot { name, svg } => plots.push((name, svg)),
            }
        }
        for (name, svg) in plots {
            fs::write(format!("docs/pictures/{name}.svg"), svg)?;
        }
        tables.write()?;
        methods.write()?;
        readme.write()?;
        println!("wrote the table `{}`", self.name);
        Ok(())
    }
}
