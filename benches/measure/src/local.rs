//! The tables of `benches/peers`: two processes on one machine, without an emulated path.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use crate::Outcome;
use crate::figure::Better::{self, Higher, Lower};
use crate::figure::Figure;
use crate::page::{Row, row, table};

/// A row: its label, and the scenario and figure of `benches/peers` that it shows.
#[derive(Clone, Copy)]
struct Workload(&'static str, &'static str, &'static str, Better);

const BULK: Workload = Workload("Bulk, veth, MB/s", "veth", "MB/s", Higher);
const BULK_CPU: Workload = Workload("Its CPU time, s/GiB", "veth", "CPU s/GiB", Lower);
const RTT: Workload = Workload(
    "64 B round trip, loopback, µs",
    "ping-pong",
    "p50 us",
    Lower,
);
const ECHO: Workload = Workload(
    "tokio echoes/s, 64 connections",
    "echo-64",
    "a second",
    Higher,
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

#[rustfmt::skip]
const PLAINTEXT: [(Workload, Pair); 20] = [
    (BULK, BLOCKING),
    (BULK_CPU, BLOCKING),
    (RTT, BLOCKING),
    (Workload("The same without busy polling", "ping-pong", "p50 us", Lower), NO_SPIN),
    (Workload("Round trip with one CPU busy, µs", "busy-ping-pong", "p50 us", Lower), BLOCKING),
    (Workload("Its p99", "busy-ping-pong", "p99 us", Lower), BLOCKING),
    (Workload("The same on tokio, µs", "busy-ping-pong", "p50 us", Lower), TOKIO),
    (Workload("Its p99", "busy-ping-pong", "p99 us", Lower), TOKIO),
    (ECHO, TOKIO),
    (Workload("The same, 1,000", "echo-1000", "a second", Higher), TOKIO),
    (Workload("The same, 10,000", "echo-10000", "a second", Higher), TOKIO),
    (Workload("With the usual socket buffer, 1,000", "echo-1000", "a second", Higher), USUAL_BUFFER),
    (Workload("With the usual socket buffer, 10,000", "echo-10000", "a second", Higher), USUAL_BUFFER),
    (Workload("axum requests/s, 64 connections", "http", "a second", Higher), TOKIO),
    (Workload("CPU µs per request at 1,000/s", "paced-1000", "CPU us", Lower), BLOCKING),
    (Workload("CPU µs per 20 B write", "small-writes", "CPU us", Lower), BLOCKING),
    (Workload("128 processes upload, CPU s/GiB", "incast", "CPU s/GiB", Lower), BLOCKING),
    (CONNECTS, BLOCKING),
    (Workload("Thread and connection per request, µs", "thread-per-connection", "us per request", Lower), BLOCKING),
    (IDLE, BLOCKING),
];

#[rustfmt::skip]
const ENCRYPTED: [(Workload, Pair); 7] = [
    (BULK, [SECURE, TLS]),
    (BULK_CPU, [SECURE, TLS]),
    (RTT, [SECURE, TLS]),
    (Workload("Sequential connects/s, full handshakes", "connects", "a second", Higher), [SECURE, TLS]),
    (Workload("The same with `Security::new`", "connects", "a second", Higher), [PINNED, TLS]),
    (Workload("Connects/s if TLS resumes its sessions", "connects", "a second", Higher), [SECURE, RESUMED]),
    (IDLE, [SECURE, TLS]),
];
const SECURE: &str = "aqueduct, secure";
const PINNED: &str = "aqueduct, pinned keys";
const TLS: &str = "rustls over TCP";
const RESUMED: &str = "rustls over TCP, resumed";
const QUINN: [&str; 2] = ["quinn", "quinn, one thread"];

/// The variants to run in each scenario.
pub(crate) type Scenarios = BTreeMap<&'static str, BTreeSet<&'static str>>;

pub(crate) fn plaintext_scenarios() -> Scenarios {
    let mut scenarios = Scenarios::new();
    for (Workload(_, scenario, ..), pair) in PLAINTEXT {
        scenarios.entry(scenario).or_default().extend(pair);
    }
    scenarios
}

pub(crate) fn encrypted_scenarios() -> Scenarios {
    let mut scenarios = Scenarios::new();
    for (Workload(_, scenario, ..), pair) in ENCRYPTED {
        let variants = [pair, QUINN].concat();
        scenarios.entry(scenario).or_default().extend(variants);
    }
    scenarios
}

pub(crate) fn rounds(scenario: &str) -> usize {
    match scenario {
        // These take long to open their connections.
        "idle" | "echo-10000" | "incast" => 3,
        _ => 7,
    }
}

#[derive(Deserialize)]
struct Record {
    scenario: String,
    variant: String,
    figures: BTreeMap<String, f64>,
    failure: Option<String>,
}

/// The results, in the order of their rounds.
pub(crate) struct Local(Vec<Record>);

impl Local {
    pub(crate) fn parse(text: &str) -> Outcome<Local> {
        let records = text.lines().map(serde_json::from_str);
        Ok(Local(records.collect::<Result<_, _>>()?))
    }

    fn figure(&self, Workload(_, scenario, name, _): Workload, variant: &str) -> Outcome<Figure> {
        let title = format!("{scenario}, {variant}");
        let mut values = Vec::new();
        // The results file has `echo64` where the flag has `echo-64`.
        let key = |scenario: &str| scenario.replace('-', "");
        for record in &self.0 {
            if key(&record.scenario) == key(scenario) && record.variant == variant {
                if let Some(failure) = &record.failure {
                    return Err(format!("{title}: {failure}").into());
                }
                values.extend(record.figures.get(name));
            }
        }
        Figure::new(&title, rounds(scenario), values)
    }

    /// Returns quinn's figure on the tokio runtime that suits it better.
    fn quinn(&self, workload: Workload) -> Outcome<Figure> {
        let Workload(_, scenario, _, better) = workload;
        let threads = self.figure(workload, QUINN[0])?;
        if scenario == IDLE.1 {
            return Ok(threads);
        }
        let single = self.figure(workload, QUINN[1])?;
        let single_is_better = (single.median() > threads.median()) == (better == Higher);
        Ok(if single_is_better { single } else { threads })
    }

    pub(crate) fn plaintext_table(&self) -> Outcome<String> {
        let mut rows = Vec::new();
        for (workload @ Workload(label, .., better), [ours, tcp]) in PLAINTEXT {
            let (ours, tcp) = (self.figure(workload, ours)?, self.figure(workload, tcp)?);
            rows.push(row(
                label,
                [ours.short(), tcp.short(), ours.ratio_to(&tcp, better)],
            ));
        }
        Ok(table(&["Plaintext", "aqueduct", "TCP", "Ratio"], rows))
    }

    pub(crate) fn encrypted_table(&self) -> Outcome<String> {
        let mut rows = Vec::new();
        for (workload @ Workload(label, .., better), [ours, tls]) in ENCRYPTED {
            let ours = self.figure(workload, ours)?;
            let compare = |other: Figure| (other.short(), ours.ratio_to(&other, better));
            let (quinn, to_quinn) = match tls {
                RESUMED => Default::default(),
                _ => compare(self.quinn(workload)?),
            };
            let (tls, to_tls) = compare(self.figure(workload, tls)?);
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
        Ok(table(&head, rows))
    }

    /// Returns a row of the README, with the columns aqueduct, TCP, quinn and kcptun.
    pub(crate) fn plaintext_headline(&self) -> Outcome<Row> {
        let [ours, tcp] = TOKIO.map(|variant| self.figure(ECHO, variant));
        let label = format!("{} (plaintext)", ECHO.0);
        Ok(row(label, [&ours?.short(), &tcp?.short(), "", ""]))
    }

    pub(crate) fn encrypted_headline(&self) -> Outcome<Row> {
        let [ours, tls] = [SECURE, TLS].map(|variant| self.figure(BULK, variant));
        let quinn = self.quinn(BULK)?.short();
        Ok(row(BULK.0, [&ours?.short(), &tls?.short(), &quinn, ""]))
    }
}
