//! The results, as a table or as JSON.

use std::fmt;

use aqueduct::monitor::UdpTraffic;
use serde::Serialize;

use super::protocol::{Direction, INTERVALS, Load, Received, Sent, WARM_UP_INTERVALS};

#[derive(Serialize)]
pub(super) struct Report {
    /// The version of this JSON format.
    version: u32,
    server: String,
    pub(super) tests: Vec<Test>,
    pub(super) diagnoses: Vec<Diagnosis>,
    /// This host's UDP traffic in the whole run.
    pub(super) udp: UdpTraffic,
    /// Why the command failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) error: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Limit {
    Application,
    ReceiveWindow,
    SocketBuffers,
    Loss,
    Mtu,
    Link,
    UdpBlocked,
    UdpThrottled,
    Outage,
    Unknown,
}

#[derive(Debug, Serialize)]
pub(super) struct Diagnosis {
    pub(super) direction: Option<Direction>,
    pub(super) limit: Limit,
    pub(super) text: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Transport {
    Aqueduct,
    Tcp,
}

#[derive(Serialize)]
pub(super) struct Test {
    pub(super) transport: Transport,
    pub(super) direction: Direction,
    /// The congestion control of a TCP sender.
    pub(super) tcp_algorithm: Option<String>,
    pub(super) goodput_mbps: f64,
    pub(super) idle_rtt_ms: Option<Latency>,
    pub(super) loaded_rtt_ms: Option<Latency>,
    /// The packet loss in percent. Like `sender` and `socket_drops`, it is measured only for
    /// aqueduct.
    pub(super) loss_percent: Option<f64>,
    pub(super) sender: Option<Sent>,
    pub(super) socket_drops: u64,
    #[serde(skip)]
    pub(super) silence_s: Option<f64>,
    pub(super) interval_s: f64,
    pub(super) interval_mbps: [f64; INTERVALS as usize],
    pub(super) pings: Vec<Ping>,
}

#[derive(Clone, Copy, Serialize)]
pub(super) struct Ping {
    pub(super) at_s: f64,
    pub(super) rtt_ms: f64,
}

#[derive(Clone, Copy, Serialize)]
pub(super) struct Latency {
    pub(super) median: f64,
    p95: f64,
}

impl Latency {
    pub(super) fn of(pings: &[Ping]) -> Option<Self> {
        let mut sorted = Vec::from_iter(pings.iter().map(|it| it.rtt_ms));
        sorted.sort_by(f64::total_cmp);
        let at = |percent: usize| sorted.get(sorted.len() * percent / 100).copied();
        Some(Latency {
            median: at(50)?,
            p95: at(95)?,
        })
    }
}

impl Test {
    pub(super) fn new(
        transport: Transport,
        load: Load,
        (received, sent): (&Received, Option<Sent>),
        (idle, loaded): (&[Ping], Vec<Ping>),
    ) -> Self {
        let interval = (load.time / INTERVALS).as_secs_f64();
        let rates = received.bytes.map(|bytes| bytes as f64 * 8e-6 / interval);
        let warm = loaded.partition_point(|it| it.at_s < interval * f64::from(WARM_UP_INTERVALS));
        Test {
            transport,
            direction: load.direction,
            tcp_algorithm: None,
            goodput_mbps: goodput(&rates),
            idle_rtt_ms: Latency::of(idle),
            loaded_rtt_ms: Latency::of(&loaded[warm..]).or(Latency::of(&loaded)),
            loss_percent: sent.map(|it| it.loss() * 100.0),
            sender: sent,
            socket_drops: received.socket_drops,
            silence_s: received.silence_s,
            interval_s: interval,
            interval_mbps: rates,
            pings: loaded,
        }
    }

    pub(super) fn name(&self) -> String {
        let algorithm = self.tcp_algorithm.as_ref().map(|name| format!(" ({name})"));
        format!(
            "{} {}{}",
            self.transport,
            self.direction,
            algorithm.unwrap_or_default()
        )
    }
}

/// Returns the mean rate after the warm-up.
///
/// A loss holds back the data behind it, and that of the warm-up would be counted once it is
/// released. So if the rate has halved in the warm-up, the mean from just before that is an upper limit.
pub(super) fn goodput(rates: &[f64; INTERVALS as usize]) -> f64 {
    let mean_from =
        |first: usize| rates[first..].iter().sum::<f64>() / (rates.len() - first) as f64;
    let warm = WARM_UP_INTERVALS as usize;
    let stall = (1..warm).find(|at| rates[*at] < rates[at - 1] / 2.0);
    mean_from(warm).min(mean_from(stall.map_or(warm, |at| (at - 1).max(1))))
}

impl Report {
    pub(super) fn new(server: &str) -> Self {
        Report {
            version: 1,
            server: server.to_owned(),
            tests: Vec::new(),
            diagnoses: Vec::new(),
            udp: UdpTraffic::default(),
            error: None,
        }
    }
}

/// Formats a rate in Mbit/s with a unit that suits it.
pub(super) fn bit_rate(mbps: f64) -> String {
    match mbps {
        ..1.0 => format!("{:.0} kbit/s", mbps * 1e3),
        ..1e3 => format!("{mbps:.1} Mbit/s"),
        _ => format!("{:.2} Gbit/s", mbps / 1e3),
    }
}

fn round_trip(millis: f64) -> String {
    match millis {
        ..1.0 => format!("{:.0} µs", millis * 1e3),
        ..1e3 => format!("{millis:.1} ms"),
        _ => format!("{:.2} s", millis / 1e3),
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.tests.is_empty() {
            writeln!(
                f,
                "                        goodput   idle RTT  loaded RTT  loaded p95    loss"
            )?;
        }
        let time = |millis: Option<f64>| millis.map_or("-".to_owned(), round_trip);
        for test in &self.tests {
            writeln!(
                f,
                "{:<16}{:>15}{:>11}{:>12}{:>12}{:>8}",
                test.name(),
                bit_rate(test.goodput_mbps),
                time(test.idle_rtt_ms.map(|it| it.median)),
                time(test.loaded_rtt_ms.map(|it| it.median)),
                time(test.loaded_rtt_ms.map(|it| it.p95)),
                (test.loss_percent).map_or("-".to_owned(), |it| format!("{it:.1}%")),
            )?;
        }
        if !self.tests.is_empty() {
            let udp = self.udp;
            writeln!(
                f,
                "UDP payload: sent {} bytes in {} packets, received {} in {}",
                udp.bytes_sent, udp.packets_sent, udp.bytes_received, udp.packets_received
            )?;
        }
        for diagnosis in &self.diagnoses {
            match diagnosis.direction {
                Some(direction) => writeln!(f, "{direction}: {}", diagnosis.text)?,
                None => writeln!(f, "{}", diagnosis.text)?,
            }
        }
        Ok(())
    }
}

impl fmt::Display for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Transport::Aqueduct => "aqueduct",
            Transport::Tcp => "TCP",
        })
    }
}

impl fmt::Display for Direction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Direction::Up => "up",
            Direction::Down => "down",
        })
    }
}
