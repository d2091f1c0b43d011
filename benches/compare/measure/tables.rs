//! The published tables. Each is described in one place, with its programs, its run and its rows.

mod command;
mod congestion;
mod fade;
mod fleet;
mod instructions;
mod local;
mod lossy;
mod recorded;
mod replication;
mod traces;
mod transfers;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};

use crate::table::Table;

pub(crate) const ALL: &[Table] = &[
    transfers::TABLE,
    lossy::LOSS,
    lossy::MESSAGES,
    lossy::DATA_LOSS,
    fade::TABLE,
    congestion::DIFFICULT,
    congestion::COMPETITION,
    command::SHARED,
    recorded::TABLE,
    local::PLAINTEXT,
    local::ENCRYPTED,
    fleet::TABLE,
    instructions::TABLE,
    command::COMMAND,
    command::POSTGRES,
    command::SSH,
    replication::ETCD,
    replication::CHAIN,
    replication::FAILOVER,
    traces::TABLE,
];
/// The name of the table that needs `--recordings`.
pub(crate) const RECORDED: &str = recorded::TABLE.name;

/// Returns the parser of a table's name on the command line.
pub(crate) fn parser() -> impl TypedValueParser<Value = Table> {
    let names = ALL
        .iter()
        .map(|it| PossibleValue::new(it.name).help(it.help));
    let find = |name: String| ALL.iter().find(|it| it.name == name).copied().ok_or(name);
    PossibleValuesParser::new(names).try_map(find)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::programs::{BUILDS, TOOLS};

    #[test]
    fn every_table_has_a_region_and_known_programs() {
        let page = concat!(
            include_str!("../../../docs/reference/RESULTS.md"),
            include_str!("../../README.md")
        );
        for table in ALL {
            let region = format!("<!-- {} -->", table.name);
            assert!(
                table.name == traces::TABLE.name || page.contains(&region),
                "{region}"
            );
            for program in table.programs {
                let built = BUILDS.iter().map(|it| it.0);
                let mut known = built.chain(TOOLS.iter().map(|it| it.0));
                assert!(known.any(|name| name == *program), "{program}");
            }
        }
    }
}
