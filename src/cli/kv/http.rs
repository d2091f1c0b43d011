//! Serves `/health` and Prometheus `/metrics`.

use std::convert::Infallible;
use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Weak;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use aqueduct_kv::{KvNode, NodeReport};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Response, StatusCode};
use hyper_util::rt::TokioIo;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::status::report_json;
use crate::address::ListenAddress;

const CONNECTIONS_MAX: usize = 64;
/// The timeout for a whole connection, which carries one request.
const TIMEOUT: Duration = Duration::from_secs(5);
const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

pub(crate) fn bind(address: &str) -> Result<Vec<(TcpListener, SocketAddr)>, String> {
    let failed = |why: &dyn Display| format!("cannot serve HTTP on {address}: {why}");
    let addresses = ListenAddress::parse(address).map_err(|why| failed(&why))?;
    addresses.bind_tcp().map_err(|error| failed(&error))
}

pub(crate) async fn serve(listener: TcpListener, node: Weak<KvNode>) {
    let mut connections = JoinSet::new();
    loop {
        if connections.len() >= CONNECTIONS_MAX {
            connections.join_next().await;
        }
        let Ok((stream, _)) = listener.accept().await else {
            // Pause after a failed accept, because the process may be out of file descriptors.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let node = node.clone();
        let service = service_fn(move |request| {
            let report = node.upgrade().map(|node| node.report());
            std::future::ready(Ok::<_, Infallible>(respond(request.uri().path(), report)))
        });
        let connection = http1::Builder::new()
            .keep_alive(false)
            .serve_connection(TokioIo::new(stream), service);
        connections.spawn(tokio::time::timeout(TIMEOUT, connection));
    }
}

fn respond(path: &str, report: Option<NodeReport>) -> Response<String> {
    let (status, content_type, body) = match (path, report) {
        (_, None) => (
            StatusCode::SERVICE_UNAVAILABLE,
            "text/plain",
            "stopping\n".into(),
        ),
        ("/health", Some(report)) => {
            let status = if report.is_serving {
                StatusCode::OK
            } else {
                StatusCode::SERVICE_UNAVAILABLE
            };
            (
                status,
                "application/json",
                format!("{}\n", report_json(&report)),
            )
        }
        ("/metrics", Some(report)) => (StatusCode::OK, OPENMETRICS, metrics(&report)),
        _ => (
            StatusCode::NOT_FOUND,
            "text/plain",
            "try /health or /metrics\n".into(),
        ),
    };
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

fn metrics(report: &NodeReport) -> String {
    let status = &report.status;
    let refused = report.problems.iter().filter(|it| it.is_refused).count();
    let commit_p99 = report.commit_p99.unwrap_or_default().as_secs_f64();
    let mut registry = Registry::with_prefix("aqueduct_kv");
    for (name, help, value) in [
        (
            "healthy",
            "1 if the node hears a leader or, as the leader, a majority",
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
