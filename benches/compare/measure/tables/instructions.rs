//! Instructions, system calls and cache lines per operation.

use std::process::Command;

use aqueduct_benchkit::records::Records;
use aqueduct_benchkit::statistics::{row, table};

use crate::Outcome;
use crate::results::{ROUNDS, Results};
use crate::run::{Run, output};
use crate::table::{Part, Table};

pub(super) const TABLE: Table = Table {
    name: "instructions",
    help: "Instruction counts",
    programs: &["instructions", "perf", "valgrind"],
    measure: count,
    render: instructions,
};

#[derive(Clone, Copy)]
enum Count {
    Instructions,
    SystemCalls,
    CacheLines,
    CallsAtFullSpeed,
}

/// Each row's label, what it counts, and its cases in plaintext, in secure mode and on TCP. An empty
/// name leaves the cell empty.
#[rustfmt::skip]
const ROWS: &[(&str, Count, [&str; 3])] = &[
    ("Server of a tokio echo", Count::Instructions, ["echo", "secure-echo", "tcp-echo"]),
    ("Its system calls", Count::SystemCalls, ["echo", "secure-echo", "tcp-echo"]),
    ("Its cache lines, with 200 connections", Count::CacheLines, ["cold-echo", "", "cold-tcp-echo"]),
    ("Both ends of a connect, one byte and a close", Count::Instructions, ["connect", "", ""]),
    ("Their system calls, outside valgrind", Count::CallsAtFullSpeed, ["connect", "", ""]),
    ("Both ends of an echo, core only", Count::Instructions, ["core-echo", "secure-core-echo", ""]),
    ("Both ends of 64 KiB, core only", Count::Instructions, ["core-batch", "secure-core-batch", ""]),
];

fn count(run: &Run<'_>) -> Outcome<()> {
    run.once("perf", |file| {
        let mut records = Records::resume(file)?;
        for round in 1..=ROUNDS {
            let calls = system_calls_per_connect(run)?;
            records.add("perf", "connect", round, [("System calls", calls)])?;
        }
        Ok(())
    })?;
    run.record(&mut run.benchmark("instructions", ROUNDS)?)
}

/// Counts at full speed. Under valgrind or strace, more timers would expire per connect.
fn system_calls_per_connect(run: &Run<'_>) -> Outcome<f64> {
    let count = |connects: u32| {
        let mut perf = Command::new("perf");
        perf.args(["stat", "-x,", "--log-fd=1", "-e", "raw_syscalls:sys_enter"]);
        perf.arg(run.programs.path("instructions")?);
        // This case is in plaintext, and reads no key.
        perf.args(["connect", "--key=/dev/null"]);
        let text = output(perf.arg(format!("--measured={connects}")))?;
        let mut counts = text.lines().filter_map(|line| line.split_once(','));
        let count = counts.find_map(|(count, _)| count.parse::<f64>().ok());
        Outcome::Ok(count.ok_or(format!("perf counted no system calls: {text}"))?)
    };
    // The difference leaves out the start and the exit of the process.
    let (few, many) = (1_000, 6_000);
    Ok((count(many)? - count(few)?) / f64::from(many - few))
}

fn instructions(results: &Results) -> Outcome<Vec<Part>> {
    let mut rows = Vec::new();
    for &(label, count, names) in ROWS {
        let [plaintext, secure, tcp] = names.map(|name| {
            let figure = |metric| results.figure("callgrind", name, metric);
            Outcome::Ok(match count {
                _ if name.is_empty() => String::new(),
                Count::Instructions => figure("Instructions")?.short(),
                Count::SystemCalls => format!("{:#.2}", figure("System calls")?),
                Count::CacheLines => format!("{:#.0}", figure("Cache lines")?),
                Count::CallsAtFullSpeed => {
                    results.figure("perf", name, "System calls")?.to_string()
                }
            })
        });
        rows.push(row(label, [plaintext?, secure?, tcp?]));
    }
    let head = ["Instructions", "Plaintext", "Secure", "TCP"];
    Ok(vec![Part::Internal(table(&head, &rows))])
}
