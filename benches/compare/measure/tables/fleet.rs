//! A server that has only a share of a CPU.

use aqueduct_benchkit::statistics::row;

use crate::Outcome;
use crate::results::{ROUNDS, Results};
use crate::table::{Part, Table};

const SLOWEST: &str = "Slowest request, ms";
const RATE: &str = "Requests/s";
const FAILED: &str = "Failed clients";

pub(super) const TABLE: Table = Table {
    name: "fleet",
    help: "An overloaded server whose clients share nothing",
    programs: &["fleet", "ip"],
    measure: |run| run.record(&mut run.benchmark("fleet", ROUNDS)?),
    render: fleet,
};

fn fleet(results: &Results) -> Outcome<Vec<Part>> {
    let head @ [_, metrics @ ..] = ["", SLOWEST, RATE, FAILED];
    let mut rows = Vec::new();
    for server in [
        "aqueduct, usual buffer",
        "aqueduct, 4 MiB",
        "quinn, usual buffer",
        "quinn, 4 MiB",
        "TLS on TCP",
    ] {
        let [slowest, rate, failed] = metrics.map(|it| results.figure("2000 clients", server, it));
        let failed = format!("{:.0}", failed?);
        rows.push(row(
            server,
            [slowest?.to_string(), rate?.to_string(), failed],
        ));
    }
    Ok(vec![Part::table(&head, &rows)])
}
