//! The replicated store and the chain.

use aqueduct_benchkit::records::Records;
use aqueduct_benchkit::statistics::row;
use serde::Deserialize;

use crate::Outcome;
use crate::better::Better::Higher;
use crate::results::Results;
use crate::run::{Run, output};
use crate::table::{Part, Table};

const ROUNDS: u64 = 5;

pub(super) const ETCD: Table = Table {
    name: "etcd",
    help: "The store, compared with etcd",
    programs: &["kv_versus_etcd", "linkem", "etcd", "ip", "nft"],
    measure: |run| {
        let mut command = run.benchmark("kv_versus_etcd", ROUNDS)?;
        command.arg("--linkem").arg(run.programs.path("linkem")?);
        run.record(command.arg("--data").arg(run.results))
    },
    render: etcd,
};

/// The name and the label of each workload of the comparison with etcd.
const WORKLOADS: &[(&str, &str)] = &[
    ("single", "One client"),
    ("distinct", "Distinct keys"),
    ("one-key", "One key"),
    ("leased", "Keys with leases"),
    ("leased-distant", "Keys with leases at 40 ms"),
    ("lossy", "Distinct keys at 40 ms and 2% loss"),
    ("lossy-large", "Values of 100 kB at 40 ms and 2% loss"),
];

fn etcd(results: &Results) -> Outcome<Vec<Part>> {
    let mut rows = Vec::new();
    for &(case, label) in WORKLOADS {
        let rate = |system| results.figure_of(ROUNDS, case, system, "Writes/s");
        let (ours, etcd) = (rate("aqueduct")?, rate("etcd")?);
        let ratio = Higher.ratio(&ours, &etcd);
        rows.push(row(label, [ours.short(), etcd.short(), ratio]));
    }
    let head = ["Workload", "aqueduct, writes/s", "etcd", "Ratio"];
    Ok(vec![Part::table(&head, &rows)])
}

pub(super) const CHAIN: Table = Table {
    name: "chain",
    help: "A chain, compared with the store",
    programs: &["chain_versus_raft"],
    measure: |run| {
        let mut command = run.benchmark("chain_versus_raft", ROUNDS)?;
        run.record(command.arg("--time-ms=1000"))
    },
    render: chain,
};

/// Each row's label, its case, and the two systems whose ratio it shows.
#[rustfmt::skip]
const COMPARISONS: &[(&str, &str, [&str; 2])] = &[
    ("Writes, 64 clients", "writes, 64 clients", ["chain", "Raft"]),
    ("Writes, one client", "writes, 1 client", ["chain", "Raft"]),
    ("Writes, one client, 10 ms RTT", "writes, 10 ms RTT", ["chain", "Raft"]),
    ("Linearizable reads at 10 ms RTT", "reads, 10 ms RTT", ["chain, any replica", "Raft"]),
    ("1 kB reads at any replica, relative to the tail", "1 kB reads, 20 Mbit/s each", ["chain, any replica", "chain"]),
];

fn chain(results: &Results) -> Outcome<Vec<Part>> {
    let mut rows = Vec::new();
    for &(label, case, systems) in COMPARISONS {
        let ratio = |metric| {
            let [own, baseline] = systems.map(|it| results.figure_of(ROUNDS, case, it, metric));
            Outcome::Ok(format!("{:.2}", own?.over(&baseline?)))
        };
        rows.push(row(label, [ratio("Requests/s")?, ratio("Median, µs")?]));
    }
    let head = ["Chain, relative to the store", "Rate", "Latency"];
    Ok(vec![Part::table(&head, &rows)])
}

pub(super) const FAILOVER: Table = Table {
    name: "failover",
    help: "The pause after a node is killed",
    programs: &["aqueduct"],
    measure: |run| DEMOS.iter().try_for_each(|it| demo(run, it.0)),
    render: failover,
};

/// Each subcommand that has a demo, and the label of its row.
const DEMOS: [(&str, &str); 2] = [
    ("kv", "The store's leader"),
    ("chain", "A replica of a chain"),
];
const KILLS: u64 = 9;

/// The object that a demo prints after each kill.
#[derive(Deserialize)]
struct Kill {
    round: u64,
    seconds: f64,
}

/// Records the pauses that a demo reports. It is a part of the command, so it writes no records.
fn demo(run: &Run<'_>, name: &str) -> Outcome<()> {
    run.once(name, |file| {
        let mut command = run.programs.command("aqueduct")?;
        let lines = output(command.args([name, "demo", "--json", &format!("--rounds={KILLS}")]))?;
        let mut records = Records::resume(file)?;
        for Kill { round, seconds } in lines.lines().flat_map(serde_json::from_str) {
            records.add("kill", name, round, [("Pause, ms", seconds * 1e3)])?;
        }
        Ok(())
    })
}

fn failover(results: &Results) -> Outcome<Vec<Part>> {
    let mut rows = Vec::new();
    for (name, label) in DEMOS {
        let pause = results.figure_of(KILLS, "kill", name, "Pause, ms")?;
        rows.push(row(label, [pause]));
    }
    let head = ["Killed", "Until the next write, ms"];
    Ok(vec![Part::table(&head, &rows)])
}
