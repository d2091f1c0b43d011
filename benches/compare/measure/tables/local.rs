//! Two processes on one machine without an emulated path, from `benches/compare/peers`.

use std::collections::{BTreeMap, BTreeSet};

use aqueduct_benchkit::figure::Figure;
use aqueduct_benchkit::statistics::row;

use crate::Outcome;
use crate::better::Better::{self, Higher, Lower};
use crate::results::Results;
use crate::run::{Run, execute};
use crate::table::{Part, Table};

pub(super) const PLAINTEXT: Table = Table {
    name: "plaintext",
    help: "One machine, in plaintext",
    programs: &["peers", "ip"],
    measure: |run| measure(run, PLAINTEXT_ROWS, &[]),
    render: plaintext,
};

pub(super) const ENCRYPTED: Table = Table {
    name: "encrypted",
    help: "One machine, with encryption",
    programs: &["peers", "ip"],
    measure: |run| measure(run, ENCRYPTED_ROWS, &QUINN),
    render: encrypted,
};

/// A row: its label, and the scenario and metric of `benches/compare/peers` that it shows.
#[derive(Clone, Copy)]
struct Workload(&'static str, &'static str, &'static str, Better);

const BULK: Workload = Workload("Bulk, veth, MB/s", "veth", "MB/s", Higher);
const BULK_CPU: Workload = Workload("Bulk, veth, CPU s/GiB", "veth", "CPU s/GiB", Lower);
const RTT: Workload = Workload(
    "64 B round trip, loopback, µs",
    "ping-pong",
    "p50 us",
    Lower,
);
const CONNECTS: Workload = Workload("Sequential connects/s", "connects", "a second", Higher);
const IDLE: Workload = Workload(
    "Server bytes per idle connection",
    "idle",
    "server, B",
    Lower,
);

/// The variants of aqueduct and of kernel TCP that a row compares.
type Pair = [&'static str; 2];
const BLOCKING: Pair = ["aqueduct", "kernel TCP, cubic"];
const NO_SPIN: Pair = ["aqueduct, no spin", "kernel TCP, cubic"];
const USUAL_BUFFER: Pair = ["aqueduct, tokio, stock", "tokio TCP"];
const TOKIO: Pair = ["aqueduct, tokio", "tokio TCP"];
const MIO: Pair = ["aqueduct, mio", "mio TCP"];
const RPC: Pair = ["aqueduct RPC", "framing on TCP"];

#[rustfmt::skip]
const PLAINTEXT_ROWS: &[(Workload, Pair)] = &[
    (BULK, BLOCKING),
    (BULK_CPU, BLOCKING),
    (Workload("A download on tokio, CPU s/GiB", "downloads-1", "CPU s/GiB", Lower), TOKIO),
    (Workload("A download on blocking threads, CPU s/GiB", "downloads-1", "CPU s/GiB", Lower), BLOCKING),
    (Workload("A download on mio, CPU s/GiB", "downloads-1", "CPU s/GiB", Lower), MIO),
    (Workload("16 downloads at once on tokio, CPU s/GiB", "downloads-16", "CPU s/GiB", Lower), TOKIO),
    (RTT, BLOCKING),
    (Workload("64 B round trip without busy polling, µs", "ping-pong", "p50 us", Lower), NO_SPIN),
    (Workload("Round trip with one CPU busy, µs", "busy-ping-pong", "p50 us", Lower), BLOCKING),
    (Workload("Round trip with one CPU busy, p99 in µs", "busy-ping-pong", "p99 us", Lower), BLOCKING),
    (Workload("tokio round trip with one CPU busy, µs", "busy-ping-pong", "p50 us", Lower), TOKIO),
    (Workload("tokio round trip with one CPU busy, p99 in µs", "busy-ping-pong", "p99 us", Lower), TOKIO),
    (Workload("Blocking echoes/s, 1 connection", "echo-1", "a second", Higher), BLOCKING),
    (Workload("Blocking echoes/s, 2 connections", "echo-2", "a second", Higher), BLOCKING),
    (Workload("Blocking echoes/s, 16 connections", "echo-16", "a second", Higher), BLOCKING),
    (Workload("tokio echoes/s, 1 connection", "echo-1", "a second", Higher), TOKIO),
    (Workload("tokio echoes/s, 2 connections", "echo-2", "a second", Higher), TOKIO),
    (Workload("tokio echoes/s, 16 connections", "echo-16", "a second", Higher), TOKIO),
    (Workload("tokio echoes/s, 64 connections", "echo-64", "a second", Higher), TOKIO),
    (Workload("tokio echoes/s, 1,000 connections", "echo-1000", "a second", Higher), TOKIO),
    (Workload("tokio echoes/s, 10,000 connections", "echo-10000", "a second", Higher), TOKIO),
    (Workload("tokio echoes/s, 1,000 connections, usual buffer", "echo-1000", "a second", Higher), USUAL_BUFFER),
    (Workload("tokio echoes/s, 10,000 connections, usual buffer", "echo-10000", "a second", Higher), USUAL_BUFFER),
    (Workload("mio echoes/s, 64 connections", "echo-64", "a second", Higher), MIO),
    (Workload("axum requests/s, 64 connections", "http", "a second", Higher), TOKIO),
    (Workload("tokio RPC of 100 B or bare frames on TCP, CPU µs", "calls-1", "CPU us", Lower), RPC),
    (Workload("RPC of 100 B, 64 callers, CPU µs", "calls-64", "CPU us", Lower), RPC),
    (Workload("RPC of 4 MiB, one caller, CPU µs", "large-calls", "CPU us", Lower), RPC),
    (Workload("CPU µs per request at 1,000/s", "paced-1000", "CPU us", Lower), BLOCKING),
    (Workload("CPU µs per 20 B write", "small-writes", "CPU us", Lower), BLOCKING),
    (Workload("128 processes upload, CPU s/GiB", "incast", "CPU s/GiB", Lower), BLOCKING),
    (CONNECTS, BLOCKING),
    (Workload("Thread and connection per request, µs", "thread-per-connection", "us per request", Lower), BLOCKING),
    (IDLE, BLOCKING),
];

#[rustfmt::skip]
const ENCRYPTED_ROWS: &[(Workload, Pair)] = &[
    (BULK, [SECURE, TLS]),
    (BULK_CPU, [SECURE, TLS]),
    (RTT, [SECURE, TLS]),
    (Workload("Sequential connects/s, full handshakes", "connects", "a second", Higher), [SECURE, TLS]),
    (Workload("Sequential connects/s with `Security::new`", "connects", "a second", Higher), [PINNED, TLS]),
    (Workload("Connects/s if TLS resumes its sessions", "connects", "a second", Higher), [SECURE, RESUMED]),
    (IDLE, [SECURE, TLS]),
];
const SECURE: &str = "aqueduct, secure";
const PINNED: &str = "aqueduct, pinned keys";
const TLS: &str = "rustls over TCP";
const RESUMED: &str = "rustls over TCP, resumed";
const QUINN: [&str; 2] = ["quinn", "quinn, one thread"];

/// Runs each scenario with the variants of its rows, and with `others`.
fn measure(run: &Run<'_>, rows: &[(Workload, Pair)], others: &[&str]) -> Outcome<()> {
    let mut scenarios = BTreeMap::<&str, BTreeSet<&str>>::new();
    for (Workload(_, scenario, ..), pair) in rows {
        let variants = scenarios.entry(scenario).or_default();
        variants.extend(pair.iter().chain(others));
    }
    for (scenario, variants) in scenarios {
        let mut command = run.benchmark("peers", rounds(scenario))?;
        command.args(["--scenario", scenario, "--idle=2000"]);
        command.args(variants.iter().flat_map(|name| ["--only", name]));
        command.arg("--out").arg(run.results);
        execute(command.arg("--results").arg(run.file(scenario)))?;
    }
    Ok(())
}

fn rounds(scenario: &str) -> u64 {
    match scenario {
        // These take long to open their connections.
        "idle" | "echo-10000" | "incast" => 3,
        _ => 7,
    }
}

impl Workload {
    fn figure(self, results: &Results, variant: &str) -> Outcome<Figure> {
        let Workload(_, scenario, metric, _) = self;
        results.figure_of(rounds(scenario), scenario, variant, metric)
    }

    /// Returns quinn's figure on the tokio runtime that suits it better.
    fn quinn(self, results: &Results) -> Outcome<Figure> {
        let Workload(_, scenario, _, better) = self;
        let [threads, single] = QUINN.map(|variant| self.figure(results, variant));
        if scenario == IDLE.1 {
            return threads;
        }
        Ok(better.of(&threads?, &single?).clone())
    }
}

fn plaintext(results: &Results) -> Outcome<Vec<Part>> {
    let mut rows = Vec::new();
    for &(workload @ Workload(label, .., better), [ours, tcp]) in PLAINTEXT_ROWS {
        let ours = workload.figure(results, ours)?;
        let tcp = workload.figure(results, tcp)?;
        let ratio = better.ratio(&ours, &tcp);
        rows.push(row(label, [ours.short(), tcp.short(), ratio]));
    }
    let head = ["Plaintext", "aqueduct", "TCP", "Ratio"];
    Ok(vec![Part::table(&head, &rows)])
}

fn encrypted(results: &Results) -> Outcome<Vec<Part>> {
    let mut rows = Vec::new();
    for &(workload @ Workload(label, .., better), [ours, tls]) in ENCRYPTED_ROWS {
        let ours = workload.figure(results, ours)?;
        let compare = |other: Figure| (other.short(), better.ratio(&ours, &other));
        let (quinn, to_quinn) = match tls {
            RESUMED => Default::default(),
            _ => compare(workload.quinn(results)?),
        };
        let (tls, to_tls) = compare(workload.figure(results, tls)?);
        rows.push(row(label, [ours.short(), tls, quinn, to_tls, to_quinn]));
    }
    let head = [
        "Encrypted",
        "aqueduct",
        "TLS",
        "quinn",
        "Ratio to TLS",
        "To quinn",
    ];
    Ok(vec![Part::table(&head, &rows)])
}
