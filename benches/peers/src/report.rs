//! Formats the results as Markdown tables.

use std::fmt::Write;
use std::fs;
use std::io;
use std::path::Path;

use crate::peers::{VARIANTS, Variant};
use crate::results::{Results, median};
use crate::scenarios::Scenario;

/// The layout of one scenario's table.
pub(crate) struct Table {
    pub(crate) scenario: Scenario,
    pub(crate) title: &'static str,
    /// The names of the metrics. The first is compared with the baseline.
    pub(crate) figures: &'static [&'static str],
    /// The number of decimal places.
    digits: usize,
}

const ECHO: &[&str] = &["a second", "server CPU us", "client CPU us", "server KiB"];
const IDLE: &[&str] = &[
    "server, B",
    "server, user B",
    "server, kernel B",
    "server, wake-ups",
    "client, user B",
    "client, kernel B",
    "CPU while idle, %",
];

#[rustfmt::skip]
pub(crate) const TABLES: &[Table] = &[
    table(Scenario::Echo64, "Echo of 256 B, 64 connections", ECHO, 1),
    table(Scenario::Echo1000, "Echo of 256 B, 1,000 connections", ECHO, 1),
    table(Scenario::Echo10000, "Echo of 256 B, 10,000 connections", ECHO, 1),
    table(Scenario::Http, "axum, HTTP/1.1, 64 connections", &["a second"], 0),
    table(Scenario::ThreadPerConnection, "A thread and a connection per request", &["us per request"], 0),
    table(Scenario::Incast, "128 processes upload (or `--senders`)", &["CPU s/GiB", "MB/s", "retransmitted, %", "Jain"], 2),
    table(Scenario::SmallWrites, "Unbuffered writes of 20 B, for each", &["CPU us"], 2),
    table(Scenario::Paced1000, "1,000 requests per second, for each", &["CPU us"], 0),
    table(Scenario::Paced10000, "10,000 requests per second, for each", &["CPU us"], 0),
    table(Scenario::Bulk, "Bulk, loopback, writes of 64 KiB", &["MB/s", "CPU s/GiB"], 2),
    table(Scenario::Veth, "Bulk, veth with MTU 1500, writes of 64 KiB", &["MB/s", "CPU s/GiB"], 2),
    table(Scenario::PingPong, "Ping-pong of 64 B, loopback", &["p50 us", "p99 us"], 1),
    table(Scenario::BusyPingPong, "The same with one free CPU", &["p50 us", "p99 us"], 1),
    table(Scenario::Connects, "Connect, one byte each way, close; one after the other", &["a second"], 0),
    table(Scenario::Connects64, "The same, 64 at once", &["a second"], 0),
    table(Scenario::Many, "Connections that send at once (1,000, or `--many`)", &["MB/s", "Jain"], 3),
    table(Scenario::Idle, "Idle connections (10,000, or `--idle`), for each", IDLE, 0),
];

const fn table(
    scenario: Scenario,
    title: &'static str,
    figures: &'static [&'static str],
    digits: usize,
) -> Table {
    Table {
        scenario,
        title,
        figures,
        digits,
    }
}

/// Writes `peers.md` and `peers.svg` into the directory.
///
/// # Errors
///
/// Fails if a file cannot be written.
pub(crate) fn write(results: &Results, directory: &Path) -> io::Result<String> {
    fs::create_dir_all(directory)?;
    let mut text = format!("{}\n", machine());
    for table in TABLES {
        // Writing to a string does not fail.
        let _ = write_table(results, table, &mut text);
    }
    fs::write(directory.join("peers.md"), &text)?;
    Ok(text)
}

/// Describes this machine's CPUs and kernel.
fn machine() -> String {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let processors = read("/proc/cpuinfo");
    let model = processors
        .lines()
        .find_map(|line| line.strip_prefix("model name"))
        .map_or("unknown processor", |line| {
            line.trim_start_matches([' ', '\t', ':'])
        });
    let count = std::thread::available_parallelism().map_or(0, usize::from);
    let kernel = read("/proc/sys/kernel/osrelease");
    format!(
        "{count} processors ({model}), Linux {}, {} {}. Medians, with the least and the most.",
        kernel.trim(),
        env!("CARGO_PKG_NAME"),
        env!("CARGO_PKG_VERSION"),
    )
}

/// Returns the variants that have results for this table.
pub(crate) fn rows<'r>(
    results: &'r Results,
    table: &'r Table,
) -> impl Iterator<Item = &'static Variant> + 'r {
    VARIANTS.iter().filter(|variant| {
        let outcomes = results.all.iter();
        outcomes
            .filter(|one| one.scenario == table.scenario)
            .any(|one| one.variant == variant.name)
    })
}

fn write_table(results: &Results, table: &Table, text: &mut String) -> std::fmt::Result {
    let rows: Vec<_> = rows(results, table).collect();
    let Some(first) = rows.first() else {
        return Ok(());
    };
    let compared = median(&results.values(table.scenario, first.name, table.figures[0]));
    let names = table.figures.join(" | ");
    writeln!(text, "\n| {} | {names} | of {} |", table.title, first.name)?;
    writeln!(text, "|---|{}---:|", "---:|".repeat(table.figures.len()))?;
    for variant in rows {
        if let Some(failure) = results.failure(table.scenario, variant.name) {
            writeln!(text, "| {}: {failure} |", variant.name)?;
            continue;
        }
        write!(text, "| {} |", variant.name)?;
        for figure in table.figures {
            let values = results.values(table.scenario, variant.name, figure);
            write!(text, " {} |", shown(&values, digits(table, figure)))?;
        }
        let own = median(&results.values(table.scenario, variant.name, table.figures[0]));
        let ratio = own / compared;
        if ratio.is_finite() {
            writeln!(text, " {ratio:.2} |")?;
        } else {
            writeln!(text, " - |")?;
        }
    }
    Ok(())
}

/// Returns the number of decimal places for a metric. Rates are shown as whole numbers.
fn digits(table: &Table, figure: &str) -> usize {
    match figure {
        "MB/s" | "a second" => 0,
        "CPU while idle, %" => 2,
        _ => table.digits,
    }
}

fn shown(sorted: &[f64], digits: usize) -> String {
    match sorted {
        [] => "-".to_owned(),
        [one] => format!("{one:.digits$}"),
        [first, .., last] => {
            format!(
                "{:.digits$} ({first:.digits$}-{last:.digits$})",
                median(sorted)
            )
        }
    }
}
