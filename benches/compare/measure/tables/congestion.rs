//! The default congestion controller compared with kernel BBR, from `benches/compare/path`.

use aqueduct_benchkit::statistics::row;

use crate::Outcome;
use crate::better::Better::Higher;
use crate::results::Results;
use crate::table::{Part, Table};

const STACKS: [&str; 2] = ["aqueduct:default", "tcp:bbr"];

pub(super) const DIFFICULT: Table = Table {
    name: "difficult",
    help: "Difficult paths",
    programs: &["path", "linkem"],
    measure: |run| run.plan(&["difficult", "--seconds=10"]),
    render: difficult,
};

const PATHS: &[&str] = &[
    "20 Mbit/s, 40 ms, 1 BDP, 20% loss",
    "50 Mbit/s, 20 ms, 2 BDP, 10 ms jitter, 2% loss in bursts of 5",
    "100 Mbit/s, 20 ms, 0.1 BDP, 10 ms jitter",
    "200 Mbit/s, 1 ms, 4 BDP, 2% loss",
    "500 Mbit/s, 10 ms, 1 BDP",
];

fn difficult(results: &Results) -> Outcome<Vec<Part>> {
    let mut rows = Vec::new();
    for &path in PATHS {
        let goodput = |stack| results.figure(path, stack, "Mbit/s");
        let (ours, tcp) = (goodput(STACKS[0])?, goodput(STACKS[1])?);
        let ratio = Higher.ratio(&ours, &tcp);
        rows.push(row(path, [ours.short(), tcp.short(), ratio]));
    }
    let head = ["Mbit/s on", "aqueduct", "TCP, BBR", "Ratio"];
    Ok(vec![Part::table(&head, &rows)])
}

pub(super) const COMPETITION: Table = Table {
    name: "competition",
    help: "Beside a CUBIC flow",
    programs: &["path", "linkem"],
    measure: |run| run.plan(&["competition", "--seconds=32", "--jobs=3"]),
    render: competition,
};

fn competition(results: &Results) -> Outcome<Vec<Part>> {
    let mut rows = Vec::new();
    for queue in ["0.25 BDP", "1 BDP", "4 BDP"] {
        let path = format!("50 Mbit/s, 40 ms, {queue}, 2 ms jitter");
        let mut cells = Vec::new();
        for stack in STACKS {
            let figure = |metric| results.figure(&path, &format!("{stack} tcp:cubic"), metric);
            cells.push(figure("First flow's share")?.to_string());
            cells.push(figure("Median queuing, ms")?.short());
        }
        rows.push(row(queue, cells));
    }
    let head = [
        "Queue",
        "aqueduct's share",
        "Queuing, ms",
        "Kernel BBR's",
        "Queuing, ms",
    ];
    Ok(vec![Part::table(&head, &rows)])
}
