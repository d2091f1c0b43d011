//! Servers that have only a share of a CPU.

use aqueduct_benchkit::statistics::row;

use crate::Outcome;
use crate::results::{ROUNDS, Results};
use crate::table::{Part, Table};

const SLOWEST: &str = "Slowest request, ms";
const RATE: &str = "Requests/s";
const FAILED: &str = "Failed clients";

pub(super) const OVERLOAD: Table = Table {
    name: "overload",
    help: "An overloaded server",
    programs: &["overload"],
    measure: |run| run.record(&mut run.benchmark("overload", ROUNDS)?),
    render: overload,
};

fn overload(results: &Results) -> Outcome<Vec<Part>> {
    let head @ [_, servers @ ..] = ["", "Usual buffer", "4 MiB", "TCP"];
    let mut rows = Vec::new();
    for (connections, percent) in [(250, 10), (500, 10), (2_000, 10), (2_000, 100)] {
        let case = format!("{connections} connections, {percent}% of a CPU");
        let label = format!("{case}; slowest request, ms");
        for (label, metric) in [(&*label, SLOWEST), ("Its requests/s", RATE)] {
            let [usual, large, tcp] = servers.map(|it| results.figure(&case, it, metric));
            rows.push(row(label, [usual?, large?, tcp?]));
        }
    }
    Ok(vec![Part::table(&head, &rows)])
}

pub(super) const FLEET: Table = Table {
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
