//! Performance goals, most of them ratios of medians, and a table of whether a run met them.

use crate::results::{Results, median};
use crate::run::name;
use crate::scenarios::Scenario::{self, *};

use Bound::{AtLeast, AtMost};
use Unit::{Itself, Of, Peer};

const TCP: &str = "kernel TCP, cubic";
const TOKIO: &str = "aqueduct, tokio";
const STOCK: &str = "aqueduct, stock";
const SECURE: &str = "aqueduct, secure";
const CEILING: &str = "bare UDP, CRC, copy";

/// Identifies a result by scenario, variant and metric.
type Measure = (Scenario, &'static str, &'static str);

#[derive(Clone, Copy)]
enum Bound {
    AtLeast(f64),
    AtMost(f64),
}

/// The baseline by which a result is divided.
#[derive(Clone, Copy)]
enum Unit {
    Itself,
    /// The baseline is the same metric, measured for the variant with this name.
    Peer(&'static str),
    Of(Measure),
}

#[rustfmt::skip]
const GOALS: &[(Measure, Bound, Unit)] = &[
    ((ThreadPerConnection, "aqueduct", "us per request"), AtMost(2.0), Peer(TCP)),
    ((Incast, STOCK, "CPU s/GiB"), AtMost(6.0), Peer(TCP)),
    ((Incast, STOCK, "retransmitted, %"), AtMost(3.0), Itself),
    ((Incast, STOCK, "Jain"), AtLeast(0.9), Itself),
    ((Echo64, TOKIO, "a second"), AtLeast(0.75), Peer("tokio TCP")),
    ((Echo1000, TOKIO, "a second"), AtLeast(0.7), Peer("tokio TCP")),
    ((Echo10000, TOKIO, "server CPU us"), AtMost(2.0), Of((Echo1000, TOKIO, "server CPU us"))),
    ((Echo10000, TOKIO, "server KiB"), AtMost(2.0), Of((Echo1000, TOKIO, "server KiB"))),
    ((SmallWrites, "aqueduct", "CPU us"), AtMost(2.0), Peer(TCP)),
    ((Paced1000, "aqueduct", "CPU us"), AtMost(2.0), Peer(TCP)),
    ((Paced10000, "aqueduct", "CPU us"), AtMost(2.0), Peer(TCP)),
    ((Veth, TOKIO, "MB/s"), AtLeast(0.9), Peer("aqueduct")),
    ((Veth, SECURE, "MB/s"), AtLeast(1.8), Peer("quinn")),
    ((Veth, SECURE, "MB/s"), AtLeast(1.8), Peer("quinn, one thread")),
    ((Veth, SECURE, "MB/s"), AtLeast(0.8), Peer("rustls over TCP")),
    ((PingPong, SECURE, "p50 us"), AtMost(0.6), Peer("quinn, one thread")),
    ((Idle, SECURE, "server, B"), AtMost(8_000.0), Itself),
    ((Bulk, "aqueduct", "MB/s"), AtLeast(1.0), Peer(TCP)),
    ((Bulk, "aqueduct", "MB/s"), AtLeast(0.6), Peer(CEILING)),
    ((Bulk, "aqueduct", "MB/s"), AtLeast(4.0), Peer("quinn")),
    ((Bulk, "aqueduct, Bytes", "MB/s"), AtLeast(0.75), Peer("bare UDP, CRC")),
    ((Bulk, "aqueduct, Bytes", "MB/s"), AtLeast(5.0), Peer("quinn")),
    ((Veth, "aqueduct", "MB/s"), AtLeast(0.6), Peer(CEILING)),
    ((Veth, "aqueduct", "MB/s"), AtLeast(4.0), Peer("quinn")),
    ((Bulk, "aqueduct", "CPU s/GiB"), AtMost(1.25), Peer(TCP)),
    ((Bulk, "aqueduct", "CPU s/GiB"), AtMost(0.35), Peer("quinn")),
    ((PingPong, "aqueduct, no spin", "p50 us"), AtMost(1.1), Peer("bare UDP")),
    ((PingPong, "aqueduct, no spin", "p50 us"), AtMost(1.0), Peer(TCP)),
    ((PingPong, "aqueduct", "p50 us"), AtMost(2.0), Peer("bare UDP, spinning")),
    ((PingPong, "aqueduct", "p50 us"), AtMost(0.2), Peer(TCP)),
    ((PingPong, "aqueduct", "p99 us"), AtMost(1.0), Of((PingPong, TCP, "p50 us"))),
    ((Connects, "aqueduct", "a second"), AtLeast(1.5), Peer(TCP)),
    ((Connects64, "aqueduct", "a second"), AtLeast(1.0), Peer(TCP)),
    ((Idle, "aqueduct", "server, B"), AtMost(2_048.0), Itself),
    // The limit allows for the benchmark's two requests for resource usage, which wake the server.
    // Per-connection timers would cause hundreds of wake-ups.
    ((Idle, "aqueduct", "server, wake-ups"), AtMost(50.0), Itself),
    ((Many, "aqueduct", "MB/s"), AtLeast(0.8), Of((Bulk, "aqueduct", "MB/s"))),
    ((Many, "aqueduct", "Jain"), AtLeast(0.95), Itself),
];

/// Returns a Markdown table of all goals and their results.
pub(crate) fn table(results: &Results) -> String {
    let rows: String = GOALS.iter().map(|goal| row(results, *goal)).collect();
    format!("\n| Goal | in parts of | wanted | measured | |\n|---|---|---:|---:|---|\n{rows}")
}

fn row(results: &Results, (measure, bound, unit): (Measure, Bound, Unit)) -> String {
    let value = |(scenario, variant, figure)| median(&results.values(scenario, variant, figure));
    let (of, divisor) = match unit {
        Itself => (String::new(), 1.0),
        Peer(peer) => (peer.to_owned(), value((measure.0, peer, measure.2))),
        Of(other) => (title(other), value(other)),
    };
    let found = value(measure) / divisor;
    let (wanted, is_met) = match bound {
        AtLeast(least) => (format!("≥ {least}"), found >= least),
        AtMost(most) => (format!("≤ {most}"), found <= most),
    };
    let verdict = match is_met {
        _ if !found.is_finite() => "- | not measured".to_owned(),
        true => format!("{found:.2} | met"),
        false => format!("{found:.2} | **missed**"),
    };
    format!("| {} | {of} | {wanted} | {verdict} |\n", title(measure))
}

fn title((scenario, variant, figure): Measure) -> String {
    format!("{}: {variant}: {figure}", name(scenario))
}
