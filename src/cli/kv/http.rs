//! Serves `/health` and Prometheus `/metrics`.

use std::sync::Weak;
use std::sync::atomic::AtomicU64;

use aqueduct_kv::{KvNode, NodeReport};
use hyper::{Response, StatusCode};
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::status::report_json;
use crate::http::{response, text};

const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

pub(crate) fn respond(path: &str, node: &Weak<KvNode>) -> Response<String> {
    match (path, node.upgrade().map(|node| node.report())) {
        (_, None) => text(StatusCode::SERVICE_UNAVAILABLE, "stopping"),
        ("/health", Some(report)) => {
            let status = match report.is_serving {
                true => StatusCode::OK,
                false => StatusCode::SERVICE_UNAVAILABLE,
            };
            response(
                status,
                "application/json",
                format!("{}\n", report_json(&report)),
            )
        }
        ("/metrics", Some(report)) => response(StatusCode::OK, OPENMETRICS, metrics(&report)),
        _ => text(StatusCode::NOT_FOUND, "try /health or /metrics"),
    }
}

fn metrics(report: &NodeReport) -> String {
    let status = &report.status;
    let refused = report.problems.iter().filter(|it| it.is_refused).count();
    let commit_p99 = report.commit_p99.unwrap_or_default().as_secs_f64();
    let mut registry = Registry::with_prefix("aqueduct_kv");
    for (name, help, value) in [
        (
            "healthy",
            "1 if the node's disk answers, and it hears a leader or, as the leader, a majority",
            f64::from(report.is_serving),
        ),
        (
            "is_leader",
            "1 if the node is the leader",
            f64::from(status.leader == Some(status.id)),
        ),
        (
            "term",
            "The Raft term, which grows with each election",
            status.term as f64,
        ),
        (
            "applied_index",
            "The last applied revision",
            status.applied_index as f64,
        ),
        (
            "last_log_index",
            "The last entry in the log",
            status.last_log_index.unwrap_or(0) as f64,
        ),
        (
            "snapshot_index",
            "The last entry in the snapshot",
            status.snapshot_index.unwrap_or(0) as f64,
        ),
        ("voters", "Voting members", status.voters.len() as f64),
        (
            "peers_unreachable",
            "Members that the node cannot connect to",
            report.problems.len() as f64,
        ),
        (
            "peers_refused",
            "Members whose data is refused",
            refused as f64,
        ),
        ("records", "Keys", status.records as f64),
        ("leases", "Leases", report.leases as f64),
        ("sessions", "Client sessions", report.sessions as f64),
        (
            "state_bytes",
            "The size of all records",
            report.state_bytes as f64,
        ),
        (
            "log_bytes",
            "The size of the retained log",
            report.log_bytes as f64,
        ),
        (
            "log_commit_p99_seconds",
            "The p99 latency of recent durable writes",
            commit_p99,
        ),
    ] {
        let gauge = Gauge::<f64, AtomicU64>::default();
        gauge.set(value);
        registry.register(name, help, gauge);
    }
    let mut text = String::new();
    encode(&mut text, &registry).expect("writing to a string cannot fail");
    text
}
