//! The published tables: which programs each needs, and what it changes in the pages.

use std::fs;
use std::path::Path;

use clap::ValueEnum;

use crate::local::Local;
use crate::page::{self, Page};
use crate::paths::Paths;
use crate::recorded::Recorded;
use crate::{Outcome, plot, printed, run, traces};

/// A table of docs/BENCHMARKS.md, or the plots of docs/TRACES.md.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Table {
    /// Goodput under loss
    Loss,
    /// Message latency
    Messages,
    /// Difficult paths
    Difficult,
    /// Beside a CUBIC flow
    Competition,
    /// Shared links
    Shared,
    /// Recorded links
    Recorded,
    /// One machine, in plaintext
    Plaintext,
    /// One machine, with encryption
    Encrypted,
    /// An overloaded server
    Overload,
    /// An overloaded server whose clients share nothing
    Fleet,
    /// Instruction counts
    Instructions,
    /// The `aqueduct` command
    Command,
    /// Logins and keystrokes, compared with ssh and mosh
    Ssh,
    /// The store, compared with etcd
    Etcd,
    /// A chain, compared with the store
    Chain,
    /// The pause after a node is killed
    Failover,
    /// The plots of docs/TRACES.md
    Traces,
}

impl Table {
    /// Returns the name of its argument, of its directory of results, and of its region in the page.
    pub(crate) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// Returns the programs that its measurement runs.
    pub(crate) fn programs(self) -> &'static [&'static str] {
        match self {
            Table::Loss | Table::Messages => &["aqueduct-path", "linkem", "kcptun-server"],
            Table::Difficult | Table::Competition | Table::Recorded => &["aqueduct-path", "linkem"],
            Table::Plaintext | Table::Encrypted => &["aqueduct-peers", "ip"],
            Table::Overload => &["overload"],
            Table::Fleet => &["fleet", "ip"],
            Table::Instructions => &["instructions", "perf", "valgrind"],
            Table::Command => &[
                "aqueduct",
                "linkem",
                "ip",
                "iperf3",
                "jq",
                "kcptun-server",
                "python3",
                "redis-server",
                "rsync",
                "sshd",
            ],
            Table::Ssh => &["aqueduct", "linkem", "ip", "mosh", "python3", "sshd"],
            Table::Shared => &["aqueduct", "linkem", "ip", "nft", "python3", "ssh-keygen"],
            Table::Etcd => &["aqueduct-etcd", "linkem", "etcd", "ip", "nft"],
            Table::Chain => &["chain_versus_raft"],
            Table::Failover => &["aqueduct"],
            Table::Traces => &["aqueduct", "sim_trace"],
        }
    }

    /// Rewrites the table, its plot and its figures in the README from the directory `results`.
    pub(crate) fn publish(self, results: &Path) -> Outcome<()> {
        let read = |name: &str| {
            let file = results.join(name);
            fs::read_to_string(&file).map_err(|error| format!("{}: {error}", file.display()))
        };
        let (mut readme, mut picture) = (Page::read(page::README)?, None);
        let table = match self {
            Table::Loss => {
                let paths = Paths::parse(&read(run::RECORDS)?)?;
                readme.set_row(&paths.loss_headline()?)?;
                picture = Some((plot::GOODPUT, plot::goodput(&paths)?));
                paths.loss_table()?
            }
            Table::Messages => {
                let paths = Paths::parse(&read(run::RECORDS)?)?;
                readme.set_row(&paths.message_headline()?)?;
                readme.set_region("caption", &paths.caption()?)?;
                picture = Some((plot::LATENCY, plot::latency(&paths)?));
                paths.message_table()?
            }
            Table::Difficult => Paths::parse(&read(run::RECORDS)?)?.difficult_table()?,
            Table::Competition => Paths::parse(&read(run::RECORDS)?)?.competition_table()?,
            Table::Recorded => {
                let recorded = Recorded::parse(&read(run::OUTPUT)?)?;
                picture = Some((plot::RECORDED, plot::recorded(&recorded)?));
                recorded.table()
            }
            Table::Plaintext => {
                let local = Local::parse(&read(run::RECORDS)?)?;
                readme.set_row(&local.plaintext_headline()?)?;
                local.plaintext_table()?
            }
            Table::Encrypted => {
                let local = Local::parse(&read(run::RECORDS)?)?;
                readme.set_row(&local.encrypted_headline()?)?;
                local.encrypted_table()?
            }
            Table::Overload | Table::Fleet => format!("{}\n", read(run::OUTPUT)?.trim()),
            Table::Instructions => {
                printed::instructions(&(read(run::OUTPUT)? + &read(run::SYSTEM_CALLS)?))?
            }
            Table::Command => printed::command(&(read(run::OUTPUT)? + &read(run::RSYNC)?))?,
            Table::Ssh => printed::ssh(&read(run::OUTPUT)?)?,
            Table::Shared => printed::shared(&read(run::OUTPUT)?)?,
            Table::Etcd => printed::etcd(&read(run::OUTPUT)?)?,
            Table::Chain => printed::chain(&read(run::OUTPUT)?)?,
            Table::Failover => printed::failover(&[read(run::KV_KILLS)?, read(run::CHAIN_KILLS)?])?,
            Table::Traces => return traces::publish(results),
        };
        let mut benchmarks = Page::read(page::BENCHMARKS)?;
        benchmarks.set_region(&self.name(), &format!("{table}\n{}", read(run::MACHINE)?))?;
        if let Some((file, svg)) = picture {
            fs::write(file, svg)?;
        }
        benchmarks.write()?;
        readme.write()?;
        println!("wrote the table `{}`", self.name());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::programs::{BUILDS, TOOLS};

    #[test]
    fn every_table_has_a_region_and_known_programs() {
        let page = include_str!("../../../docs/BENCHMARKS.md");
        for table in Table::value_variants() {
            let region = format!("<!-- {} -->", table.name());
            assert!(
                *table == Table::Traces || page.contains(&region),
                "{region}"
            );
            for program in table.programs() {
                let built = BUILDS.iter().map(|it| it.0);
                let mut known = built.chain(TOOLS.iter().map(|it| it.0));
                assert!(known.any(|name| name == *program), "{program}");
            }
        }
    }
}
