//! The results, as a table or as JSON.

use std::fmt;

use serde::Serialize;

use super::diagnosis::Diagnosis;
use super::protocol::{Direction, INTERVALS, Sent};

#[derive(Serialize)]
pub(super) struct Report {
    /// The version of this JSON format.
    version: u32,
    server: String,
    pub(super) tests: Vec<Test>,
    pub(super) diagnoses: Vec<Diagnosis>,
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
    median: f64,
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

impl Report {
    pub(super) fn new(server: &str) -> Self {
        Report {
            version: 1,
            server: server.to_owned(),
            tests: Vec::new(),
            diagnoses: Vec::new(),
        }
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
        let cell = |value: Option<f64>, unit: &str| {
            value.map_or("-".to_owned(), |it| format!("{it:.1}{unit}"))
        };
        for test in &self.tests {
            writeln!(
                f,
                "{:<16}{:>15}{:>11}{:>12}{:>12}{:>8}",
                test.name(),
                cell(Some(test.goodput_mbps), " Mbit/s"),
                cell(test.idle_rtt_ms.map(|it| it.median), " ms"),
                cell(test.loaded_rtt_ms.map(|it| it.median), " ms"),
                cell(test.loaded_rtt_ms.map(|it| it.p95), " ms"),
                cell(test.loss_percent, "%"),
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
